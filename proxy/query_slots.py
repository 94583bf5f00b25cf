"""Lets only as many queries begin together as the spare memory can hold.

A query that has just begun has not taken its memory yet: it may be waiting for the disk, or for the leader. Measuring
the process would therefore admit a whole burst, so each query has a reserve until it ends or has had time to grow.
"""

from bisect import insort
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

from rewinddb.proxy.connection_scheduler import ConnectionScheduler
from rewinddb.proxy.fibers import FiberPool, WorkItem
from rewinddb.proxy.unsent_responses import POLL_S, UnsentResponses
from rewinddb.reql.context.responses import DoneCallback

RESERVE_BYTES: Final = 16 << 20
RESERVE_S: Final = 0.25
SHORTAGE_RESERVE_S: Final = 2.0  # while nothing is spare; the longest that a query can keep others from beginning
MEASUREMENT_S: Final = 0.002
MIN_SLOTS: Final = 4  # however little is spare


class _Waiter(NamedTuple):
    arrived_s: float
    query: WorkItem
    begin: Callable[[], object]


class QuerySlots:
    """The queries of a process that have begun recently, and those that wait. `spare_bytes` is set to enforce that."""

    def __init__(self, pool: FiberPool, scheduler: ConnectionScheduler, unsent: UnsentResponses) -> None:
        self.spare_bytes: Callable[[], int] | None = None
        self._pool = pool
        self._scheduler = scheduler
        self._unsent = unsent
        self._began_s: dict[WorkItem, float] = {}  # by query, the oldest first
        self._waiting: list[_Waiter] = []  # by arrival
        self._slots, self._measured_s = 0, -inf
        self._is_newest_next = self._has_timer = False

    def try_enter(self, query: WorkItem) -> bool:
        """Takes a slot if one is free. Call `leave` when the query ends."""
        if self._waiting or (len(self._began_s) >= MIN_SLOTS and self._is_full()):
            return False
        self._began_s[query] = self._pool.seconds()
        return True

    def enter_later(
        self, query: WorkItem, arrived_s: float, begin: Callable[[DoneCallback], object], done: DoneCallback
    ) -> None:
        """Calls `begin(done)` once the query has a slot."""
        insort(self._waiting, _Waiter(arrived_s, query, partial(begin, done)), key=lambda waiter: waiter.arrived_s)
        self._schedule()

    def enter(self, query: WorkItem, arrived_s: float) -> None:
        """Waits for a slot, in the query's fiber."""
        if not self.try_enter(query):
            self._pool.wait_for(partial(self.enter_later, query, arrived_s, lambda done: done(None)))

    def leave(self, query: WorkItem) -> None:
        self._began_s.pop(query, None)
        if self._waiting:
            self._schedule()

    def _is_full(self) -> bool:
        began_s, now_s = self._began_s, self._pool.seconds()
        if self.spare_bytes is None:
            return False
        if now_s - self._measured_s >= MEASUREMENT_S:
            self._measured_s, self._slots = now_s, self.spare_bytes() // RESERVE_BYTES
        expired_s = now_s - (RESERVE_S if self._slots > 0 else SHORTAGE_RESERVE_S)
        while began_s and began_s[oldest := next(iter(began_s))] <= expired_s:
            del began_s[oldest]
        return len(began_s) >= max(self._slots, MIN_SLOTS)

    def _schedule(self) -> None:
        self._scheduler.enqueue(self._admit_next)

    def _admit_next(self) -> None:
        """Takes the newest and the oldest in turns, so that other clients need not wait behind a whole burst."""
        if not self._waiting or (self._unsent.room < 0 and self._unsent.must_wait(self._admit_next)):
            return
        if not self._is_full():
            self._is_newest_next = not self._is_newest_next
            _, query, begin = self._waiting.pop(-1 if self._is_newest_next else 0)
            if query.fiber is not None:  # otherwise it was cancelled meanwhile
                self._began_s[query] = self._pool.seconds()
            self._schedule()
            begin()
        elif not self._has_timer:
            self._has_timer = True
            self._pool.timers.callLater(POLL_S, self._check_again)

    def _check_again(self) -> None:
        self._has_timer = False
        self._schedule()
