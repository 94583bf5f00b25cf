"""Handles a full disk, and fits the log and the compactions to the free space.

A full disk does not stop a running server. Before the reserve (`disk_space`) is reached, leftovers and history are
deleted, and log is released; writes are rejected only if that is not enough. A write that still finds no space waits,
in the WAL (`wal.space`) or here for the storage engine. Reads continue.

The reserve is for getting out of a shortage. Compactions and index builds leave it alone, and deletions of rows leave
half of it, so that a table can always be dropped (`dropped_space`).
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Final, Protocol, cast

from rewinddb.consensus.flush_policy import DEFAULT_FLUSH_BYTES
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.model.errors import DiskFull, FolderGone, NoSpace, Overloaded
from rewinddb.model.issue import Issue
from rewinddb.model.text.formatting import format_size
from rewinddb.server.data.admission import Shortage, WriteAdmission
from rewinddb.server.data.disk_space import Disk, Space, lacks_inodes, measure
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.wal.segment import is_spare

log = logging.getLogger("rewinddb.server")

FLUSH_DIVISOR: Final = 16  # flush whenever the log grows by 1/N of its own size plus the free space
SEGMENT_DIVISOR: Final = 8  # a segment ends at 1/N of that sum, since the log is released in whole segments
MIN_SEGMENT_BYTES: Final = 1 << 20
MIN_FLUSH_BYTES: Final = 4 << 20
COMPACTED_BYTES_PER_S: Final = 1 << 30  # more than compactions can write
MIN_WATCH_S: Final = 0.01
DISK_NAME: Final = "The disk of this server"
SCRATCH_TICKS: Final = 15  # seconds in which a job that has caused a shortage fails and deletes its files
RESUME_TICKS: Final = 10  # seconds that writes wait for the storage engine, which looks for free space every 5
MAX_STALL_TICKS: Final = 60  # seconds that the storage engine may take to resume once there is space


class RetainedHistory(Protocol):
    """The checkpoints, and the log that is kept only for them."""

    def reclaim(self, missing_bytes: int | None) -> bool:
        """Starts to delete this much of it, or all. Returns whether space is being freed."""

    @property
    def has_just_freed_space(self) -> bool: ...

    @property
    def size_bytes(self) -> int: ...


class RetryOnFullDisk:
    """A state machine wrapper that reports a full disk as a retryable stall, once `is_retry_enabled` is set.

    The node retries every few milliseconds; `failures` counts the attempts.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.flush = machine.flush
        self.is_retry_enabled = False
        self.is_waiting = False
        self.failures = 0

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def apply(self, entries: Sequence[tuple[int, bytes]]) -> None:
        """See `consensus.ports.StateMachine`."""
        try:
            self._machine.apply(entries)
        except NoSpace as error:
            if not self.is_retry_enabled:
                raise
            if not self.is_waiting:
                log.error("applying the log is paused until disk space is free: %s", error.message)
            self.is_waiting = True
            self.failures += 1
            raise Overloaded(error.message) from error
        self.is_waiting = False


@dataclass(eq=False, repr=False)
class DiskSpaceMonitor:
    """The disk space monitor. After `begin`, `tick` must be called every second.

    `allowance` measures the space that this server may use, which for a branch is less than that of its `disk`.
    `required_bytes` returns the free space for which a snapshot is waiting, or 0. Writes can use up the reserve in less
    than a second, so they also cause measurements, which `soon` schedules. `later` schedules a call after a delay.

    Attributes:
        is_short: Writes are refused.
        is_tight: Also true while history is being deleted, and writes may use the reserve. Background work waits.
        on_change: Called when a shortage begins or ends.
        required_by_drop: Like `required_bytes`, for the compaction of a dropped table.
        full_quorum: Returns the names of the members with a full disk, if no write can be committed without one.
    """

    directory: DataDirectory
    store: LogStore
    rows: Machine
    history: RetainedHistory
    on_fatal: Callable[[Exception], None]
    disk: Disk
    allowance: Callable[[Path], Space] = measure
    disk_name: str = DISK_NAME
    required_bytes: Callable[[], int] = lambda: 0
    soon: Callable[[Callable[[], None]], object] = lambda call: call()
    _: KW_ONLY
    later: Callable[[float, Callable[[], None]], object]

    def __post_init__(self) -> None:
        self.on_change: Callable[[], object] = lambda: None
        self.full_quorum: Callable[[], Sequence[str]] = lambda: ()
        self.required_by_drop: Callable[[], int] = lambda: 0
        self._is_scheduled = self._is_watching = False
        self._path = self.directory.path
        self.machine = RetryOnFullDisk(self.rows)
        self._is_making_room = False
        self._node: Node
        self._admission: WriteAdmission
        self._shortage = ""  # describes the last one
        self._space = self.allowance(self.directory.path)
        self.is_short = False
        self.is_tight = False
        self._rolled_index = 0  # the first of the last segment that was ended early
        self._stalled_ticks = self._tight_ticks = 0
        self._failures = 0

    def begin(self, node: Node, admission: WriteAdmission) -> None:
        """Call once the server is up. From then on, writes wait for space instead of failing fatally."""
        self._node, self._admission = node, admission
        self.machine.is_retry_enabled = True
        self.store.wait_for_space(lambda: self.machine.is_waiting)
        self.tick()

    @property
    def free_bytes(self) -> int:
        return self._space.free_bytes

    def log_limit(self) -> int:
        """How many bytes of log may be retained for archiving, lagging members and reads of past states."""
        if self._is_making_room:
            return 0
        space = self.allowance(self._path)  # the last tick's value may be hundreds of megabytes too high
        return space.plus(self.disk.scratch_bytes).log_bytes(self._log_bytes())

    def tick(self) -> None:
        """Checks that the data directory exists and how much space is free, and reacts to a shortage."""
        if self.machine.failures == self._failures:
            self.machine.is_waiting = False  # no more retries: a snapshot has replaced these rows
        self._failures = self.machine.failures
        self._engine.governor.on_growth = self.measure_soon
        self._engine.governor.fit_compactions()
        usage = self.disk.usage
        usage.storage_bytes, usage.log_bytes = self._engine.file_bytes, self._log_bytes()
        self._measure()
        self._tight_ticks = self._tight_ticks + 1 if self.is_tight else 0
        self._check_engine()

    def measure_soon(self) -> None:
        """Has no effect before `begin`."""
        if self.machine.is_retry_enabled and not self._is_scheduled:
            self._is_scheduled = True
            self.soon(self._measure)

    @property
    def _engine(self) -> RocksEngine:
        return cast(RocksEngine, self.rows.engine)

    def _watch_compactions(self) -> None:
        """Checks the room again before compactions could have used it up, if that may be before the next tick.

        RocksDB starts one compaction after the other, and they free nothing while a checkpoint links their input. Ten
        of 4 MB, of which each fits, then take 40 MB within a third of a second, with no write to cause a check.
        """
        if not self._is_watching and self._engine.governor.starts_compactions:
            lasts_s = self._engine.governor.room_bytes() / COMPACTED_BYTES_PER_S
            if lasts_s < 1:
                self._is_watching = True
                self.later(max(MIN_WATCH_S, lasts_s), self._check_compactions)

    def _check_compactions(self) -> None:
        self._is_watching = False
        if self._engine.governor.starts_compactions:
            if self._engine.sizes()["running_compactions"]:  # smaller sizes can start a flush, which needs space too
                self._engine.governor.fit_compactions()
            self._watch_compactions()

    def _measure(self) -> None:
        self._is_scheduled = False
        self._watch_compactions()
        try:
            self.directory.check()
        except FolderGone as error:
            self.on_fatal(error)
            return
        self._space = self.allowance(self._path)
        flusher = self._node.flusher
        usable_bytes = self.free_bytes + self._log_bytes()
        flusher.policy.every_bytes = max(MIN_FLUSH_BYTES, min(DEFAULT_FLUSH_BYTES, usable_bytes // FLUSH_DIVISOR))
        levels = self._space.levels
        left_bytes = max(0, self.free_bytes - self.store.queued_bytes - self._engine.governor.memtable_bytes)
        is_waiting = self.store.is_out_of_space or self.machine.is_waiting
        if is_waiting and not self._node.is_leader:
            self._node.fail_reads(f"{self.disk_name} is full.")
        was_short = self.is_short
        self.is_short = is_waiting or left_bytes < (levels.margin if was_short else levels.reserve)
        self.is_tight = self.is_short
        self._end_long_segment(max(MIN_SEGMENT_BYTES, usable_bytes // SEGMENT_DIVISOR))
        if self.is_short and not was_short and self._is_about_to_recover(left_bytes):
            self.is_short = False
            self.store.drop_spares()
            flusher.release()
            flusher.flush_early(self._node.applied_index)
        self._make_room()
        if self.is_short or self._log_bytes() > self.log_limit():
            flusher.release()
        if self.is_short:
            shortage = Shortage.REFUSES_GROWTH if left_bytes >= levels.reserve // 2 else Shortage.REFUSES_ROWS
            self._handle_shortage(Shortage.REFUSES_ALL if is_waiting else shortage, was_short)
        else:
            names = " and ".join(self.full_quorum())
            self._admission.set_shortage(names and _describe_shortage(f"The disk of {names} is full"))
            if was_short:
                log.warning("disk has free space again (%s); accepting writes", format_size(self.free_bytes))
        if self.is_short != was_short:
            self.on_change()

    def _end_long_segment(self, max_bytes: int) -> None:
        """Otherwise the limit on the log could release a segment as soon as it ends, before a vault has all of it."""
        for segment in self.store.segments[-1:]:
            if segment.end > max_bytes and segment.first_index != self._rolled_index and not self.is_short:
                self._rolled_index = segment.first_index
                self.store.roll()

    def _make_room(self) -> None:
        """Gives up history and log for a snapshot or a drop that does not fit, but only if it fits without them."""
        required = max(0 if self._node.is_leader else self.required_bytes(), self.required_by_drop())
        missing, was_making_room = required - self.free_bytes, self._is_making_room
        self._is_making_room = missing > 0 and missing <= self._expendable_bytes()
        if self._is_making_room:
            self.history.reclaim(missing)
            if not was_making_room:
                self.store.drop_spares()
                self._node.flusher.flush_early(self._node.applied_index)

    def _expendable_bytes(self) -> int:
        total = self.history.size_bytes + sum(segment.end for segment in self.store.segments[:-1])
        for path in self.store.directory.iterdir():
            with suppress(FileNotFoundError):
                total += path.stat().st_size if is_spare(path.name) else 0
        return total

    def _is_about_to_recover(self, left_bytes: int) -> bool:
        """Whether space is being freed. Meanwhile writes use the reserve or wait; none is refused."""
        levels, scratch_bytes = self._space.levels, self.disk.scratch_bytes
        if self.free_bytes >= levels.reserve and self.history.has_just_freed_space:
            return True  # the log or the engine has not retried yet
        if scratch_bytes and left_bytes + scratch_bytes >= levels.margin and self._tight_ticks < SCRATCH_TICKS:
            return True
        # With more than that free, a quota is exhausted, and nothing tells by how much.
        return self.history.reclaim(levels.history - left_bytes if left_bytes < levels.history else None)

    def _check_engine(self) -> None:
        """Stops the server if the storage engine stays stalled despite free space. A restart fixes that."""
        is_stalled = self.machine.is_waiting and self._has_margin
        is_stalled = is_stalled and not lacks_inodes(self._path)
        self._stalled_ticks = self._stalled_ticks + 1 if is_stalled else 0
        if self._stalled_ticks == MAX_STALL_TICKS:
            self.on_fatal(
                DiskFull(
                    f"The storage engine in {self._path} found the disk full, and has not written since, although "
                    f"{format_size(self.free_bytes)} are free.",
                    "Restart the server. All acknowledged writes are safe in the log.",
                )
            )

    def issues(self) -> Iterator[Issue]:
        """The disk issues, for `current_issues`."""
        if self.is_short:
            info = {"free_bytes": self.free_bytes, "folder": str(self._path)}
            yield Issue.critical("disk_full", str(self._path), self._shortage, info)
        else:
            yield from self.disk.issues(self.store.is_out_of_space)

    def _handle_shortage(self, shortage: Shortage, was_short: bool) -> None:
        state = f"{self.disk_name} is full ({format_size(self.free_bytes)} are free)"
        text = _describe_shortage(state, shortage)
        if lacks_inodes(self._path):
            text = (
                f"{self.disk_name} has no free inodes, although {format_size(self.free_bytes)} are free: "
                f"{shortage.value}. Delete files on it that do not belong to the server; `df -i` shows the inodes."
            )
        self._shortage = f"{text} The data directory is {self._path}."
        self._admission.set_shortage(self._shortage, shortage)
        if not was_short:
            log.error("%s", self._shortage)
            self.store.drop_spares()
        if not self.store.is_out_of_space or not self._has_margin:
            self._node.flusher.flush_early(self._node.applied_index)  # RocksDB cannot resume after exceeding a quota
        if shortage is Shortage.REFUSES_ALL and not self._is_engine_resuming():  # or writes would wait indefinitely
            self._node.fail_waiters(self._node.core.raft_term, self._shortage)

    def _is_engine_resuming(self) -> bool:
        """Whether the waiting writes have only met the error of an earlier flush, and the space is back."""
        has_space = not self.store.is_out_of_space and self._has_margin
        return has_space and self._stalled_ticks < RESUME_TICKS and not lacks_inodes(self._path)

    @property
    def _has_margin(self) -> bool:
        return self.free_bytes >= self._space.levels.margin

    def _log_bytes(self) -> int:
        return sum(segment.end for segment in self.store.segments)


def _describe_shortage(state: str, shortage: Shortage = Shortage.REFUSES_GROWTH) -> str:
    remedy = "Enlarge the disk, or drop a table or an index; deleting rows may not free any space."
    if shortage is Shortage.REFUSES_ALL:
        remedy = "Enlarge the disk, or delete files on it that do not belong to the server."
    return f"{state}: {shortage.value} until there is more space. {remedy}"
