"""Runs queries as fibers (greenlets) on the reactor thread, and converts their exceptions to ReQL errors.

A fiber runs until it blocks (`wait`, `wait_for`) or yields at the end of its time slice (`maybe_yield`). A blocked
fiber resumes when its operation completes. Fibers that yielded resume round-robin, one per reactor iteration, so that
sockets and timers are served in between.

Invariant: a fiber is resumed only from outside all fibers. A fiber woken by another one resumes in the next iteration.
"""

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Protocol

from greenlet import getcurrent, greenlet
from twisted.internet import defer
from twisted.python.failure import Failure

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import (
    ReqlError,
)
from rewinddb.model.scan_pause import SCAN_PAUSE
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.fiber_stack import call_below_event_loop
from rewinddb.reql.context.failures import as_reql_error
from rewinddb.reql.context.responses import (
    DeferredResponse,
    DoneCallback,
    Interrupted,
    QueryAborted,
    Response,
    WaitTimeout,
)

log = logging.getLogger("rewinddb.proxy")


SLICE_S: Final = 0.001  # doubling this delays a get beside a scan by 0.5 ms and does not speed up the scan
OVERRUN_SLICES: Final = 10
MAX_RETRIES_PER_S: Final = 2000  # of all fibers together
MAX_RUNNABLE_IF_SHORT: Final = 32  # each may hold a decoded chunk of several MB
_MAX_IDLE: Final = 64  # fibers kept for reuse

_REPORT_FAILED: Final = "query completion callback failed"

CompletionCallback = Callable[[Any, Any, ReqlError | Interrupted | None], None]
"""Called with (item, result, error) at the end of a run."""


class WorkItem(Protocol):
    """A fiber's work item. The pool sets `fiber` while it runs."""

    fiber: Any


class DelayedCall(Protocol):
    def active(self) -> bool: ...
    def cancel(self) -> object: ...


class Timers(Protocol):
    """The subset of Twisted's IReactorTime that a fiber pool uses."""

    def callLater(self, delay: float, callable: Callable[..., Any], /, *args: Any) -> DelayedCall: ...


class _Failed:
    """The result of work that raised."""

    __slots__ = ("error",)

    def __init__(self, error: ReqlError | Interrupted) -> None:
        self.error = error


class Fiber:
    """One run of a function. `interruption` is raised in it when it next waits or yields."""

    __slots__ = ("__weakref__", "allocated_bytes", "done", "interruption", "item", "switch", "wait", "work")

    def __init__(self, pool: FiberPool) -> None:
        self.switch: Callable[[], Any] = partial(call_below_event_loop, greenlet(pool._loop).switch)
        self.work: Any = None  # the function that the next run calls with the item
        self.item: Any = None
        self.allocated_bytes = 0  # memory that `QueryGuard` attributes to the current run
        self.done: Any = None
        self.interruption: Interrupted | None = None
        self.wait: _Wait | None = None  # set while the fiber is blocked

    def interrupt(self, interruption: Interrupted) -> None:
        """Raises `interruption` where the fiber waits, or when it next waits or yields."""
        self.interruption = interruption
        if self.wait is not None:
            self.wait.done(interruption)


class _PendingResponse:
    """A pending response that needs no fiber. Only the first call of `done` counts."""

    __slots__ = ("answer", "item", "outcome", "pool")

    def __init__(self, pool: FiberPool, item: WorkItem, answer: Response, outcome: CompletionCallback) -> None:
        self.pool = pool
        self.item: WorkItem | None = item
        self.answer = answer
        self.outcome = outcome

    def done(self, error: BaseException | None = None, value: Any = None) -> None:
        pool, item = self.pool, self.item
        if item is None:
            return
        if pool.current is not None:  # outcomes are handled outside all fibers
            pool._timers.callLater(0, self.done, error)
            return
        self.item = item.fiber = None
        if error is None:
            try:  # `_report`, inlined to save a call per response
                self.outcome(item, self.answer, None)
            except Exception:
                log.exception(_REPORT_FAILED)
        elif isinstance(error, Interrupted):
            _report(self.outcome, item, None, error)
        else:
            assert isinstance(error, Exception)
            _report(self.outcome, item, None, as_reql_error(error))

    def interrupt(self, interruption: Interrupted) -> None:
        self.done(interruption)


class _Wait:
    """One blocking wait of a fiber. Only the first call of `done` counts."""

    __slots__ = ("error", "fiber", "is_over", "pool", "timer", "value")

    def __init__(self, pool: FiberPool, fiber: Fiber) -> None:
        self.pool = pool
        self.fiber = fiber
        self.is_over = False
        self.error: BaseException | None = None
        self.value: Any = None
        self.timer: DelayedCall | None = None

    def done(self, error: BaseException | None = None, value: Any = None) -> Callable[[], bool] | None:
        """Wakes the fiber. Returns a check for whether it is still busy (`responses.IsBusy`)."""
        if self.is_over:
            return None
        self.is_over = True
        self.error = error
        self.value = value
        if self.timer is not None:
            self.timer.cancel()
            self.timer = None
        if self.fiber.wait is self:
            self.fiber.wait = None
            self.pool._continue(self.fiber)
        return self.is_working

    def is_working(self) -> bool:
        """Whether the fiber is still runnable, neither finished nor blocked."""
        return self.fiber.item is not None and self.fiber.wait is None

    def expire(self) -> None:
        self.timer = None
        self.done(WaitTimeout("wait timed out"))


class FiberPool:
    """The fiber scheduler of a process. `timers` is the reactor; `seconds` is a cheap monotonic clock."""

    def __init__(self, timers: Timers, seconds: MonotonicClock = monotonic_seconds, slice_s: float = SLICE_S) -> None:
        self.on_task_end: Callable[[Any], None] = lambda fiber: None  # called before its fiber is reused
        self.seconds = seconds
        self.current: Fiber | None = None
        self.slice_start_s = 0.0  # when the current fiber was last switched to
        self.is_short_of_memory = False  # set by `QueryGuard`
        self._held: deque[DoneCallback] = deque()  # see `wait_for_memory`
        self._timers = timers
        self._retrying = 0
        self._slice_s = slice_s
        self._hub: Any = None  # the greenlet that switched to the current fiber
        self._result: Any = None  # of the fiber that has just ended
        self._idle: list[Fiber] = []
        self._ready: deque[Fiber] = deque()  # run queue; one fiber resumes per reactor iteration
        self._run_timer: DelayedCall | None = None

    # -- for callers outside fibers -------------------------------------------------------------------------------

    def promise(self, item: WorkItem, answer: DeferredResponse, done: CompletionCallback) -> None:
        """Calls `done(item, its Answer, None)` once the promise is fulfilled, or `done` with its error."""
        item.fiber = promise = _PendingResponse(self, item, answer.answer, done)
        answer.begin(promise.done)

    def run(self, work: Callable[[Any], Any], item: WorkItem, done: CompletionCallback) -> None:
        """Runs `work(item)` in a fiber until it first suspends. Calls `done(item, result, error)` when it ends.

        The error is a ReqlError, or Interrupted after `interrupt`.
        """
        fiber = self._idle.pop() if self._idle else Fiber(self)
        item.fiber = fiber
        fiber.item = item
        fiber.done = done
        fiber.work = work
        self._continue(fiber)

    def run_task[T](self, work: Callable[[], T]) -> defer.Deferred[T]:
        """Runs an internal task in a fiber, so that it can block. The Deferred fires with its result."""
        answer: defer.Deferred[T] = defer.Deferred()

        def done(item: _Task, result: Any, error: Exception | Interrupted | None) -> None:
            error = error or item.error
            if error is None:
                answer.callback(result)
            else:
                answer.errback(error)

        def call(task: _Task) -> Any:
            try:
                return task.call()
            finally:
                self.on_task_end(self.current)

        self.run(call, _Task(work), done)
        return answer

    def interrupt(self, item: WorkItem, message: str) -> None:
        """Raises Interrupted in the item's fiber at its current or next suspension. No effect if it has ended."""
        if item.fiber is not None:
            item.fiber.interrupt(Interrupted(message))

    def is_ready(self, item: WorkItem) -> bool:
        """Whether the item's fiber is runnable."""
        return item.fiber is not None and item.fiber.wait is None

    @property
    def timers(self) -> Timers:
        return self._timers

    @property
    def run_queue_length(self) -> int:
        return len(self._ready)

    # -- for code in a fiber (proxy.answers.Fibers) ---------------------------------------------------------------

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        """Suspends until the Deferred fires, and returns its result or raises. Raises WaitTimeout after timeout_s."""

        def begin(done: DoneCallback) -> None:
            def succeed(value: Any) -> None:
                done(None, value)

            def fail(failure: Failure) -> None:
                done(failure.value)

            deferred.addCallbacks(succeed, fail)

        try:
            return self.wait_for(begin, timeout_s)
        except Interrupted, WaitTimeout:
            if isinstance(deferred, defer.Deferred):
                deferred.cancel()
            raise

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any:
        """Like `wait`, with a callback: `begin(done)` starts an operation that calls `done(error, value)` once."""
        fiber = self.current
        if fiber is None:
            raise RuntimeError("cannot wait outside a fiber")
        if fiber.interruption is not None:
            self._raise_interruption(fiber)
        wait = _Wait(self, fiber)
        begin(wait.done)
        if not wait.is_over:
            if timeout_s is not None:
                wait.timer = self._timers.callLater(max(0.0, timeout_s), wait.expire)
            fiber.wait = wait
            self._hub.switch()
            if fiber.interruption is not None:
                self._raise_interruption(fiber)
        if wait.error is not None:
            error, wait.error = wait.error, None
            try:
                raise error
            finally:
                del error  # break the cycle with this frame, which only the garbage collector could free
        return wait.value

    def maybe_yield(self) -> bool | None:
        """Yields to the reactor if the time slice has expired. Returns True if the fiber ran for `OVERRUN_SLICES`.

        Long computations must call this often, about every 50 rows.
        """
        fiber = self.current
        if fiber is None:
            return None
        if fiber.interruption is not None:
            self._raise_interruption(fiber)
        elapsed_s = self.seconds() - self.slice_start_s
        if elapsed_s < self._slice_s:
            return None
        self._enqueue(fiber)
        self._hub.switch()
        if fiber.interruption is not None:
            self._raise_interruption(fiber)
        return elapsed_s >= OVERRUN_SLICES * self._slice_s or None

    def yield_now(self) -> None:
        """Yields whatever is left of the time slice, so that fibers which were woken together run one by one."""
        fiber = self.current
        assert fiber is not None
        self._enqueue(fiber)
        self._hub.switch()
        if fiber.interruption is not None:
            self._raise_interruption(fiber)

    def sleep_before_retry(self, seconds: float) -> float:
        """Sleeps longer if many fibers retry, so that they leave time for an election. Returns how long it slept."""
        self._retrying += 1
        seconds = max(seconds, self._retrying / MAX_RETRIES_PER_S)
        try:
            self.sleep(seconds)
        finally:
            self._retrying -= 1
        return seconds

    def wait_for_memory(self) -> None:
        """Delays a new query while memory is short and many others are runnable.

        The guard aborts a query that is large, but a thousand scans that take turns exhaust the memory without one.
        """
        if self._is_crowded:
            self.wait_for(self._held.append)

    @property
    def _is_crowded(self) -> bool:
        return self.is_short_of_memory and len(self._ready) >= MAX_RUNNABLE_IF_SHORT

    def sleep(self, seconds: float) -> None:
        """Sleeps while other fibers run."""
        self.wait_for(partial(self._timers.callLater, seconds))

    def run_s(self) -> float:
        """Returns the seconds that the fiber has run since it last yielded."""
        return self.seconds() - self.slice_start_s

    # -- internals ------------------------------------------------------------------------------------------------

    def _raise_interruption(self, fiber: Fiber) -> None:
        interruption, fiber.interruption = fiber.interruption, None
        assert interruption is not None
        try:
            raise interruption
        finally:
            del interruption  # see `wait_for`

    def _loop(self) -> None:
        """The body of every greenlet: executes one run after another, and switches out with True after each.

        An idle fiber must keep no objects alive. The greenlet therefore takes no arguments, since it would retain those
        of its first switch.
        """
        assert self.current is not None
        self.current.switch = getcurrent().switch  # only the first switch determines its place on the stack
        SCAN_PAUSE.set(self.maybe_yield)  # each greenlet has its own context
        while True:
            fiber: Any = self.current
            work, fiber.work = fiber.work, None
            try:
                self._result = work(fiber.item)
            except QueryAborted as ended:
                _drop_tracebacks(ended)
                self._result = _failure(ended.error)
            except (ReqlError, Interrupted) as error:
                self._result = _failure(error)
            except Exception as error:
                self._result = _failure(as_reql_error(error))
            work = fiber = None
            self._hub.switch(True)  # noqa: FBT003

    def _switch_to(self, fiber: Fiber) -> None:
        """Runs a fiber until it blocks, yields or ends. Must be called from outside all fibers."""
        self._hub = getcurrent()
        self.current = fiber
        self.slice_start_s = self.seconds()
        try:
            is_over = fiber.switch()
        finally:
            self.current = None
        if is_over:
            self._finish(fiber)

    def _finish(self, fiber: Fiber) -> None:
        item, done, result = fiber.item, fiber.done, self._result
        fiber.item = fiber.done = fiber.interruption = item.fiber = self._result = None
        fiber.allocated_bytes = 0
        if len(self._idle) < _MAX_IDLE:
            self._idle.append(fiber)
        if type(result) is _Failed:
            _report(done, item, None, result.error)
        else:
            _report(done, item, result, None)

    def _continue(self, fiber: Fiber) -> None:
        if self.current is None:
            self._switch_to(fiber)
        else:
            self._enqueue(fiber)

    def _enqueue(self, fiber: Fiber) -> None:
        self._ready.append(fiber)
        if self._run_timer is None:
            self._run_timer = self._timers.callLater(0, self._run_next)

    def _run_next(self) -> None:
        self._run_timer = None
        fiber = self._ready.popleft()
        if self._ready:
            self._run_timer = self._timers.callLater(0, self._run_next)
        self._switch_to(fiber)
        if self._held:
            self._release_held()

    def _release_held(self) -> None:
        """Starts one held query. While the run queue has fibers, `_run_next` comes back for the next."""
        if self._held and not self._is_crowded:
            self._held.popleft()(None)
            if self._held and not self._ready:
                self._timers.callLater(0, self._release_held)


def _failure(error: ReqlError | Interrupted) -> _Failed:
    _drop_tracebacks(error)
    return _Failed(error)


def _drop_tracebacks(error: BaseException) -> None:
    """Drops the tracebacks of an error and its causes, which frees the locals of their frames.

    Those frames often refer back to the error. The cycle would keep the query's data alive until the next garbage
    collection, which is triggered by object counts and not by bytes.
    """
    seen: set[int] = set()
    errors: list[BaseException | None] = [error]
    while errors:
        found = errors.pop()
        if found is not None and id(found) not in seen:
            seen.add(id(found))
            found.__traceback__ = None
            errors += (found.__context__, found.__cause__)


def _report(done: CompletionCallback, item: WorkItem, result: Any, error: ReqlError | Interrupted | None) -> None:
    try:
        done(item, result, error)
    except Exception:
        log.exception(_REPORT_FAILED)


class _Task:
    """A work item for an internal task. Its exceptions are not converted, since no driver receives them."""

    __slots__ = ("error", "fiber", "work")

    def __init__(self, work: Callable[[], Any]) -> None:
        self.work = work
        self.fiber: Any = None
        self.error: Exception | None = None

    def call(self) -> Any:
        try:
            return self.work()
        except Exception as error:
            self.error = error
            return None
