"""Records whether a successor has found the same vault that its predecessor used.

A successor inherits the URLs of its vaults, but runs on another machine. There, a path may be an empty mount point
instead of the backup volume. So the vault's document holds the label that should be found (`ExpectedLabel`), until the
archiver has seen it.
"""

from collections.abc import Iterator

from msgspec import UNSET

from rewinddb.backup.service.documents import VAULTS, VaultDocument, change_images
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.server.jobs.documents import Timestamp


def place_effects(
    opened: VaultDocument, label: Label | None, lacks_predecessor: bool, now_ms: int, catalog: Catalog
) -> Iterator[Effect]:
    """Yields the effects that record what the archiver has found. `label` is that of the cluster's own location."""
    vault = VAULTS.get(catalog, opened.id)
    if vault is None or vault.url != opened.url or vault.expected is UNSET:
        return
    updated = replace(vault, claimed=True, label=label or vault.label)
    if lacks_predecessor:  # perhaps an empty mount point: keep looking
        updated = replace(updated, expected=replace(vault.expected, is_absent=True))
    else:
        updated = replace(updated, expected=UNSET)
        was_mounted_late = vault.expected.is_absent and label != vault.label
        if was_mounted_late:
            updated = replace(updated, added=Timestamp.at(now_ms))
            # The volume hides the backups that were written onto its mount point.
            yield from change_images(vault.name, lambda _, image: replace(image, expired=True), catalog)
    if updated != vault:
        yield VAULTS.put(catalog, vault.id, updated)
