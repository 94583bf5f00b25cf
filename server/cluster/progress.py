"""Measures whether this member's log advances, and what holds it up. `health` judges the result.

An entry passes three steps, and the oldest unapplied one waits for the first that it has not completed:

    received ──► synced here ──► committed ──► applied
           disk            quorum       storage engine

The wait starts again whenever that step advances. A member that works off a backlog of an hour therefore has a wait of
zero, and one whose disk hangs has a growing wait even if it holds a single entry.

The monitor samples once per second, so queries and writes do no work for it.
"""

import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.model.clocks import MonotonicClock

HISTORY_S: Final = 60
WINDOW_S: Final = 20
MOST_S: Final = 14  # most of WINDOW_S
SLOW_S: Final = 0.25  # a second is slow if it has a longer sync or event loop stall
SLOW_SYNC_S: Final = 1.0  # a second is lost to the disk if it has a longer sync
STARVED_STALL_S: Final = 0.5  # or to the CPU, if it has a longer stall in which the thread has hardly run
STARVED_UTILIZATION: Final = 0.15
MAX_STEP_S: Final = 3  # the most that one pause of the process counts


class Cause(StrEnum):
    """What holds a member up."""

    DISK = "disk"
    QUORUM = "quorum"
    ENGINE = "storage engine"
    CPU = "CPU"
    LINK = "link"


class Progress(msgspec.Struct, array_like=True, frozen=True):
    """A part of `MemberStatus`. Causes are strings, because a newer version may know others.

    Attributes:
        wait_ms, waits_for: How long the oldest unapplied entry has waited without progress, and for which `Cause`.
        is_engine_working: The storage engine is writing or reading files, as in a compaction that writes wait for.
        lost_seconds, lost_to: The most of the last WINDOW_S seconds that were lost to one `Cause`, and to which.
        measured_seconds: How many of those seconds it has been running.
        is_slow_leader: It was a slow leader in most of them.
    """

    wait_ms: int = 0
    waits_for: str = ""
    is_engine_working: bool = False
    lost_seconds: int = 0
    lost_to: str = ""
    measured_seconds: int = WINDOW_S
    is_slow_leader: bool = False


class _Second(NamedTuple):
    sync_s: float
    is_slow: bool
    lost_to: Cause | None
    was_leader: bool


_SYNC_S: Final[Callable[[_Second], float]] = attrgetter("sync_s")
_IS_SLOW: Final[Callable[[_Second], bool]] = attrgetter("is_slow")


@dataclass(eq=False, repr=False)
class ProgressMonitor:
    """Call `tick` once per second.

    Args:
        newest_stall_ms: Returns the event loop's longest stall since about the last tick.
        engine_activity: Returns a value that changes for as long as the storage engine works in the background.
    """

    node: Node
    store: LogStore
    newest_stall_ms: Callable[[], float]
    engine_activity: Callable[[], object]
    seconds: MonotonicClock
    cpu_seconds: Callable[[], float] = time.thread_time

    def __post_init__(self) -> None:
        self.progress = Progress(measured_seconds=0)
        self._ticked_s, self._cpu_s = self.seconds(), self.cpu_seconds()
        self._history: deque[_Second] = deque(maxlen=HISTORY_S)
        self._step: tuple[Cause, object] | None = None
        self._wait_s = self._write_s = 0.0
        self._activity: deque[object] = deque(maxlen=4)  # of the last ticks of this wait

    @property
    def longest_sync_ms(self) -> float:
        """The longest WAL sync of the last minute."""
        return 1000 * max(map(_SYNC_S, self._history), default=0.0)

    @property
    def slow_seconds(self) -> int:
        """How many seconds of the last minute were slow."""
        return sum(map(_IS_SLOW, self._history))

    def tick(self) -> None:
        now_s, cpu_s = self.seconds(), self.cpu_seconds()
        elapsed_s, used_s = now_s - self._ticked_s, cpu_s - self._cpu_s
        self._ticked_s, self._cpu_s = now_s, cpu_s
        second = self._last_second(is_starved=used_s < STARVED_UTILIZATION * elapsed_s)
        self._history.extend([second] * min(round(elapsed_s), MAX_STEP_S))
        step = self._current_step()
        if step is None or step != self._step:
            self._step, self._wait_s = step, 0.0
            self._activity.clear()
        else:
            # After a pause of the whole process, this tick may run before the sync's completion is read.
            self._wait_s += min(elapsed_s, MAX_STEP_S / 2)
            if step[0] is Cause.ENGINE:
                self._activity.append(self.engine_activity())
        window = list(islice(reversed(self._history), WINDOW_S))
        lost = Counter(one.lost_to for one in window if one.lost_to)
        lost_to = max(lost, key=lost.__getitem__, default=None)
        self.progress = Progress(
            wait_ms=round(1000 * self._wait_s),
            waits_for="" if step is None else step[0],
            is_engine_working=any(one != self._activity[0] for one in self._activity),
            lost_seconds=0 if lost_to is None else lost[lost_to],
            lost_to=lost_to or "",
            measured_seconds=len(window),
            is_slow_leader=sum(one.is_slow and one.was_leader for one in window) >= MOST_S,
        )

    def _last_second(self, is_starved: bool) -> _Second:
        timer, stall_s = self.store.sync_times, self.newest_stall_ms() / 1000
        sync_s, write_s = timer.longest_s(), max(timer.longest_write_s, self._write_s)
        self._write_s, timer.longest_write_s = timer.longest_write_s, 0.0  # a stall is also visible for two ticks
        # The two causes imitate each other. The event loop reads a sync's completion, so a stall lengthens the sync.
        # It also writes to the WAL, so a disk that blocks a write causes a stall.
        lost_to = None
        if stall_s >= STARVED_STALL_S and is_starved:
            lost_to = Cause.DISK if write_s >= stall_s / 2 else Cause.CPU
        if sync_s - stall_s >= SLOW_SYNC_S:
            lost_to = Cause.DISK
        return _Second(max(sync_s, write_s), max(sync_s, stall_s) > SLOW_S, lost_to, self.node.is_leader)

    def _current_step(self) -> tuple[Cause, object] | None:
        """What the log waits for, and a value that changes when that advances."""
        node = self.node
        if node.is_paused or node.is_installing:
            return None  # applying was stopped on purpose
        oldest = node.applied_index + 1
        if oldest > self.store.synced_index:
            return (Cause.DISK, node.sync_count) if node.is_syncing else None  # without entries, it may sync a vote
        if oldest <= node.core.log.committed:
            return Cause.ENGINE, (oldest, node.unfinished_count)
        # A follower that catches up completes the quorum sooner or later. One that has the entry cannot help.
        voters = node.core.tracker.membership.all_voters
        return Cause.QUORUM, (oldest, [min(match, oldest) for one, match in node.matches().items() if one in voters])
