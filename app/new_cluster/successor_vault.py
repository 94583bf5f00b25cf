"""Makes a cluster that was restored from `bootstrap.vault` archive into that vault.

Invariant: the same setting finds the new cluster's writes after the next loss, or a warning says why not. The restored
documents alone do not ensure that: in a copy of a vault, they name the location of the original.
"""

from collections.abc import Callable, Collection
from itertools import chain, count
from typing import Final
from uuid import uuid4

from msgspec import UNSET

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.vaults.format.access import VaultAccess
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.backup.vaults.planning.successors import base_url
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace

ADDED_NAME: Final = "bootstrap"


def adopt_vault(catalog: Catalog, source: VaultAccess, label: Label | None, say: Callable[[str], None]) -> None:
    """Changes a restored catalog so that one of its vaults is at `source`, which has this label."""
    vaults, url = VAULTS.all(catalog).values(), base_url(source.url)
    if all(base_url(vault.access.url) != url for vault in vaults):
        vault = next((vault for vault in vaults if vault.label == label), None)
        if vault is None:
            vault = VaultDocument(id=str(uuid4()), name=_free_name([vault.name for vault in vaults]), url=url)
            say(
                f"Warning: {url} is none of the restored cluster's vaults. It is added as vault {vault.name}, without "
                "a retention policy"
            )
        else:
            say(
                f"Warning: {url} is a copy of vault {vault.name}. The cluster archives into it from now on, and no "
                f"longer into {base_url(vault.url)}. Stop any job that overwrites the copy"
            )
        catalog.apply(VAULTS.put(catalog, vault.id, _relocate(vault, source)))
    for vault in VAULTS.all(catalog).values():
        if label is not None and base_url(vault.access.url) == url:  # the operator has just named this place
            catalog.apply(VAULTS.put(catalog, vault.id, replace(vault, label=label, expected=UNSET)))
        if vault.pause:
            say(
                f"Warning: vault {vault.name} is paused, so new writes cannot be restored from it. Run `rewinddb vault "
                f"resume {vault.name}` and `rewinddb backup`"
            )


def _relocate(vault: VaultDocument, source: VaultAccess) -> VaultDocument:
    """The former location's credentials are dropped. Encryption is never turned off."""
    if source.is_encrypted:
        vault = replace(vault, key_file=source.key_file, passphrase_file=source.passphrase_file)
    options, environment = dict(source.options), dict(source.environment)
    return replace(vault, url=source.url, options_file=source.options_file, options=options, environment=environment)


def _free_name(taken: Collection[str]) -> str:
    names = chain([ADDED_NAME], (f"{ADDED_NAME}-{number}" for number in count(2)))
    return next(name for name in names if name not in taken)
