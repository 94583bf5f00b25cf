"""Bounds the responses that wait for the clients of a process, in one total.

While the total exceeds its share of the memory, no connection starts a request, and those whose clients have stopped
reading are closed.

Asking all transports for each request would cost too much. So each write is subtracted from `room`, as if it stayed
unsent, and the transports are asked only when that is used up.
"""

import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf
from typing import Final, Protocol

from rewinddb.model.clocks import MonotonicClock
from rewinddb.proxy.connection_scheduler import ConnectionScheduler
from rewinddb.proxy.fibers import Timers

STALLED_S: Final = 0.5  # a client that reads nothing for this long while others wait has stopped
SLOW_S: Final = 3.0  # a client that keeps others waiting for this long is closed even if it reads
POLL_S: Final = 0.02
MIN_ROOM_BYTES: Final = 1 << 20  # written between two counts, however little is left of the share
MAX_ROOM_BYTES: Final = 16 << 20  # the share shrinks when other things grow


class Sender(Protocol):
    """A connection."""

    def unsent_bytes(self) -> int:
        """Returns what it has not passed to the kernel yet."""

    def response_bytes(self) -> int:
        """Returns the memory of those responses."""

    def overflow(self) -> None:
        """Closes it, which frees them."""


class Budget(Protocol):
    def unsent_share(self, held_bytes: int) -> int:
        """Returns the memory that unsent responses may take, given what they hold now."""

    @property
    def release_memory(self) -> Callable[[], object]: ...


@dataclass(slots=True)
class _Backlog:
    """The unsent bytes of a connection, as observed while requests wait."""

    unsent_bytes: int
    began_s: float
    shrank_s: float


class UnsentResponses:
    """Connections subtract their writes from `room`. While it is negative, each request must pass `must_wait`."""

    def __init__(self, timers: Timers, seconds: MonotonicClock, scheduler: ConnectionScheduler) -> None:
        self.room = sys.maxsize
        self._timers = timers
        self._seconds = seconds
        self._scheduler = scheduler
        self._senders: Callable[[], Iterable[Sender]] = tuple
        self._budget: Budget | None = None
        self._waiting: OrderedDict[Callable[[], None], None] = OrderedDict()
        self._is_newest_next = False
        self._backlogs: dict[Sender, _Backlog] = {}
        self._observed_s = -inf

    def enforce(self, senders: Callable[[], Iterable[Sender]], budget: Budget) -> None:
        self._senders, self._budget, self.room = senders, budget, MIN_ROOM_BYTES

    def must_wait(self, resume: Callable[[], None]) -> bool:
        """Returns whether no request may start now. If so, `resume` is called when one may."""
        if not self._waiting:
            if self._make_room():
                return False
            self._timers.callLater(POLL_S, self._resume_next)
        self._waiting[resume] = None
        return True

    def _resume_next(self) -> None:
        """Takes the newest and the oldest in turns, so that a client that reads need not wait behind a whole burst."""
        if self.room < 0 and not self._make_room():
            self._timers.callLater(POLL_S, self._resume_next)
            return
        self._is_newest_next = not self._is_newest_next
        resume, _ = self._waiting.popitem(last=self._is_newest_next)
        if self._waiting:
            self._scheduler.enqueue(self._resume_next)
        resume()

    def _make_room(self) -> bool:
        """Returns whether the total is within its share, after closing the connections that have had their time."""
        assert self._budget is not None
        total = sum(sender.response_bytes() for sender in self._senders())
        spare = self._budget.unsent_share(total) - total
        if spare < 0 and (freed := self._close_stalled(self._observe(), -spare)):
            self._budget.release_memory()
            spare += freed
        if spare >= 0:
            self.room = min(max(spare, MIN_ROOM_BYTES), MAX_ROOM_BYTES)
        return spare >= 0

    def _observe(self) -> dict[Sender, int]:
        """Notes which clients have read. Returns the memory that each one holds."""
        now_s = self._seconds()
        before = self._backlogs if now_s - self._observed_s < SLOW_S else {}  # or they are from an earlier shortage
        self._backlogs, self._observed_s = {}, now_s
        for sender in self._senders():
            if unsent := sender.unsent_bytes():
                self._backlogs[sender] = backlog = before.get(sender) or _Backlog(unsent, now_s, now_s)
                if unsent < backlog.unsent_bytes:
                    backlog.shrank_s = now_s
                backlog.unsent_bytes = unsent
        return {sender: sender.response_bytes() for sender in self._backlogs}

    def _close_stalled(self, held: dict[Sender, int], excess: int) -> int:
        """Closes connections that have had their time, the largest first. Returns the bytes that this freed."""
        now_s, freed = self._seconds(), 0
        for sender in sorted(held, key=held.__getitem__, reverse=True):
            if freed >= excess:
                break
            backlog = self._backlogs[sender]
            if now_s - backlog.shrank_s >= STALLED_S or now_s - backlog.began_s >= SLOW_S:
                sender.overflow()
                freed += held[sender]
        return freed
