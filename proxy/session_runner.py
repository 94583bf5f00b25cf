"""Executes a session's actions: runs queries in fibers and sends responses. Subclasses provide the transport.

Every outcome is passed to the session, which alone decides the response.

Invariant: an unexpected error in one connection closes that connection. It neither reaches the caller, which may be
applying the log, nor leaves a request without a response.
"""

import logging
import math
from collections.abc import Callable
from typing import Any, cast

from rewinddb.model.errors import ReqlError, ReqlOpFailedError, ReqlOpIndeterminateError
from rewinddb.model.users import Login
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.frames import ChunkedFrame, datum_frame, frame
from rewinddb.proxy.logins import login_revoked
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.proxy.scan_throttle import ThrottledCursor
from rewinddb.proxy.session import (
    CLOSING,
    SHUTTING_DOWN,
    Action,
    Close,
    Disconnect,
    Dropped,
    Interrupt,
    Query,
    Session,
    Start,
    no_upstream_streams,
)
from rewinddb.reql.context.responses import (
    NEEDS_FIBER,
    PARTIAL,
    ChangefeedCursor,
    Cursor,
    DeferredResponse,
    Interrupted,
    IsBusy,
    QueryContext,
    Response,
)

log = logging.getLogger("rewinddb.proxy")


def next_batch(query: Query) -> Response:
    cursor = query.cursor
    assert cursor is not None
    return cursor.next_batch()


def close_cursor(cursor: Cursor) -> None:
    """Closes a cursor. Errors are logged, since no client waits for them."""
    try:
        cursor.close()
    except Exception:
        log.exception("cannot close cursor")


class ChangefeedResponder:
    """Answers the CONTINUEs of an open changefeed. It waits without a fiber, and takes one only to evaluate changes."""

    __slots__ = ("_feed", "_query", "_runner")

    def __init__(self, runner: SessionRunner, query: Query, feed: ChangefeedCursor) -> None:
        self._runner = runner
        self._query = query
        self._feed = feed

    def request_batch(self, is_woken: bool = False) -> None:
        """Handles a CONTINUE. `is_woken` is True if one was already pending and changes may have arrived."""
        runner, query = self._runner, self._query
        session = runner.session
        if session is not None and session.is_blocked:  # unsent changes stay in the feed's bounded queue
            self._feed.unlisten()
            session.postpone(query)
            return
        body = self._feed.listen(self._wake, is_woken)
        if body is NEEDS_FIBER:
            runner.evaluate_changes(query)
        elif body is not None:
            runner.send_changes(query, body)  # type: ignore[arg-type]

    def stop(self) -> None:
        """Handles a STOP or a disconnect."""
        self._feed.unlisten()

    def _wake(self) -> IsBusy | None:
        try:
            self.request_batch(is_woken=True)
        except Exception:
            self._runner.abort_after_error()
        return None if self._query.fiber is None or not self._is_working() else self._is_working

    def _is_working(self) -> bool:
        """Whether the fiber that evaluates changes is runnable, so that only scheduling delays the response."""
        return self._runner.clients.fibers.is_ready(self._query)

    def next_changes(self, query: Query) -> Response | None:
        """The next batch, or None if there was none after all. Runs in a fiber."""
        return self._feed.next_changes()


class SessionRunner(QueryEntryPoint):
    """A client with a session, once it has logged in."""

    login: Login  # from `_open_session` on
    is_local_user = True  # False for a user authenticated by an upstream server
    reports_shutdown = True  # whether queries cancelled by a shutdown get an error response

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients.evaluator, clients.fibers)
        self.clients = clients
        self.logs_slow_queries = clients.slow_s < math.inf
        self.connection_id = clients.new_id()
        self.address: tuple[str, int] = ("", 0)
        self.user = ""
        self.since_s: float = clients.seconds()
        self.session: Session | None = None
        self._context: Any = None  # the QueryContext of its queries, from `_open_session` on
        self._noreply_context: Any = None  # the same for noreply queries
        self._is_local_client: bool | None = None  # whether the client runs on this machine; None: not determined yet
        self._is_finishing = False
        self.inline_count = 0  # queries that were answered inline
        self.handoff_target: Any = None  # see `Connection.move`

    @property
    def query_count(self) -> int:
        """Queries so far."""
        return self.inline_count + (0 if self.session is None else self.session.serial)

    @property
    def all_writes(self) -> int:
        """Write queries so far, including those that are still running."""
        contexts = () if self.session is None else (self._context, self._noreply_context)
        return self.write_count + sum(context.fiber_writes for context in contexts)

    def _open_session(self, login: Login, one_at_a_time: bool, returns_empty_batches: bool) -> Session:
        clients, user = self.clients, login.user
        clients.users.entered(user)
        self.user, self.login = user, login
        self._context = QueryContext(
            user,
            self.address,
            self.connection_id,
            clients.fibers,
            returns_empty_batches=returns_empty_batches,
            accepts_deferred=True,
            login=login,
        )
        self._noreply_context = self._context.without_reply()
        limits = clients.limits
        self.session = Session(
            self._context,
            clients.server_info,
            1 if one_at_a_time else limits.max_running,
            limits.max_query_bytes,
            self._upstream_stream_relay(),
        )
        if not clients.logins.admit(login):
            self.revoke()
        return self.session

    def _upstream_stream_relay(self) -> Callable[[int, bytes], bool]:
        """Returns the `relay_upstream` of `Session`. The default is a plain function, to avoid a reference cycle."""
        return no_upstream_streams

    def _competes_for_cpu(self) -> bool:
        """Whether the client runs on this machine, and so competes with the server for processors."""
        if self._is_local_client is None:
            self._is_local_client = self._has_local_address()
        return self._is_local_client

    # -- subclass hooks -------------------------------------------------------------------------------------------

    def _send(self, data: bytes) -> None:
        """Sends a response frame."""
        raise NotImplementedError

    def _send_body(self, token: int, body: bytes) -> None:
        """Sends a response whose body is shared with other connections."""
        self._send(frame(token, body))

    def _send_datum(self, token: int, text: bytes) -> None:
        """Sends the response of a query that was answered inline."""
        self._send(datum_frame(token, text))

    def _send_chunks(self, chunks: ChunkedFrame) -> None:
        """Sends a response frame that is large."""
        self._send(b"".join(chunks))

    def _has_local_address(self) -> bool:
        """Whether the client's address is the one that it connected to."""
        return False

    def _disconnect(self) -> None:
        """Closes the connection once everything is sent."""
        raise NotImplementedError

    def abort(self) -> None:
        """Closes immediately."""
        raise NotImplementedError

    def _resume(self) -> None:
        """Resumes processing held frames, if possible."""

    def _move(self) -> None:
        """Hands the connection to the process in `handoff_target`, if it is idle."""

    # -- for `Clients` --------------------------------------------------------------------------------------------

    def kill(self, query: Query, message: str) -> None:
        """Ends one query."""
        try:
            if self.session is not None:
                self._perform(self.session.kill(query, message))
        except Exception:
            self.abort_after_error()

    def close_when_idle(self) -> None:
        """See `ClientConnection`."""
        self._finish(None)

    def finish(self, message: str | None) -> None:
        """See `ClientConnection`."""
        if self.session is not None:
            self.session.refuse_queries() if message is None else self.session.stop_accepting()
        self._finish(message)

    def revoke(self) -> None:
        """Closes the connection because its login is no longer valid."""
        self.finish(login_revoked(self.user))

    def abort_after_error(self) -> None:
        """Logs the current exception, and aborts the connection outside the failed call."""
        log.exception("closing connection from %s:%d after an unexpected error", *self.address)
        self.clients.timers.callLater(0, self.abort)

    def _finish(self, message: str | None) -> None:
        self._is_finishing = True
        try:
            if self.session is not None:
                for query in list(self.session.queries.values()):
                    if message is not None or query.is_feed:
                        self._cancel(self.session, query, message or SHUTTING_DOWN)
            self._disconnect_if_finished()
        except Exception:
            self.abort_after_error()

    def _cancel(self, session: Session, query: Query, message: str) -> None:
        if message == SHUTTING_DOWN and session.is_unawaited(query):
            self.clients.on_noreply_failed(self, query.body, message)
        query.noreply = query.noreply or not self.reports_shutdown
        self._perform(session.kill(query, message))

    def _disconnect_if_finished(self) -> None:
        if self.session is not None:
            if self.session.has_work:
                return
            self.session.stop_accepting()  # a query that a hold releases later could not be answered
        self._disconnect()

    # -- actions --------------------------------------------------------------------------------------------------

    def _perform(self, actions: list[Action]) -> None:
        for action in actions:
            kind = type(action)
            if kind is bytes:
                self._send(action)  # type: ignore[arg-type]
            elif kind is Start:
                self._begin(*action)  # type: ignore[misc]
            elif kind is Query:
                self._fetch_next_batch(action)  # type: ignore[arg-type]
            elif kind is ChunkedFrame:
                self._send_chunks(action)  # type: ignore[arg-type]
            elif isinstance(action, Interrupt):
                self._interrupt(action.query, action.message)
            elif isinstance(action, Close):
                close_cursor(action.cursor)
            elif isinstance(action, Dropped):
                self.clients.on_noreply_failed(self, action.body, CLOSING)
            elif isinstance(action, Disconnect):
                log.info("connection from %s:%d closed: %s", *self.address, action.reason)
                self._disconnect()

    def _begin(self, token: int, body: bytes, noreply: bool) -> None:
        text = self.start(token, body, self._noreply_context if noreply else self._context)
        if text is not None:
            self.inline_count += 1
            self.clients.queries_total += 1
            self.clients.latencies.inline += 1
            self._send_datum(token, text)

    def _fetch_next_batch(self, query: Query) -> None:
        """Gets the next batch of an open stream."""
        self.clients.queries_total += 1
        if query.reader is not None:
            query.reader.request_batch()
        else:
            cursor = query.cursor
            assert cursor is not None
            if not query.is_feed and type(cursor) is not ThrottledCursor and self._competes_for_cpu():
                query.cursor = ThrottledCursor(cursor, self.clients.throttle)
            query.resumed_s = self._pool.seconds()
            self._pool.run(next_batch, query, self._done)

    def _interrupt(self, query: Query, message: str) -> None:
        if query.fiber is None and query.reader is not None:
            query.reader.stop()
            self._done(query, None, Interrupted(message))
        else:
            self._pool.interrupt(query, message)

    def send_changes(self, query: Query, body: bytes) -> None:
        """Answers a CONTINUE with a feed's prebuilt response body."""
        if query.pending is None and not query.noreply:
            query.is_running = False
            self._send_body(query.token, body)
        else:
            self._done(query, Response(PARTIAL, [], cursor=query.cursor, body=body), None)

    def evaluate_changes(self, query: Query) -> None:
        """Evaluates a feed's changes in a fiber, and answers a CONTINUE with them."""
        reader = query.reader
        assert isinstance(reader, ChangefeedResponder)
        self._pool.run(reader.next_changes, query, self._changes_evaluated)

    def _changes_evaluated(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        if answer is None and error is None and query.reader is not None:
            query.reader.request_batch()
        else:
            self._done(query, answer, error)

    # -- for `start` ----------------------------------------------------------------------------------------------

    def _adopt(self, token: int, body: bytes, context: QueryContext) -> Query:
        assert self.session is not None
        self.clients.queries_total += 1
        query = self.session.adopt(token, body, context.noreply)
        query.started_s = self._pool.seconds()
        return query

    def _evaluate(self, query: Query) -> Response | DeferredResponse:
        context = self._noreply_context if query.noreply else self._context
        if self._pool.is_short_of_memory:
            self._wait_for_memory(context)
        return self.clients.evaluator.start(query.body, context)

    def _record_latency(self, query: Query, answer: Response | None) -> None:
        """Records the time to the first response in the metrics and, if slow, in the log."""
        elapsed_s = self._pool.seconds() - query.started_s
        self.clients.latencies.observe(elapsed_s)
        if not query.is_feed:
            self._log_if_slow(query.body, elapsed_s, answer)

    def _log_if_slow(self, body: bytes, seconds: float, answer: Response | None = None) -> None:
        if seconds >= self.clients.slow_s:
            self.clients.query_log.slow(self.user, self.address, body, seconds, answer)

    def _answered(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        session = self.session
        assert session is not None
        try:
            self._record_latency(query, answer)
            response = None
            if answer is not None and not self._is_finishing:
                response = session.answered(query, answer)
            if response is None:
                self._done(query, answer, error)
            else:
                self._send(response)
                if session.held:
                    self._resume()
        except Exception:
            self.abort_after_error()
        if self.handoff_target is not None:
            self.clients.timers.callLater(0, self._move)

    def _done(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        session = self.session
        assert session is not None
        try:
            if error is not None:
                if isinstance(error, ReqlOpFailedError | ReqlOpIndeterminateError) and session.is_unawaited(query):
                    self.clients.on_noreply_failed(self, query.body, error.message)
                self._perform(session.failed(query, error))
            else:
                assert answer is not None
                if answer.notes and query.reader is None and hasattr(answer.cursor, "listen"):
                    query.reader = ChangefeedResponder(self, query, cast("ChangefeedCursor", answer.cursor))
                self._perform(session.finished(query, answer))
            if session.held:
                self._resume()
            if self._is_finishing:
                if query.is_feed and query.cursor is not None and query.killed is None:
                    self._cancel(session, query, SHUTTING_DOWN)  # a new feed would keep the connection open
                self._disconnect_if_finished()
        except Exception:
            self.abort_after_error()
