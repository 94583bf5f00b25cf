"""Describes to a worker process where it reads history: a vault, the server's local log and checkpoints, or both."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Never

from msgspec import Struct

from rewinddb.backup.recovery.reading.history import History, local_history, vault_history
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_history, plan_from_vault
from rewinddb.backup.vaults.format.access import UnusableAccess, VaultRef
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint
from rewinddb.backup.vaults.format.vault_contents import is_stored_as
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.backup.vaults.planning.url_resolution import resolve_url
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.selection import parse_name
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.messages import WorkerRequest


class HistorySource(Struct, frozen=True, kw_only=True):
    """A vault, the local log, or both.

    Attributes:
        now_ms: the time from which relative targets count.
        own_images: name -> manifest hash of the vault's base backups that this cluster wrote.
        is_chosen: the user named the vault, so it may hold another history than the local log.
        without: base backups and checkpoints that are known to be damaged.
        scratch: the directory for temporary files; None for the system's.
    """

    vault: VaultRef | None = None
    log: LocalLogInfo | None = None
    now_ms: int = 0
    own_images: dict[str, str] = {}
    is_chosen: bool = False
    without: tuple[str, ...] = ()
    scratch: Path | None = None

    def make_scratch(self) -> Path | None:
        if self.scratch is not None:
            self.scratch.mkdir(parents=True, exist_ok=True)
        return self.scratch

    def open(self, since: StopPoint | None = None) -> History:
        """Returns the whole history, for its spans. Leaves out the vault if the local one reaches back to `since`."""
        if self.log is None:
            return self._vault_history()
        local = local_history(self.log, self.without)
        if self.vault is None or (since is not None and local.base_at(since)):
            return local
        return self._vault_history().with_local_history(local)

    def open_for_plans(self) -> History:
        """Returns the history whose base states are those of the vault, if there is one."""
        if self.log is None:
            return self._vault_history()
        return self._vault_history().with_local_log(self.log) if self.vault else local_history(self.log, self.without)

    def _vault_history(self) -> History:
        """Of a forked log only the common part is used; the rest is in the local log. Raises NoBaseImage."""
        assert self.vault is not None
        history = vault_history(self.vault.open(), without=self.without)
        if self.without and not history.contents.images:
            raise NoBaseImage("All base backups in the vault are damaged.")
        return history

    def plan(
        self, to: str, names: Sequence[str] = (), image: str | None = None, history: str | None = None
    ) -> RestorePlan:
        """Plans the recovery target `to`. For the other arguments and the errors, see `plan_from_vault`."""
        target = parse_recovery_target(to, self.now_ms)
        if self.vault is None:
            return self._plan_locally(target, names)
        ref = self.vault
        notes: tuple[str, ...] = ()
        if self.is_chosen and ref.cluster_id is None:  # given by URL
            ref, notes = _resolve(ref, target, image, self.now_ms)
        vault = ref.open()
        try:
            planned = plan_from_vault(vault, target, image, names, history, self.without, self.log, self.is_chosen)
        except RewindError as error:
            error.hint = " ".join([error.hint, *notes]).strip()
            raise
        own, base = self.own_images, planned.plan.image
        holder = planned.known.vaults[base.cluster_id]
        is_own = all(one.image in own and is_stored_as(holder, one, own[one.image]) for one in (*base.ancestors, base))
        return replace(planned, is_own=is_own, notes=notes)

    def _plan_locally(self, target: RecoveryTarget, names: Sequence[str]) -> RestorePlan:
        """Raises NoBaseImage, saying how far back the local history reaches.

        A log that starts after the data knows only the tables created since. That suffices for single tables, but a
        database or a full restore would be silently incomplete.
        """
        assert self.log is not None
        with suppress(NoBaseImage):
            planned = plan_from_history(local_history(self.log, self.without), target)
            if planned.plan.image.knows_tables or (names and all(parse_name(name).table for name in names)):
                return planned
        if self.log.checkpoints:
            oldest = self.log.checkpoints[0]
            raise NoBaseImage(
                f"The local recovery window starts at {format_time(oldest.time_ms)} (log entry {oldest.log_index}).",
                "`rewinddb backups` lists the older backups in vaults.",
                oldest.time_ms,
            )
        raise NoBaseImage(
            f"This server's log begins with entry {self.log.first_index} and does not include older tables.",
            "Restore from a vault, or name single tables (DB.TABLE) that were created since.",
        )


def _resolve(ref: VaultRef, target: RecoveryTarget, image: str | None, now_ms: int) -> tuple[VaultRef, tuple[str, ...]]:
    try:
        resolved = resolve_url(ref.access, target, image, now_ms)
    except BadSetting as error:
        raise UnusableAccess(error.message, error.hint) from error
    return replace(ref, access=resolved.access, successors=resolved.successors), resolved.notes


class HistoryRequest[ResultT, EventT, CommandT](WorkerRequest[ResultT, EventT, CommandT], frozen=True, kw_only=True):
    """A request that reads history. `HistoryReader` sets `source` for each attempt."""

    source: HistorySource = HistorySource()


class SimpleHistoryRequest[ResultT](HistoryRequest[ResultT, Never, Never], frozen=True, kw_only=True):
    """A history request without events or commands."""
