"""Chooses the source for reading past data, and runs history queries in worker processes.

Local checkpoints are tried first, because they are fastest. For older targets the vaults are tried, best first. Entries
that a vault lacks, as while it is paused, come from the local log.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred

from rewinddb.backup.recovery.reading.checkpoints import CheckpointDeleted
from rewinddb.backup.recovery.reading.history_source import HistoryRequest, HistorySource, SimpleHistoryRequest
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.restore_plan import RetryPolicy
from rewinddb.backup.service.archiver import OK, REFUSED, STARTING, UNAVAILABLE, Archiver, LogState
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.documents import BACKUPS, VAULTS, VaultDocument
from rewinddb.backup.service.vault_probe import kill_if_vault_hangs
from rewinddb.backup.vault_requests import ListVault
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.format.plan import LogEndsEarly, NoBaseImage
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.successors import is_successor_location
from rewinddb.model.documents import replace
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.clock_steps import CLOCK_STEPS, ClockStep, parse_steps
from rewinddb.model.text.formatting import format_time
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import Worker, WorkerFailed, WorkerLauncher
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.server.jobs.worker_queue import WorkerQueue

log = logging.getLogger("rewinddb.backup")

ACTIVE_STATES: Final = (OK, STARTING)
ARCHIVE_WAIT_S: Final = 3.0
LABEL_WAIT_S: Final = 30.0
POLL_S: Final = 0.05
MAX_AHEAD_MS: Final = 4000  # more than the log's clock can lag the system clock, plus a second for rounding
OUTSIDE_HISTORY: Final = ("NoBaseImage", "NotInLog", "OutsideHistory")  # as `WorkerFailed.kind`
BEYOND_HISTORY: Final = (*OUTSIDE_HISTORY, "NeverDropped")
BEFORE_RECOVERY_HINT: Final = "States from before this cluster's recovery need `rewinddb restore --vault URL`."
PURGED_DURING_READ: Final = "A purge or a full disk deleted the server's history while it was being read."


class NamedSource(NamedTuple):
    name: str  # for messages
    source: HistorySource


def _begins_earlier(one: WorkerFailed, other: WorkerFailed) -> bool:
    return one.earliest_ms is not None and other.earliest_ms is not None and one.earliest_ms < other.earliest_ms


@dataclass(eq=False, repr=False, kw_only=True)
class HistoryReader:
    """This server's access to past data.

    Args:
        scratch_dir: for the files of workers; emptied at startup.
        check_time: raises RewindError for a time that is ambiguous because the clock was just set back.
    """

    documents: SystemDocuments
    launcher: WorkerLauncher
    archiver: Archiver
    state: LogState
    checkpoints: CheckpointManager
    sleeper: Sleeper
    scratch_dir: Path
    check_time: Callable[[int], None]
    is_branch: bool = False

    def __post_init__(self) -> None:
        self.queue = WorkerQueue()

    @property
    def disk_usage(self) -> DiskUsage:
        return self.checkpoints.disk_usage

    def postpone_checkpoint(self) -> None:
        self.checkpoints.postpone()

    # -- history queries

    def now_ms(self) -> int:
        """Returns the time from which relative targets such as "-10m" count."""
        return self.documents.now_ms()

    def run[T](
        self,
        request: SimpleHistoryRequest[T],
        *targets: str,
        user: str | None,
        on_progress: Callable[[Progress], object] = lambda progress: None,
    ) -> Deferred[T]:
        """Runs a request on the best source that has the recovery targets, or the whole history if there are none.

        The query of a `user` waits in `queue`. A job passes None, since it has waited in its own.
        """

        def attempt(name: str, source: HistorySource) -> Deferred[T]:
            return self.start(replace(request, source=source), on_progress=on_progress).done

        async def run() -> T:
            return await self.try_sources(await self.sources(targets), attempt)

        return Deferred.fromCoroutine(run()) if user is None else self.queue.run(user, run)

    def start[EventT, CommandT, T](
        self,
        request: HistoryRequest[T, EventT, CommandT],
        on_event: Callable[[EventT], object] = lambda event: None,
        on_progress: Callable[[Progress], object] = lambda progress: None,
    ) -> Worker[T, CommandT]:
        """Starts a worker on the request's source. If that is a vault and it hangs, the source is blamed."""
        worker = self.launcher.start(request, on_event, on_progress=on_progress)
        if request.source.vault is not None:
            kill_if_vault_hangs(self.launcher, worker, request.source.vault)
        return worker

    def drop_fingerprint(self) -> tuple[int, int]:
        """A value that changes whenever a table is dropped: either there are fewer tables, or an ID was used up."""
        catalog = self.documents.catalog()
        return catalog.next_id, len(catalog.tables)

    async def wait_until_readable(self, log_index: int) -> None:
        """Waits until an applied entry is on this server's disk. A quorum of other servers may have synced it first."""
        while self.state.archivable_index < log_index:
            await self.sleeper.sleep(POLL_S)

    async def describe_log(self, log_index: int) -> LocalLogInfo:
        """Describes the local log and checkpoints, once the log can be read up to an applied entry."""
        await self.wait_until_readable(log_index)
        return await self._stable_log()

    def current_log(self) -> LocalLogInfo:
        """Describes the local log without waiting, so it may list checkpoints that are being deleted."""
        return self._local_log(self.now_ms())

    def is_last_entry_at(self, log_index: int, time_ms: int) -> bool:
        """Whether the local log proves that nothing changed between an entry and a later time in the past.

        Propagates errors of `check_time`.
        """
        self.check_time(time_ms)
        if time_ms >= self.documents.now_ms() or log_index + 1 < self.state.first_index:
            return False
        if any(step.last_index >= log_index for step in self._clock_steps()):
            return False
        changed_ms = self.state.next_change_ms(log_index)
        return changed_ms is None or time_ms < changed_ms

    async def try_sources[T](
        self,
        sources: Iterable[NamedSource],
        attempt: Callable[[str, HistorySource], Awaitable[T]],
        on_source_error: Callable[[str, WorkerFailed], None] = lambda name, error: None,
    ) -> T:
        """Returns the result from the first source that succeeds.

        Each is retried according to `RetryPolicy`. `on_source_error` is called for each error that is the source's
        fault. Raises WorkerFailed: at once for any other error, or else the first source's error, since the others have
        less. For a target before all history, it is that of the source that reaches back furthest.
        """
        first: WorkerFailed | None = None
        has_read_own = False
        for name, source in sources:
            has_read_own = has_read_own or not source.is_chosen
            policy = RetryPolicy()
            while True:
                if source.log is not None and (policy.replans or self.is_stale(source)):
                    source = replace(source, log=await self._stable_log(source.now_ms))
                try:
                    return await attempt(name, replace(source, without=policy.without))
                except WorkerFailed as error:
                    is_stale = self.is_stale(source)  # deleting files can cause any error, even one of corruption
                    if policy.plans_again(error.kind, is_stale):
                        continue
                    if is_stale:
                        error = WorkerFailed(
                            PURGED_DURING_READ, "Try again.", CheckpointDeleted.__name__, is_of_source=True
                        )
                    if not error.is_of_source:
                        raise
                    log.warning("reading history from %s failed: %s", name, error)
                    on_source_error(name, error)
                    first = error if first is None or _begins_earlier(error, first) else first
                    if not policy.excludes(error.image):
                        break
                    error.hint = ""  # the hint names the backup that is tried next
        assert first is not None
        if self.is_branch:
            raise self._explain_in_branch(first)
        if first.kind in BEYOND_HISTORY and has_read_own:
            first.hint = f"{self.describe_start()} {first.hint}".strip()
        raise self._explain_in_successor(first)

    def describe_start(self) -> str:
        """Says where this server's own history begins, and why. Returns "" if it is complete."""
        return self.checkpoints.describe_start()

    def is_stale(self, source: HistorySource) -> bool:
        """Whether the local history was deleted since the source was described."""
        return source.log is not None and source.log.generation != self.checkpoints.generation

    def _explain_in_successor(self, error: WorkerFailed) -> WorkerFailed:
        vaults = self.documents.all(VAULTS).values()
        if error.kind in OUTSIDE_HISTORY and any(is_successor_location(one.url) for one in vaults):
            error.hint = f"{error.hint} {BEFORE_RECOVERY_HINT}".lstrip()
        return error

    def _explain_in_branch(self, error: WorkerFailed) -> WorkerFailed:
        """Replaces the advice to use a vault, which a branch cannot have."""
        if error.kind not in OUTSIDE_HISTORY:
            return error
        oldest = self.checkpoints.oldest
        hint = "This branch keeps no history at present, because the disk space for branches ran out."
        if oldest is not None:
            hint = f"The history of this branch starts at {format_time(oldest.time_ms)} (log entry {oldest.log_index})."
        message = "That point in time is not available." if error.kind == NoBaseImage.__name__ else error.message
        return WorkerFailed(message, hint, error.kind, error.is_of_source)

    async def _wait_for_targets(self, targets: Iterable[str]) -> int:
        """Waits for targets slightly in the future, due to rounding or client clock skew. Returns the current time.

        Raises LogEndsEarly for targets further ahead, and propagates errors of `check_time`.
        """
        now_ms = self.documents.now_ms()
        times = [parse_recovery_target(target, now_ms).time_ms or 0 for target in targets]
        ahead_ms = max(times, default=0) - now_ms
        if ahead_ms > MAX_AHEAD_MS:
            raise LogEndsEarly(
                f"{format_time(max(times))} is in the future: the server's time is {format_time(now_ms)}.",
                "Choose an earlier time. If the server's time is wrong, check its system clock and its issues.",
            )
        for time_ms in filter(None, times):
            self.check_time(time_ms)
        if ahead_ms > 0:
            await self.sleeper.sleep(ahead_ms / 1000)
            now_ms = max(self.documents.now_ms(), max(times))
        return now_ms

    def has_available_vault(self) -> bool:
        """Whether some vault is not known to be failing."""
        return any(one.display_state not in (UNAVAILABLE, REFUSED) for one in self.archiver.statuses.values())

    async def list_vault(self, name: object) -> VaultListing | None:
        """Lists the named vault. Returns None if there is none."""
        for vault in self.documents.all(VAULTS).values():
            if vault.name == name:
                worker = self.launcher.start(ListVault(vault=vault.ref))
                kill_if_vault_hangs(self.launcher, worker, vault.ref)
                return await worker.done
        return None

    # -- sources

    async def sources(self, targets: Sequence[str], vault: str | VaultAccess | None = None) -> list[NamedSource]:
        """Returns every source that may have the targets, best first.

        Empty `targets` means the whole history, and `vault` restricts the sources to that one. Each vault is paired
        with the local log, which has what the vault lacks.
        """
        now_ms = await self._wait_for_targets(targets)
        local_log = await self._stable_log(now_ms)
        local = HistorySource(log=local_log, now_ms=now_ms, is_chosen=vault is not None, scratch=self.scratch_dir)
        if isinstance(vault, VaultAccess):
            return [NamedSource(f"vault {vault.url}", replace(local, vault=VaultRef(vault)))]
        vaults = {key: one for key, one in self.documents.all(VAULTS).items() if vault in (None, one.name)}
        if not vaults and vault is not None:
            raise BadSetting(f"Vault `{vault}` no longer exists.")
        is_local = vault is None and self._is_in_local_window(targets)
        if not is_local:
            while any(map(self._awaits_label, vaults)):
                await self.sleeper.sleep(POLL_S)
            await self._wait_for_archiving(vaults, max(map(self._needed_index, targets), default=0))

        def rank(vault_id: str) -> tuple[int, int]:
            """By archived log, then by age. For the whole history, reaching the local log is enough."""
            archived = self._archived_index(vault_id)
            return archived if targets else min(archived, self.state.first_index - 1), -vaults[vault_id].since_index

        def paired(one: VaultDocument) -> NamedSource:
            ref = VaultRef(one.access, one.claimed, self.archiver.cluster_id)
            return NamedSource(f"vault {one.name}", replace(local, vault=ref, own_images=self._own_images(one.name)))

        found = [paired(vaults[vault_id]) for vault_id in sorted(vaults, key=rank, reverse=True)]
        own = NamedSource("this server", local)
        return found if vault is not None else [own, *found] if is_local else [*found, own]

    def _awaits_label(self, vault_id: str) -> bool:
        """Whether the archiver is about to label a successor's location. Only that links it to its predecessor."""
        status = self.archiver.statuses.get(vault_id)
        return (
            status is not None
            and status.display_state == STARTING
            and not status.document.claimed
            and is_successor_location(status.document.url)
            and self.launcher.seconds() < status.began_s + LABEL_WAIT_S
        )

    def _is_in_local_window(self, targets: Sequence[str]) -> bool:
        """Whether the local checkpoints may reach the targets. A drop can be located only by reading the log."""
        oldest, now_ms = self.checkpoints.oldest, self.documents.now_ms()
        return (
            oldest is not None
            and bool(targets)
            and all(
                target.newest
                or target.before_drop is not None
                or (target.index is not None and target.index >= oldest.log_index)
                or (target.time_ms is not None and target.time_ms >= oldest.time_ms)
                for target in (parse_recovery_target(text, now_ms) for text in targets)
            )
        )

    def _own_images(self, vault: str) -> dict[str, str]:
        """Returns name -> manifest hash of the base backups that this cluster wrote to a vault."""
        images = (image for backup in self.documents.all(BACKUPS).values() for image in backup.images)
        return {one.image: one.manifest_sha256 for one in images if one.vault == vault and one.manifest_sha256}

    async def _stable_log(self, not_before_ms: int = 0) -> LocalLogInfo:
        """Describes the local log once no history is being deleted, and the log reaches the newest checkpoint."""
        while True:
            if not self.checkpoints.is_deleting:
                info = self._local_log(max(self.now_ms(), not_before_ms))
                if not info.checkpoints or info.checkpoints[-1].log_index <= info.last_index:
                    return info
            await self.sleeper.sleep(POLL_S)

    def _local_log(self, now_ms: int) -> LocalLogInfo:
        retained, databases = self.checkpoints.retained(), self.documents.catalog().databases_by_uuid
        return LocalLogInfo(
            folder=Path(self.state.folder),
            first_index=retained.first_index,
            last_index=self.state.archivable_index,
            terms=retained.terms,
            now_ms=now_ms,
            databases=tuple((uuid, database.name) for uuid, database in databases.items()),
            cluster_id=self.archiver.cluster_id,
            clock_steps=tuple(self._clock_steps()),
            checkpoints_folder=retained.directory,
            checkpoints=retained.checkpoints,
            erasures=tuple(self.documents.all(ERASURE_LIST).values()),
            generation=self.checkpoints.generation,
        )

    def _clock_steps(self) -> list[ClockStep]:
        return parse_steps(self.documents.catalog().documents(CLOCK_STEPS).values())

    def _archived_index(self, vault_id: str) -> int:
        status = self.archiver.statuses.get(vault_id)
        return -1 if status is None else status.shipped_index or 0

    def _needed_index(self, to: str) -> int:
        """Returns the last entry that a vault should have for a target, or 0 for a time or a named backup."""
        target = parse_recovery_target(to, self.documents.now_ms())
        if target.image is not None or target.time_ms is not None:
            return 0
        newest = self.state.archivable_index
        return newest if target.index is None else min(newest, target.index)

    async def _wait_for_archiving(self, vault_ids: Iterable[str], requested: int) -> None:
        """Briefly waits for a vault to archive up to `requested`, since vaults are faster to read than the WAL."""
        statuses = self.archiver.statuses
        active = [
            vault_id
            for vault_id in vault_ids
            if vault_id in statuses and statuses[vault_id].display_state in ACTIVE_STATES
        ]
        until_s = self.launcher.seconds() + ARCHIVE_WAIT_S
        while active and max(map(self._archived_index, active)) < requested and self.launcher.seconds() < until_s:
            await self.sleeper.sleep(POLL_S)
