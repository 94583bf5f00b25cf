"""Takes local checkpoints periodically and deletes old ones.

Invariant: the log is complete from each checkpoint to the present. A checkpoint for which it is not, as after a
snapshot was installed or the log was released, is deleted.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from msgspec import Struct
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.reading.checkpoints import EMPTY_STATE, Checkpoint
from rewinddb.backup.service.checkpoints import policy
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.window_start import Reason, WindowStart
from rewinddb.conf.settings import Checkpoints as CheckpointSettings
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import Overloaded
from rewinddb.model.storage_findings import Finding
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.data.destructive_queries import protected_entries
from rewinddb.server.data.disk_space import Disk, Space
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.data.protected_history import PROTECTION_MS
from rewinddb.server.host.background_task import BackgroundTask, if_unexpected
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import LogTime, newest_timestamp_ms
from rewinddb.server.integrity.records import new_generation
from rewinddb.storage.machine import Machine

log = logging.getLogger("rewinddb.backup")

DAY_MS: Final = 86_400_000
MEASURE_INTERVAL_S: Final = 30.0  # interval between disk usage measurements
LOW_MEASURE_INTERVAL_S: Final = 2.0  # while space is low, since compactions leave files to the checkpoints alone
RETRY_S: Final = 300.0  # after a failure
BUSY_POLL_S: Final = 0.1
START_ATTEMPTS: Final = 3  # how many times a starting server asks for its first checkpoint, if the engine refuses it
RECOVERY_S: Final = 15.0  # after space was freed, the log and the storage engine may need this long to write again


class CheckpointLimits(Struct, frozen=True):
    """`disk_percent` is the checkpoints' share of the disk (0 disables them), `keep_ms` how far back they reach.

    A branch has one checkpoint, at which its history starts. More would retain files that count against the disk limit
    of all branches.
    """

    disk_percent: int
    keep_ms: int
    is_branch: bool = False


class CheckpointClocks(Struct, frozen=True):
    """The clocks that the manager reads.

    Attributes:
        seconds: a monotonic clock.
        retention_ms: the time used for retention.
        written_ms: returns the newest timestamp up to a log index, or 0 if unknown.
        began_ms: when the data directory was created.
    """

    seconds: MonotonicClock
    retention_ms: Callable[[], int]
    written_ms: Callable[[int], int]
    began_ms: int = 0


class _Forced(NamedTuple):
    """A deletion that does not wait for readers. It frees `size` bytes, or else deletes all history."""

    reason: Reason
    size: int | None = None


class RetainedHistory(NamedTuple):
    """The checkpoints, and the log that is complete from `first_index` on; see `LocalLogInfo`."""

    first_index: int
    terms: tuple[tuple[int, int], ...]
    directory: Path
    checkpoints: tuple[Checkpoint, ...]


@dataclass(eq=False, repr=False, kw_only=True)
class CheckpointManager:
    """The checkpoints of one server. Call `tick` once per second on the reactor thread.

    `in_thread` runs blocking calls. `free_leftovers` starts to delete the files that must go before any checkpoint,
    and returns whether space is being freed.

    Attributes:
        generation: incremented before each deletion that ignores the locks of readers, so that they can detect it.
        is_frozen: the rows are damaged, so no checkpoint is taken, and none that a repair may need is deleted.
        is_expendable: another member has sound rows, so a full disk deletes the history although it is frozen.
    """

    directory: CheckpointDirectory
    rows: Machine
    store: LogStore
    clocks: CheckpointClocks
    limits: CheckpointLimits
    disk: Disk
    in_thread: Callable[..., Deferred[Any]]
    free_leftovers: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self._taking = BackgroundTask("a checkpoint", log, seconds=self.clocks.seconds)
        self._deleting = BackgroundTask("the deletion of checkpoints", log)
        self._is_stopped = self._has_delete_failed = False
        self.generation = 0
        self.is_frozen = self.is_expendable = False
        self.check_links = self.directory.check_links
        self._row_bytes = 0  # size of the files that only checkpoints link, as last measured
        self._protected_bytes = 0  # of that size, the part that the repair of accidents needs
        self._protected_entries: set[int] = set()  # at which those began
        self._start = WindowStart(self.directory.path, self.directory.ensure_directory)
        self._deletion_reason: Reason | None = None  # of the deletion in progress
        self._freed_s = float("-inf")
        self._snapshots_installed = 0
        self._history_start = 1  # earlier entries belong to another history, even if WAL segments still have them
        segments, first_index = self.store.segments, self.store.first_index()
        if segments and first_index > segments[0].first_index and not self.is_branch:
            self._restart_log_at(first_index)
        self.available: tuple[Checkpoint, ...] = ()  # oldest first; starts with EMPTY_STATE if the log is complete
        self._refresh()
        self._measured_s: float = self.clocks.seconds()
        self._taken_s = self._measured_s if self.available else self._measured_s - policy.MAX_INTERVAL_S

    # -- public interface

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Creates `folder` as a hard-linked copy of the current rows and indexes.

        Fails with Overloaded while the storage engine is behind; the caller should retry.
        """

        async def link() -> Checkpoint:
            def checkpoint() -> int:
                self.directory.check_links(folder.parent)
                return self.rows.checkpoint(folder)

            return self._checkpoint_at(await self.in_thread(checkpoint))

        return ensureDeferred(link())

    @property
    def is_branch(self) -> bool:
        return self.limits.is_branch

    async def start_history(self) -> None:
        """Takes a checkpoint if there is none and the log is incomplete, as after a restore or a conversion.

        Call before `tick`, and before serving: a write that precedes the first checkpoint cannot be undone.
        """
        # The engine refuses a checkpoint while level 0 has too many files. Each attempt first flushes, which waits for
        # compactions but also adds a file. So an attempt can be refused by that file alone, and the next one succeed.
        for _ in range(START_ATTEMPTS):
            if self.available or not self._is_due(self.clocks.seconds()):
                return
            await self._attempt(self._take)
            if self.available:
                self._taken_s = self.clocks.seconds()
                return
        log.warning(
            "starting without a checkpoint after %d attempts; writes that precede the first checkpoint cannot be "
            "undone from this server's local history",
            START_ATTEMPTS,
        )

    @property
    def oldest(self) -> Checkpoint | None:
        """The oldest usable checkpoint; None if there is none or checkpoints are disabled."""
        return next(iter(self._usable()), None) if self.limits.disk_percent else None

    @property
    def since_ms(self) -> int | None:
        """The start of the local recovery window."""
        oldest = self.oldest
        return None if oldest is None else oldest.time_ms or self.clocks.began_ms

    @property
    def desired_since_ms(self) -> int | None:
        """The start of the recovery window that should be available; None if checkpoints are disabled."""
        if not self.limits.disk_percent:
            return None
        return max(self.clocks.began_ms, self.clocks.retention_ms() - min(self.limits.keep_ms, DAY_MS))

    @property
    def protection_ms(self) -> int:
        """How long this member keeps what the repair of an accident needs; 0 if it keeps no history."""
        return min(self.limits.keep_ms, PROTECTION_MS) if self.limits.disk_percent and not self.is_branch else 0

    @property
    def disk_usage(self) -> DiskUsage:
        return self.disk.usage

    @property
    def share_bytes(self) -> int:
        """The history's share of the disk."""
        return self._share_of(self.disk.for_history())

    @property
    def can_free_space(self) -> bool:
        """Whether history is being deleted, or some is left that may be."""
        return self._deleting.is_running or (
            self._may_reclaim and not self._has_delete_failed and self.directory.has_files
        )

    @property
    def start_reason(self) -> Reason | None:
        """Why the history that was deleted last is gone."""
        return self._start.reason

    def describe_start(self) -> str:
        """Says where the local history begins, and why. Returns "" if it is complete."""
        if not self.limits.disk_percent:
            return "This server takes no checkpoints, because `checkpoints.disk_percent` is 0."
        return self._start.describe(self.oldest)

    @property
    def is_deleting(self) -> bool:
        """Whether `retained` may name files that are gone, or lack the checkpoint that is about to replace them."""
        return self._deleting.is_running

    def retained(self) -> RetainedHistory:
        self._record_terms()
        checkpoints = tuple(checkpoint for checkpoint in self._usable() if checkpoint != EMPTY_STATE)
        return RetainedHistory(self.first_index(), tuple(self.directory.terms), self.directory.path, checkpoints)

    def first_index(self) -> int:
        """Returns the first log entry of the local history."""
        own = [one for one in self._usable() if one != EMPTY_STATE] if self.is_branch else []
        return own[0].log_index + 1 if own else self._first_index()

    def replaced(self) -> None:
        """Called after a snapshot has replaced the applied state."""
        self._snapshots_installed += 1
        self._restart_log_at(self.rows.applied_index + 1)
        self._refresh(Reason.SNAPSHOT)
        self._measured_s -= MEASURE_INTERVAL_S
        self._taken_s -= policy.MAX_INTERVAL_S

    def reclaim(self, missing_bytes: int | None) -> bool:
        """Deletes this much history, or all, because writes would be refused. Returns whether space is being freed."""
        if self._is_freeing_leftovers():
            return True
        if self._may_reclaim and (missing_bytes is None or not self.directory.has_files):
            self.directory.retains_log = False
        if not self.can_free_space:
            return False
        if not self._deleting.is_running:
            log.warning("deleting %s checkpoints, because the disk is full", "the oldest" if missing_bytes else "all")
            self._start_pruning(_Forced(Reason.SHORTAGE, missing_bytes))
        return True

    @property
    def _may_reclaim(self) -> bool:
        return self.is_expendable or not self.is_frozen

    def _is_freeing_leftovers(self) -> bool:
        if is_freeing := not self._deleting.is_running and self.free_leftovers():
            self._freed_s = self.clocks.seconds()
        return is_freeing

    @property
    def size_bytes(self) -> int:
        """The disk space that only the history takes, as last measured."""
        return self._row_bytes + self.directory.log_bytes

    async def restart_history(self, sleep: Callable[[float], Awaitable[None]], takes_checkpoint: bool = True) -> None:
        """Deletes all history, even if it is being read, and takes a new checkpoint. Raises OSError or RewindError."""
        while self._taking.is_running or self._deleting.is_running:
            await sleep(BUSY_POLL_S)
        with self._deleting.running_here():
            await self._prune(_Forced(Reason.PURGE))
            self._taken_s = self.clocks.seconds()
            if takes_checkpoint and self.limits.disk_percent and not self._lacks_room():
                await self._take()

    @property
    def has_just_freed_space(self) -> bool:
        """Whether history was deleted within `RECOVERY_S`."""
        return self.clocks.seconds() - self._freed_s < RECOVERY_S

    def postpone(self) -> None:
        """Takes no checkpoint for the next MIN_INTERVAL_S."""
        self._taken_s = self.clocks.seconds()

    def stop(self) -> None:
        """Called at shutdown. Failures of work in progress are ignored from then on."""
        self._is_stopped = True

    # -- damage

    def stored(self) -> tuple[tuple[Path, int], ...]:
        """The directory and log index of each checkpoint, oldest first."""
        return tuple((self.directory.path / one.name, one.log_index) for one in self.directory.checkpoints())

    def stored_segments(self) -> list[Path]:
        return [file.path for file in self.directory.log_files()]

    async def retire(self, paths: Collection[Path], sleep: Callable[[float], Awaitable[None]]) -> None:
        """Sets the checkpoints in these directories aside. This and the next two methods raise OSError."""
        kept = self.directory
        await self._retire(
            lambda: kept.set_aside([one for one in kept.checkpoints() if kept.path / one.name in paths]), sleep
        )

    async def retire_sharing(self, finding: Finding, sleep: Callable[[float], Awaitable[None]]) -> None:
        await self._retire(lambda: self.directory.set_aside(self.directory.sharing(finding)), sleep)

    async def retire_log(self, number: int, sleep: Callable[[float], Awaitable[None]]) -> int:
        """Sets the history aside up to a sealed segment, and returns the first entry after that."""
        directory = self.directory
        starts = {one.number: one.first_index for one in self.store.segments}
        starts |= {one.number: one.first_index for one in directory.log_files()}
        first_index = starts[min(later for later in starts if later > number)]

        def move() -> None:
            directory.damaged_log = number, new_generation(directory.path.parent, "log")
            directory.set_history_aside(first_index, directory.damaged_log[1])

        await self._retire(move, sleep)
        return first_index

    async def _retire(self, move: Callable[[], None], sleep: Callable[[float], Awaitable[None]]) -> None:
        while self._taking.is_running or self._deleting.is_running:
            await sleep(BUSY_POLL_S)
        self.generation += 1
        try:
            with self._deleting.running_here():
                await self.in_thread(move)
        finally:
            self._taken_s -= policy.MAX_INTERVAL_S
            self._refresh(Reason.DAMAGE)

    # -- periodic work

    def tick(self) -> None:
        now_s = self.clocks.seconds()
        self._report_size()
        space = self.disk.for_history()
        is_low = space.free_bytes < space.levels.history
        if (is_low and self._is_freeing_leftovers()) or self._deleting.is_running or self.is_frozen:
            return
        # This does not wait for a new checkpoint, whose flush may itself be waiting for space.
        if self._is_over_limit(space) or (self._protected_bytes and not self._accidents() >= self._protected_entries):
            self._start_pruning()
        elif self._taking.is_running:
            return
        elif self._is_due(now_s):
            self._taken_s = now_s
            self._taking.start(self._attempt, self._take)
        elif now_s - self._measured_s >= (
            LOW_MEASURE_INTERVAL_S if is_low and self.directory.has_files else MEASURE_INTERVAL_S
        ):
            self._start_pruning()

    def _accidents(self) -> set[int]:
        return protected_entries(self.rows.catalog, self.clocks.retention_ms() - PROTECTION_MS)

    def _report_size(self) -> None:
        usage = self.disk.usage
        usage.history_bytes, usage.held_history_bytes = self.size_bytes, min(self._protected_bytes, self.size_bytes)

    def _is_over_limit(self, space: Space) -> bool:
        """Whether history exceeds its share of the disk, or leaves too little free. Lists no directory."""
        size, max_bytes = self.size_bytes, self._share_of(space) + self._protected_bytes
        return self.directory.has_files and size > min(max_bytes, space.history_bytes(size))

    def _share_of(self, space: Space) -> int:
        return space.disk_bytes * self.limits.disk_percent // 100

    def _lacks_room(self) -> bool:
        return self.size_bytes > self.disk.for_history().history_bytes(self.size_bytes)

    def _start_pruning(self, forced: _Forced | None = None) -> None:
        async def prune() -> None:
            self._has_delete_failed = not await self._attempt(lambda: self._prune(forced))

        self._measured_s = self.clocks.seconds()
        self._deleting.start(prune)

    async def _attempt(self, work: Callable[[], Awaitable[None]]) -> bool:
        """Returns whether `work` succeeded. A failure postpones the next checkpoint."""
        try:
            await work()
        except Exception as error:
            if not self._is_stopped:
                self._taking.postpone(RETRY_S)
                log.error("checkpoint maintenance failed: %s", error, exc_info=if_unexpected(error))
            return False
        return True

    def _is_due(self, now_s: float) -> bool:
        if not self.limits.disk_percent or not self._taking.is_due:
            return False
        if self.is_frozen or (self.is_branch and self.available):
            return False
        applied = self.rows.applied_index
        if applied > self.store.last_index():
            return False  # a snapshot is installed, but the log has not been reset yet
        if now_s - self._taken_s < policy.MIN_INTERVAL_S:
            return False
        positions = self._positions(self.available[-1].log_index if self.available else applied)
        newest = positions.place(self.available[-1]) if self.available else None
        return policy.is_due(newest, positions.of(applied), now_s - self._taken_s) and not self._lacks_room()

    async def _take(self) -> None:
        """Takes a checkpoint, unless the storage engine is behind."""
        replaced = self._snapshots_installed

        try:
            log_index = await self.in_thread(lambda: self.rows.checkpoint(self.directory.begin()))
        except Overloaded as error:
            log.info("checkpoint skipped: %s", error.message)
            return
        if replaced == self._snapshots_installed:
            await self.in_thread(self.directory.add, self._checkpoint_at(log_index))
            self._refresh()

    async def _prune(self, forced: _Forced | None) -> None:
        """Deletes the checkpoints that are too old, too large or of another history, and their log."""
        if forced:
            self.generation += 1
        existing = self.directory.checkpoints()  # excludes any that is completed meanwhile
        self._refresh()
        deletes_all = forced is not None and forced.size is None
        positioned = [] if deletes_all else list(map(self._positions(0).place, self.available))
        now_ms, keep_ms, space = self.clocks.retention_ms(), self.limits.keep_ms, self.disk.for_history()
        share_bytes, accidents = self.share_bytes, self._accidents()
        self._protected_entries = accidents

        def measure(some: Sequence[policy.PositionedCheckpoint]) -> policy.CheckpointUsage:
            return self.directory.measure([one.checkpoint for one in some])

        def prune() -> tuple[policy.Retention, bool]:
            """Also returns whether anything was deleted."""
            size = measure(positioned).size
            room_bytes = size - forced.size if forced and forced.size else space.history_bytes(size)
            limits = policy.RetentionLimits(now_ms, keep_ms, share_bytes, room_bytes)
            plan = policy.plan_retention(positioned, accidents, limits, measure)
            self._deletion_reason = forced.reason if forced else plan.reason
            retained = {one.checkpoint for one in plan.retained}
            for checkpoint in existing:
                if checkpoint not in retained and not self.directory.remove(checkpoint, force=bool(forced)):
                    retained.add(checkpoint)  # locked by a reader
            retained.update(one for one in self.directory.checkpoints() if one not in existing and not deletes_all)
            has_released = self.directory.release_log(min(retained).log_index if retained else None)
            self._row_bytes = self.directory.measure(retained).row_bytes
            return plan, has_released or not retained.issuperset(existing)

        try:
            plan, has_deleted = await self.in_thread(prune)
            if has_deleted:
                self._freed_s = self.clocks.seconds()
            self._protected_bytes = plan.protected_bytes
        finally:
            self._refresh()
            self._deletion_reason = None
            self._report_size()

    # -- state

    def _record_terms(self) -> None:
        first = self.store.first_index()
        self.directory.record_terms(self.store.term_runs(first - 1, self.store.last_index()))

    def _refresh(self, reason: Reason | None = None) -> None:
        """Updates `available`, the checkpoints from which the log is complete. `reason` is why any may be gone.

        Unless this class is deleting something, that can only be a segment of the WAL that could not be retained.
        """
        lost = Reason.SHORTAGE if self.directory.has_lacked_space else Reason.LOST_LOG
        reason = reason or self._deletion_reason or lost
        self._record_terms()
        first = self._first_index()
        self.directory.discard_terms(first - 1)
        found = [one for one in self.directory.checkpoints() if one.log_index >= first - 1 and self._matches_log(one)]
        self.available = (EMPTY_STATE, *found) if first == 1 else tuple(found)
        self._start.update(self.oldest, reason, self.clocks.retention_ms())
        self.directory.retains_log = bool(self.available and self.limits.disk_percent)

    def _usable(self) -> list[Checkpoint]:
        """`available`, without the checkpoints whose log the WAL has deleted since the last refresh."""
        first = self._first_index()
        return [one for one in self.available if one.log_index >= first - 1]

    def _restart_log_at(self, log_index: int) -> None:
        """Records that the log restarts at `log_index`, within its current segments."""
        self._history_start = log_index
        self.directory.refused_number = self.store.segments[-1].number

    def _first_index(self) -> int:
        """Returns the first index from which the log is complete, including the retained segments."""
        if not self.store.segments:
            return self.store.first_index()
        oldest = self.store.segments[0]
        if oldest.first_index < self._history_start:
            return self._history_start
        known, first = self.directory.terms[0][0], self.directory.first_index_before(oldest, not self.is_branch)
        # The first segment of a branch is named after index 1, but has no entries before the branch's own.
        return max(first, known + 1) if self.is_branch else first

    def _matches_log(self, checkpoint: Checkpoint) -> bool:
        index = checkpoint.log_index
        if index > self.store.last_index():
            return False
        return index < self.store.first_index() - 1 or self.store.term(index) == checkpoint.raft_term

    def _checkpoint_at(self, log_index: int) -> Checkpoint:
        time_ms = self.clocks.written_ms(log_index) or self.clocks.retention_ms()
        return Checkpoint(log_index, self.store.term(log_index), time_ms)

    def _positions(self, log_index: int) -> policy.LogPositions:
        """Returns the positions of the entries from `log_index` on."""
        files = [(file.first_index, file.size) for file in self.directory.segments_after(log_index)]
        files += [(segment.first_index, segment.end) for segment in self.store.segments]
        return policy.LogPositions(files, self.store.last_index())


def create_checkpoint_manager(
    settings: CheckpointSettings,
    *,
    data: DataDirectory,
    disk: Disk,
    directory: CheckpointDirectory,
    machine: Machine,
    store: LogStore,
    log_time: LogTime,
    free_leftovers: Callable[[], bool],
    is_branch: bool = False,
) -> CheckpointManager:
    began_ms = round(datetime.fromisoformat(data.identity.created).timestamp() * 1000)
    return CheckpointManager(
        directory=directory,
        rows=machine,
        store=store,
        clocks=CheckpointClocks(
            monotonic_seconds, log_time.retention_ms, partial(newest_timestamp_ms, store), began_ms
        ),
        limits=CheckpointLimits(settings.disk_percent, settings.keep_ms, is_branch),
        disk=disk,
        in_thread=deferToThread,
        free_leftovers=free_leftovers,
    )
