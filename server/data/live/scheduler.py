"""Decides when stale live queries run, so that overload makes their results late and leaves the core to others.

Short and long queries have separate queues. Each runs one query at a time, within a share of the core, and serves its
users in turn.
"""

from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.proxy.fibers import DelayedCall, Timers
from rewinddb.server.data.live.query import LiveQuery

SHORT_S: Final = 0.005  # the CPU time of a short query; one that takes twice as long moves to the other queue
CORE_SHARE: Final = 0.15  # of each queue
BURST_S: Final = 0.3  # the idle time whose share a queue may use at once
MIN_INTERVAL_S: Final = 0.02  # between two runs of a query

StartRun = Callable[[LiveQuery, float], None]
"""Starts a run that may take this much CPU time. `LiveScheduler.ended` must follow."""


class _Queue:
    def __init__(self, timers: Timers, seconds: MonotonicClock, start: StartRun, max_cost_s: float) -> None:
        self._timers = timers
        self._seconds = seconds
        self._start = start
        self._max_cost_s = max_cost_s
        self._by_user: OrderedDict[str, OrderedDict[LiveQuery, None]] = OrderedDict()
        self._free_at_s = -inf  # when its runs so far are paid for
        self._is_busy = False  # a query is running, or `_run_next` is scheduled
        self._running: LiveQuery | None = None

    def add(self, query: LiveQuery) -> None:
        self._by_user.setdefault(query.user, OrderedDict())[query] = None
        self._schedule()

    def discard(self, query: LiveQuery) -> None:
        if (queries := self._by_user.get(query.user)) is not None:
            queries.pop(query, None)
            if not queries:
                del self._by_user[query.user]

    def ended(self, query: LiveQuery) -> None:
        if query is self._running:
            self._free_at_s = max(self._free_at_s, query.began_s - BURST_S) + query.cost_s / CORE_SHARE
            self._running, self._is_busy = None, False
            self._schedule()

    def _schedule(self) -> None:
        if self._by_user and not self._is_busy:
            self._is_busy = True
            self._timers.callLater(max(0.0, self._free_at_s - self._seconds()), self._run_next)

    def _run_next(self) -> None:
        self._is_busy = bool(self._by_user)
        if self._by_user:
            user, queries = self._by_user.popitem(last=False)
            self._running, _ = queries.popitem(last=False)
            if queries:
                self._by_user[user] = queries
            self._start(self._running, self._max_cost_s)


class LiveScheduler:
    """The two queues, and the queries that have run too recently to enter one."""

    def __init__(self, timers: Timers, seconds: MonotonicClock, start: StartRun) -> None:
        self._timers = timers
        self._seconds = seconds
        self._short = _Queue(timers, seconds, start, 2 * SHORT_S)
        self._long = _Queue(timers, seconds, start, inf)
        self._delayed: dict[LiveQuery, DelayedCall] = {}

    def add(self, query: LiveQuery, interval_s: float = MIN_INTERVAL_S) -> None:
        """Schedules a query that is neither scheduled nor running."""
        delay_s = query.began_s + interval_s - self._seconds()
        if delay_s > 0:
            self._delayed[query] = self._timers.callLater(delay_s, self._enqueue, query)
        else:
            self._enqueue(query)

    def discard(self, query: LiveQuery) -> None:
        if query in self._delayed:
            self._delayed.pop(query).cancel()
        self._short.discard(query)
        self._long.discard(query)

    def ended(self, query: LiveQuery) -> None:
        """Charges a run to the queue that has started it, if any."""
        self._short.ended(query)
        self._long.ended(query)

    def _enqueue(self, query: LiveQuery) -> None:
        self._delayed.pop(query, None)
        (self._short if query.cost_s < SHORT_S else self._long).add(query)
