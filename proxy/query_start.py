"""The common start path of queries from the driver port, HTTP and other cluster members.

A query is first tried inline. If it cannot complete immediately, its entry point registers (adopts) it and runs it in a
fiber. Only then is it visible to the rest of the server.

    start ──► try_inline ──► the result as JSON                       most queries; never registered
                  │
                  ├──► a write that waits for the log ──► adopt ──► promise ──► answered
                  ├──► a read that waits (disk, read index) ──► adopt ──► promise ──► answered, or run in a fiber
                  └──► None ──► adopt ──► run in a fiber ──► answered, or a promise, then answered
"""

from typing import Any

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.context.responses import (
    DeferredRead,
    DeferredResponse,
    Evaluator,
    Interrupted,
    QueryAborted,
    QueryContext,
    Response,
)


class QueryEntryPoint:
    """An entry point for queries. Subclasses define how a query is registered, evaluated and answered."""

    write_count = 0  # queries whose response waited for the log
    logs_slow_queries = False  # if True, inline queries are timed and reported to `_log_if_slow`

    def __init__(self, evaluator: Evaluator, fibers: FiberPool) -> None:
        self._try_inline = evaluator.try_inline
        self._pool = fibers

    def start(self, token: int, body: bytes, context: QueryContext) -> bytes | None:
        """Starts a query. Returns its result as JSON, or None if it is (or will be) delivered to `_answered`."""
        promised = None
        start_s = self._pool.seconds() if self.logs_slow_queries else 0.0
        if self._pool.current is None and not context.needs_fiber:
            done = self._try_inline(body, context)
            if isinstance(done, bytes):
                if self.logs_slow_queries:
                    self._log_if_slow(body, self._pool.seconds() - start_s)
                return done
            promised = done
        if promised is None and self._queue_if_busy(token, body):
            return None
        query = self._adopt(token, body, context)
        if self.logs_slow_queries:
            query.started_s = start_s
        if promised is None:
            self._run(query)
        elif promised.__class__ is DeferredRead:
            self._await_read(query, promised)
        else:
            self.write_count += 1
            self._pool.promise(query, promised, self._answered)
        return None

    def _run(self, query: Any) -> None:
        """Runs an adopted query in a fiber until it first suspends."""
        self._pool.run(self._evaluate, query, self._on_run_finished)

    def _await_read(self, query: Any, read: DeferredResponse) -> None:
        self._pool.promise(query, read, self._on_read_finished)

    def _wait_for_memory(self, context: QueryContext) -> None:
        """`admin` must be able to cancel queries, and no write may overtake an earlier `noreply` one."""
        if context.user != ADMIN and not context.noreply:
            self._pool.wait_for_memory()

    def _on_read_finished(self, query: Any, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        if error is None:
            self._answered(query, answer, None)
        elif isinstance(error, ReqlError):
            self._pool.run(self._evaluate, query, self._on_run_finished)
        else:
            self._answered(query, None, error.error if isinstance(error, QueryAborted) else error)

    def _on_run_finished(
        self, query: Any, answer: Response | DeferredResponse | None, error: ReqlError | Interrupted | None
    ) -> None:
        """Handles the end of a query's run. The response may still be a promise."""
        if isinstance(answer, DeferredResponse):
            self.write_count += 1
            self._pool.promise(query, answer, self._answered)
        else:
            self._answered(query, answer, error)

    # -- subclass hooks -------------------------------------------------------------------------------------------

    def _queue_if_busy(self, token: int, body: bytes) -> bool:
        """Returns True if the query was queued; it is then started again later."""
        return False

    def _log_if_slow(self, body: bytes, seconds: float) -> None:
        """Receives the duration of an inline query, if `logs_slow_queries` is set."""

    def _adopt(self, token: int, body: bytes, context: QueryContext) -> Any:
        """Registers the query so that it can be listed and cancelled. Returns the fiber's work item."""
        raise NotImplementedError

    def _evaluate(self, query: Any) -> Response | DeferredResponse:
        """Evaluates it in a fiber; raises ReqlError."""
        raise NotImplementedError

    def _answered(self, query: Any, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        """Called with its first answer, or its error."""
        raise NotImplementedError
