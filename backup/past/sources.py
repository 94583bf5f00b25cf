"""The common interface for reading past states from a vault, a server's local log and checkpoints, or both."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from rewinddb.backup.past.entries import read_entries
from rewinddb.backup.past.image_rows import ImageRows, VaultRows
from rewinddb.backup.vaults.access import vault_of
from rewinddb.backup.vaults.history_choice import common_part
from rewinddb.backup.vaults.manifest import ImageManifest
from rewinddb.backup.vaults.plan import NoBaseImage, Plan, ReadEntries, Stop, plan_restore
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import VaultContents, look


@dataclass(frozen=True, slots=True)
class Source:
    """A restore plan and its readers.

    Attributes:
        read: reads log entries.
        rows: the rows of the plan's base backup.
        is_own: this cluster is known to have made the base backup.
        is_trusted: this server wrote both the base state and the log.
    """

    plan: Plan
    read: ReadEntries
    rows: ImageRows
    is_own: bool = False
    is_trusted: bool = False


@dataclass(frozen=True, slots=True)
class KnownPast:
    """The available history: base backups, their rows and the log. `is_own` marks a server's local history."""

    contents: VaultContents
    read: ReadEntries
    rows_of: Callable[[ImageManifest], ImageRows]
    is_own: bool = False

    def plan(self, stop: Stop, wanted: Collection[str] = ()) -> Plan:
        """Returns the shortest plan that reaches `stop`. Raises the errors of `plan_restore`."""
        contents = self.contents
        return self.described(plan_restore(contents.images, contents.slices, stop, contents.marks, wanted))

    def described(self, plan: Plan) -> Plan:
        """Returns the plan with its base backup's catalog and tables filled in."""
        return replace(plan, image=self.contents.describe(plan.image))

    def source(self, plan: Plan, is_own: bool = False) -> Source:
        """Attaches this history's readers to a plan."""
        return Source(plan, self.read, self.rows_of(plan.image), is_own or self.is_own, self.is_own)


def past_of(vault: Vault, contents: VaultContents | None = None) -> KnownPast:
    """Returns a vault's history. Pass `contents` to reuse a listing."""
    return KnownPast(contents or look(vault), partial(read_entries, vault), partial(VaultRows, vault))


def vault_past(job: Mapping[str, Any]) -> KnownPast | None:
    """Returns the history in a job's vault, except the damaged backups in `without`; None if it has no vault.

    Of a forked log only the common part is used; the rest is in the server's local log. Raises NoBaseImage if no base
    backup remains.
    """
    if not job.get("vault"):
        return None
    vault, without = vault_of(job), job.get("without", ())
    contents = common_part(look(vault)).without(without)
    if without and not contents.images:
        raise NoBaseImage("All images in the vault are damaged.")
    return past_of(vault, contents)


def source_of(vault: Vault, plan: Plan, is_own: bool = False) -> Source:
    """Attaches a vault's readers to a plan."""
    return Source(plan, partial(read_entries, vault), VaultRows(vault, plan.image), is_own)
