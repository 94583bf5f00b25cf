"""The commands that give a restored cluster the protection of its original, which a restore turns off."""

import shlex
from collections.abc import Iterator

from rewinddb.backup.service.documents import SCHEDULES, VAULTS, VaultDocument
from rewinddb.backup.vaults.format.access import FILE_FIELDS, VaultAccess
from rewinddb.backup.vaults.format.sealing import DEFAULT_LEVEL
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.backup.vaults.planning.successors import base_url, cluster_location
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.server.alerts.documents import TARGETS


def steps_to_continue_backups(
    catalog: Catalog, source: VaultAccess, label: Label | None, cluster_id: str
) -> Iterator[str]:
    """`catalog` is the original's, and `source` is the vault with this label from which it was restored."""
    vaults = sorted(VAULTS.all(catalog).values(), key=lambda vault: vault.name)
    same = (one for one in vaults if base_url(one.url) == base_url(source.url) or (label and one.label == label))
    name = "restored" if any(vault.name == "main" for vault in vaults) else "main"
    own = next(same, VaultDocument(id="", name=name, url=source.url))
    own = replace(own, **{field: getattr(source, field) for field in ("url", "options", "environment", *FILE_FIELDS)})
    added = [own, *(vault for vault in vaults if vault.id != own.id and not vault.pause)]
    for vault in added:
        yield _add_command(replace(vault, url=cluster_location(vault.url, cluster_id)))
    yield "rewinddb backup"
    for schedule in SCHEDULES.all(catalog).values():
        if schedule.enabled and {*schedule.vaults, schedule.to or own.name} <= {vault.name for vault in added}:
            yield shlex.join(["rewinddb", "schedule", "resume", schedule.name])
    for target in TARGETS.all(catalog).values():
        if target.enabled:
            yield shlex.join(["rewinddb", "alerts", "resume", target.name])


def _add_command(vault: VaultDocument) -> str:
    if vault.options:  # `vault add` has no flag for them
        from rewinddb.backup.service.declared.entries import insert_command  # slow to import

        row = {name: value for name, value in vault.access.as_plain().items() if value != ""}
        return insert_command(VAULTS.name, {**row, "required": vault.required, "retention": vault.retention})
    values = {name: getattr(vault, name) or None for name in FILE_FIELDS} | (vault.retention or {})
    values["level"] = None if vault.level == DEFAULT_LEVEL else vault.level
    words = ["rewinddb", "vault", "add", vault.name, vault.url]
    for name, value in values.items():
        words += [] if value is None else [f"--{name.replace('_', '-')}", str(value)]
    words += [f"--env={option}={variable}" for option, variable in vault.environment.items()]
    words += [] if vault.index_entries else ["--no-index-entries"]
    return shlex.join(words if vault.required else [*words, "--optional"])
