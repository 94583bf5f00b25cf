"""The common interface for reading past states from a vault, a server's local log and checkpoints, or both."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass

from rewinddb.backup.recovery.reading.erased_rows import hide_in_entries, hide_in_rows
from rewinddb.backup.recovery.reading.image_rows import ImageRows, VaultRows
from rewinddb.backup.recovery.reading.log_entries import read_entries
from rewinddb.backup.vaults.format.base_state import BaseState
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.plan import ReadEntries, ReplayPlan, StopPoint
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import HistoryListing, VaultContents, list_contents
from rewinddb.backup.vaults.planning.restorable import (
    plan_target,
)
from rewinddb.model.erasure import Erasure, ErasureList


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """A restore plan and its readers, which leave out erased rows.

    Attributes:
        read: reads log entries.
        rows: the rows of the plan's base backup.
        is_own: this cluster is known to have made the base backup.
        is_trusted: this server wrote both the base state and the log.
    """

    plan: ReplayPlan
    read: ReadEntries
    rows: ImageRows
    is_own: bool = False
    is_trusted: bool = False


@dataclass(frozen=True, slots=True)
class AvailableHistory:
    """The available history: base backups, their rows and the log.

    Attributes:
        is_own: it is a server's local history.
        archived: the vault's history alone, if this one also reads the local log.
    """

    contents: HistoryListing
    read: ReadEntries
    open_rows: Callable[[BaseState], ImageRows]
    is_own: bool = False
    archived: AvailableHistory | None = None

    def plan(self, stop: StopPoint, names: Collection[str] = ()) -> ReplayPlan:
        """Returns the shortest plan that reaches `stop`. Raises the errors of `plan_restore`."""
        return plan_target(self.contents, stop, names)

    def source(self, plan: ReplayPlan, is_own: bool = False) -> RestoreSource:
        """Attaches this history's readers to a plan."""
        return RestoreSource(plan, self.read, self.open_rows(plan.image), is_own or self.is_own, self.is_own)


def vault_history(vault: Vault, contents: VaultContents | None = None) -> AvailableHistory:
    """Returns a vault's history without the rows in its erasure list, for a tool that has no server.

    Pass `contents` to reuse a listing.
    """
    return _without_erased(vault, contents or list_contents(vault), ())


def server_vault_history(
    vault: Vault, contents: VaultContents, erasures: Collection[Erasure], cluster_id: str
) -> AvailableHistory:
    """Like `vault_history`, but also applies the erasures of the cluster `cluster_id`, which the vault may still lack.

    They mean nothing in the log of an unrelated cluster.
    """
    owners = {image.cluster_id for image in contents.images}
    return _without_erased(vault, contents, [one for one in erasures if owners & {cluster_id, one.cluster_id}])


def _without_erased(vault: Vault, contents: VaultContents, more: Collection[Erasure]) -> AvailableHistory:
    erased = ErasureList([*read_erasures(vault), *more])

    def read(plan: ReplayPlan) -> Iterator[LogEntry]:
        return hide_in_entries(erased, read_entries(vault, plan))

    return AvailableHistory(contents, read, lambda image: hide_in_rows(erased, image, VaultRows(vault, image)))
