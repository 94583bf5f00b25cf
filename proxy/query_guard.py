"""Aborts queries that would stall the whole server by exhausting memory or by never yielding.

Invariant: a query is aborted only while it evaluates terms. A write in progress completes first.

`check` handles a signal that fires at fixed intervals of CPU time. It therefore costs nothing on an idle server, and
also catches loops that never call the scheduler.
"""

import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from types import FrameType
from typing import Any, Final, Protocol
from weakref import WeakSet

from rewinddb import model, proxy, reql
from rewinddb.model.errors import Cause, ReqlResourceLimitError
from rewinddb.model.text.formatting import format_size
from rewinddb.proxy import clients, session
from rewinddb.proxy.fibers import Fiber, FiberPool
from rewinddb.proxy.memory_relief import GUARANTEED_SHARE, HEADROOM_SHARE, PinnedStates, overflow_largest
from rewinddb.reql import feeds
from rewinddb.reql.context.responses import ClientQueue, QueryAborted
from rewinddb.reql.execution import evaluator
from rewinddb.reql.feeds import cursor
from rewinddb.reql.terms import live

log = logging.getLogger("rewinddb.proxy")

CHECK_INTERVAL_S: Final = 0.01
INTERVAL_BYTES: Final = 48 << 20  # more than queries can allocate in that time
RELIEF_INTERVAL_S: Final = 0.25  # while the process stays above its limit
LONG_STEP_S: Final = 0.03
MAX_STEP_S: Final = 1.0  # CPU time that one query may take without yielding
RUNNABLE_QUERY_BYTES: Final = 4 << 20  # a scan begins with a few rows, and grows to a decoded chunk of this size
MIN_VICTIM_BYTES: Final = 8 << 20  # a query that took less memory is not the cause of a shortage
MIN_URGENT_VICTIM_BYTES: Final = 2 << 20  # unless many grow together, and take the process well beyond its limit
MANY_RUNNABLE: Final = 4

# Modules are identified by their imported names, so that moving one cannot silently disable the guard.
_ABORTABLE_PREFIXES: Final = tuple(f"{package.__name__}." for package in (proxy, reql, model))
_STATEFUL_PREFIXES: Final = (f"{feeds.__name__}.", clients.__name__, session.__name__)
_PURE_MODULES: Final = frozenset(
    {"None", "contextlib", "functools", "json", "json.encoder", "json.decoder", "re", "re2"}
)
_ENTRY_MODULES: Final = frozenset({evaluator.__name__, cursor.__name__, live.__name__})
"""The modules that are entry points to term evaluation."""


class MemoryUsage(Protocol):
    """The process's memory."""

    def used_bytes(self) -> int: ...
    @property
    def max_bytes(self) -> int: ...
    @property
    def uncontested_bytes(self) -> int:
        """The part of `max_bytes` that no other process of the server would have to free first."""

    @property
    def container_spare_bytes(self) -> Callable[[], int]:
        """Returns how much more all processes of its container may allocate together, which may be negative."""


@dataclass(eq=False, repr=False)
class QueryGuard:
    """Monitors the CPU time and memory use of a pool's fibers.

    Args:
        describe: Describes a fiber's item for the log; returns None if it is not a query.
        thread_s: Returns the CPU time of the thread that runs the fibers.
        on_long_step: Called, possibly repeatedly, with an item that blocks the reactor for over `LONG_STEP_S`.
        has_written: Returns whether a fiber's query has written anything so far.
        release_memory: Returns the heap's free pages to the system.
        queues: Lists what waits for clients, besides idle cursors. These go before a smaller query is aborted.
        states: What idle cursors pin. Required with `queues`.
    """

    pool: FiberPool
    memory: MemoryUsage
    describe: Callable[[Any], str | None]
    thread_s: Callable[[], float] = time.thread_time
    on_long_step: Callable[[Any], object] = lambda item: None
    has_written: Callable[[Fiber], bool] = lambda fiber: fiber.wait is not None
    release_memory: Callable[[], object] = lambda: None
    queues: Callable[[], Iterable[ClientQueue]] | None = None
    states: PinnedStates | None = None

    def __post_init__(self) -> None:
        self._is_relieving = self._is_repeat_due = False
        self._relieved_at = 0  # the usage after queues were last examined, while it is above the limit
        self._victim: tuple[Fiber, Any] | None = None  # the last aborted fiber and its item, until that has ended
        self._used = self.memory.used_bytes()
        self._tolerated = 0  # usage above the limit that is tolerated, since it may already have been freed
        self._seen: WeakSet[Fiber] = WeakSet()  # fibers that were running when a signal arrived
        self._step: tuple[Fiber | None, float] = (None, 0.0)
        self._step_start_s = 0.0  # on the `thread_s` clock; signals coalesce during a long library call

    def check(self, signal: int, frame: FrameType | None) -> None:
        """Checks the limits, and raises Ended if the running query must be aborted."""
        fiber = self.pool.current
        if self._victim is not None and self._victim[0].item is not self._victim[1]:
            self._release_after_abort()
        used = self.memory.used_bytes()
        grown, self._used = used - self._used, used
        if fiber is not None:
            self._attribute_usage(fiber, grown)
            if self.pool.run_s() >= LONG_STEP_S:
                self.on_long_step(fiber.item)
        limit = self._limit(used)
        self.pool.is_short_of_memory = self._spare_bytes(used, limit) < 0
        if used > max(limit, self._tolerated):
            if not self._waits_for_relief(used, limit):
                self._free_memory(fiber, frame, used, limit)
        elif used <= limit:
            self._tolerated = self._relieved_at = 0
        if fiber is not None and self.thread_s() - self._step_start_s >= MAX_STEP_S and _is_abortable(frame):
            name = self.describe(fiber.item)
            if name is not None:
                log.warning("aborted a query that used %g s of CPU time without yielding: %s", MAX_STEP_S, name)
                raise self._abort_error(f"One step of the query took {MAX_STEP_S:g} s of CPU time.")

    def unsent_share(self, held_bytes: int) -> int:
        """See `unsent_responses.Budget`. They may take all that is spare."""
        used = self.memory.used_bytes()
        limit = self._limit(used)
        return max(limit // GUARANTEED_SHARE, held_bytes + self._spare_bytes(used, limit))

    def spare_bytes(self) -> int:
        """Returns what new queries may take. It is negative while memory is short."""
        used = self.memory.used_bytes()
        return self._spare_bytes(used, self._limit(used))

    def _limit(self, used: int) -> int:
        return min(self.memory.max_bytes, used + self.memory.container_spare_bytes())

    def _spare_bytes(self, used: int, limit: int) -> int:
        expected = used + self.pool.run_queue_length * RUNNABLE_QUERY_BYTES
        return min(limit, self.memory.uncontested_bytes) - 2 * limit // HEADROOM_SHARE - expected

    def _waits_for_relief(self, used: int, limit: int) -> bool:
        """Has the queues examined, outside the signal handler. Returns whether the abort of a query may wait."""
        if self.queues is not None and not self._is_relieving and used > self._relieved_at + MIN_VICTIM_BYTES:
            self._is_relieving = True
            self.pool.timers.callLater(0, self._start_relief, limit)
        # A large query that never yields would keep that from happening. But all growth since the last signal is
        # attributed to the running query, so five short ones whose cursors hold 6 MB each look like one of 30 MB.
        headroom = limit // HEADROOM_SHARE
        is_large = self._largest_query() >= max(headroom, INTERVAL_BYTES)
        is_crowded = self.pool.run_queue_length >= MANY_RUNNABLE  # the relief would take turns with all of them
        return self._is_relieving and not ((is_large or is_crowded) and used - limit >= headroom)

    def _start_relief(self, limit: int) -> None:
        def relieve() -> None:
            assert self.queues is not None and self.states is not None
            try:
                is_explained = self._victim is not None  # by a query whose memory is about to be freed
                if not is_explained and overflow_largest(
                    self.queues(),
                    self.states,
                    self._trimmed_bytes,
                    limit,
                    self._largest_query,
                    self.pool.maybe_yield,
                ):
                    self.release_memory()
                    for fiber in self._seen:  # what they had allocated was in the queues
                        fiber.allocated_bytes = 0
                    self._tolerated = self.memory.used_bytes() + MIN_VICTIM_BYTES
            finally:
                self._is_relieving = False
                self._used = self._relieved_at = self.memory.used_bytes()
                if self._used > limit and not self._is_repeat_due:
                    self._is_repeat_due = True
                    self.pool.timers.callLater(RELIEF_INTERVAL_S, self._repeat_relief)

        self.pool.run_task(relieve).addErrback(lambda failure: log.error("cannot free memory: %s", failure))

    def _repeat_relief(self) -> None:
        """An idle process gets no signals, and one that stays above its limit need not grow."""
        self._is_repeat_due = False
        used = self.memory.used_bytes()
        if not self._is_relieving and used > (limit := self._limit(used)):
            self._is_relieving = True
            self._start_relief(limit)

    def _trimmed_bytes(self) -> int:
        self.release_memory()
        return self.memory.used_bytes()

    def _largest_query(self) -> int:
        return max((fiber.allocated_bytes for fiber in self._seen), default=0)

    def _release_after_abort(self) -> None:
        """Otherwise each retry of the query would refill the heap unnoticed, and be aborted above the last one."""
        self._victim = None
        self.release_memory()
        self._used = self.memory.used_bytes()
        self._tolerated = min(self._tolerated, self._used + MIN_VICTIM_BYTES)

    def _abort_error(self, reason: str) -> QueryAborted:
        return QueryAborted(ReqlResourceLimitError(reason).caused_by(Cause.SERVER))

    def _attribute_usage(self, fiber: Fiber, grown: int) -> None:
        step = (fiber, self.pool.slice_start_s)
        if step != self._step:
            self._step, self._step_start_s = step, self.thread_s()
        self._seen.add(fiber)
        fiber.allocated_bytes = max(0, fiber.allocated_bytes + grown)

    def _free_memory(self, current: Fiber | None, frame: FrameType | None, used: int, limit: int) -> None:
        """Ends the query that has allocated the most memory since it began."""
        is_urgent = used > limit + limit // (2 * HEADROOM_SHARE)
        for fiber in sorted(self._seen, key=lambda fiber: -fiber.allocated_bytes):
            taken = fiber.allocated_bytes
            name = (
                self.describe(fiber.item)
                if taken >= (MIN_URGENT_VICTIM_BYTES if is_urgent else MIN_VICTIM_BYTES)
                else None
            )
            if name is None:
                continue
            if fiber is current and not _is_abortable(frame):
                # A scan spends most of its time in the storage, where several signals in a row could find it.
                self.pool.timers.callLater(0, self.check, 0, None)  # by then it has yielded
                return
            fiber.allocated_bytes = 0
            self._tolerated, self._victim = used + MIN_VICTIM_BYTES, (fiber, fiber.item)
            if fiber.wait is not None and self.has_written(fiber):
                return  # the log holds its writes; the memory is freed once they are applied
            log.warning(
                "aborted a query that allocated %s (process uses %s, limit %s): %s",
                format_size(taken), format_size(used), format_size(max(0, limit)), name,
            )  # fmt: skip
            source = "that of its container" if limit < self.memory.max_bytes else "setting `limits.memory_bytes`"
            ended = self._abort_error(f"The query was aborted because the server reached its memory limit ({source}).")
            if fiber is current:
                raise ended
            fiber.interrupt(ended)
            return


def _is_abortable(frame: FrameType | None) -> bool:
    """Whether the stack is inside term evaluation only, where it is safe to abort."""
    while frame is not None:
        name = str(frame.f_globals.get("__name__"))
        if name in _ENTRY_MODULES:
            return True
        if name not in _PURE_MODULES and (
            not name.startswith(_ABORTABLE_PREFIXES) or name.startswith(_STATEFUL_PREFIXES)
        ):
            return False
        frame = frame.f_back
    return False
