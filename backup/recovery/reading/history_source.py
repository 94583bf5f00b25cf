"""Describes to a worker process where it reads history: a vault, the server's local log and checkpoints, or both."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Never

from msgspec import Struct

from rewinddb.backup.recovery.reading.combined_log import check_same_history, with_local_fallback
from rewinddb.backup.recovery.reading.history import HistorySpan, combined_spans, reaches_back
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo, local_history
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_history, plan_from_vault
from rewinddb.backup.recovery.reading.sources import AvailableHistory, server_vault_history, vault_history
from rewinddb.backup.vaults.format.access import UnusableAccess, VaultRef
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint
from rewinddb.backup.vaults.format.vault_contents import is_stored_as, list_contents, without_wrong_rows
from rewinddb.backup.vaults.planning.history_choice import common_prefix
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.backup.vaults.planning.url_resolution import resolve_url
from rewinddb.model.clock_steps import ClockStep, SkewedRange, skewed_ranges
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.origin import WINDOW_ENTRIES
from rewinddb.model.selection import parse_name
from rewinddb.server.jobs.messages import CommandT, EventT, ResultT, WorkerRequest


@dataclass(frozen=True, slots=True)
class CombinedHistory:
    """A vault's history and the local one. Either may be missing."""

    vault: AvailableHistory | None
    local: AvailableHistory | None

    @property
    def clock_steps(self) -> Sequence[ClockStep]:
        return () if self.local is None else self.local.contents.clock_steps

    @property
    def corrections(self) -> list[SkewedRange]:
        return skewed_ranges(self.clock_steps)

    def spans(self, since: StopPoint | None = None) -> list[HistorySpan]:
        """See `combined_spans`."""
        return combined_spans(self.vault, self.local, since)

    def spans_with_origins(self, log_index: int) -> list[HistorySpan]:
        """Returns spans that start early enough to define the origins of all queries from `log_index` on."""
        return self.spans(StopPoint(index=max(log_index - WINDOW_ENTRIES, 0)))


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

    def vault_history(self) -> AvailableHistory | None:
        """Lists the vault, if there is one. Raises NoBaseImage if all its base backups are damaged.

        Of a forked log only the common part is used; the rest is in the local log.
        """
        if self.vault is None:
            return None
        vault = self.vault.open()
        contents = without_wrong_rows(common_prefix(list_contents(vault))).without(self.without)
        if self.without and not contents.images:
            raise NoBaseImage("All base backups in the vault are damaged.")
        if self.log is None:
            return vault_history(vault, contents)
        return server_vault_history(vault, contents, self.log.erasures, self.log.cluster_id)

    def open(self, since: StopPoint | None = None) -> CombinedHistory:
        """Leaves out the vault if the local history reaches back to `since`."""
        local = None if self.log is None else local_history(self.log)
        if local is not None and since is not None and reaches_back(local, since):
            return CombinedHistory(None, local)
        return CombinedHistory(with_local_fallback(self.vault_history(), self.log), local)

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
            planned = plan_from_vault(vault, target, image, names, history, self.without, self.log)
        except RewindError as error:
            error.hint = " ".join([error.hint, *notes]).strip()
            raise
        if self.log is not None and not self.is_chosen:
            check_same_history(planned.known, local_history(self.log), planned.plan.last_index)
        own, base = self.own_images, planned.plan.image
        is_own = all(one.image in own and is_stored_as(vault, one, own[one.image]) for one in (*base.ancestors, base))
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
    return replace(ref, access=resolved.access), resolved.notes


class HistoryRequest(WorkerRequest[ResultT, EventT, CommandT], frozen=True, kw_only=True):
    """A request that reads history. `HistoryReader` sets `source` for each attempt."""

    source: HistorySource = HistorySource()


class SimpleHistoryRequest(HistoryRequest[ResultT, Never, Never], frozen=True, kw_only=True):
    """A history request without events or commands."""
