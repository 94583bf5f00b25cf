"""Protocol state machine of an authenticated connection: tokens, cursors and noreply queries. No I/O.

It takes bytes and query results, and returns actions that `session_runner` executes in order:

    bytes, Pieces        send
    Start                start a query; it completes inline, or `adopt` registers it as a Query
    Query                fetch the next batch of an open stream: `cursor.next_batch`
    Interrupt            interrupt a running query (its run still ends in `finished` or `failed`)
    Close                close a cursor
    Dropped              report a noreply query that was refused
    Disconnect           flush and close the connection

The runner calls `finished` or `failed` exactly once for each run of a Query.

Invariant: a frame is parsed only when it can be acted on. Up to `max_running` queries are in flight and are answered as
they finish. At that limit, or while the session is blocked or held, frames are queued and the runner stops reading.
Changefeeds do not count toward the limit, since they wait indefinitely. A large noreply query counts several times,
since nothing else slows its client down.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol

from msgspec import Struct

from rewinddb.model.errors import (
    Cause,
    ReqlClientError,
    ReqlError,
    ReqlOpIndeterminateError,
    transient_failure,
)
from rewinddb.proxy.frames import (
    CHUNK_ITEMS,
    HEADER_BYTES,
    MAX_QUERY_BYTES,
    ChunkedFrame,
    FrameReader,
    answer_frame,
    chunked_answer_frame,
    end_frame,
    error_frame,
    frame,
    is_noreply,
    query_type,
    server_info_frame,
    too_large_frame,
    unpack_header,
    wait_complete_frame,
)
from rewinddb.reql.context.responses import Cursor, Interrupted, QueryContext, Response
from rewinddb.reql.syntax.query_parser import CONTINUE, NOREPLY_WAIT, START, STOP

MAX_RUNNING: Final = 1024
NOREPLY_BYTES_PER_SLOT: Final = 64 << 10
CLOSING: Final = "The server is closing this connection, and has not run the query.  Send it on a new connection."
KILLED: Final = "Query terminated by the `rethinkdb.jobs` table."
_START_END: Final = HEADER_BYTES + 3
_CONTINUE: Final = b"[2]"
_NOREPLY_CONTINUE: Final = b'[2,null,{"noreply":true}]'
CONTINUE_BYTES: Final = HEADER_BYTES + len(_CONTINUE)
SHUTTING_DOWN: Final = "Server is shutting down."


class FeedResponder(Protocol):
    """Answers the CONTINUEs of an open changefeed (`session_runner.FeedResponder`)."""

    def request_batch(self) -> None: ...
    def stop(self) -> None: ...


class Query:
    """A query from its START to its last response.

    Attributes with defaults are class attributes, since most queries never set them.
    """

    is_running = True  # being run now; otherwise an open stream that waits for CONTINUE
    is_feed = False
    has_slot = True
    extra_slots = 0  # for the size of a noreply query
    stopping = False
    cursor: Cursor | None = None
    reader: FeedResponder | None = None  # for an open changefeed; set by the runner
    killed: str | None = None  # the error message for the driver
    pending: list[tuple[int, bool]] | None = None  # (CONTINUE | STOP, noreply) received while it ran
    fiber: Any = None  # set by the fiber pool
    resumed_s = 0.0  # set by the runner: when an open stream was last resumed

    def __init__(self, token: int, body: bytes, noreply: bool, serial: int) -> None:
        """`serial` is the query's sequence number on this connection."""
        self.token = token
        self.body = body
        self.noreply = noreply
        self.serial = serial
        self.started_s = 0.0  # set by the runner


class Start(NamedTuple):
    """A START that may run now and is not registered yet."""

    token: int
    body: bytes
    noreply: bool


class Interrupt(Struct, frozen=True):
    query: Query
    message: str


class Close(Struct, frozen=True):
    cursor: Cursor


class Disconnect(Struct, frozen=True):
    reason: str


class Dropped(Struct, frozen=True):
    body: bytes


Action = bytes | ChunkedFrame | Start | Query | Interrupt | Close | Dropped | Disconnect


def no_upstream_streams(token: int, body: bytes) -> bool:
    """The default `relay_upstream`: no streams are open upstream."""
    return False


class Session:
    """The state of one driver connection.

    Args:
        context: The context that its queries run with.
        relay_upstream: Called with the (token, body) of a CONTINUE or STOP for a stream that is not open here. Returns
            True if it handled the frame.
    """

    def __init__(
        self,
        context: QueryContext,
        server_info: bytes,
        max_running: int = MAX_RUNNING,
        max_query_bytes: int = MAX_QUERY_BYTES,
        relay_upstream: Callable[[int, bytes], bool] = no_upstream_streams,
    ) -> None:
        self.context = context
        self.queries: dict[int, Query] = {}  # by token: running ones and open streams
        self.held: deque[tuple[int, bytes]] = deque()  # queued frames
        self.is_blocked = False  # see set_blocked
        self.is_held = False  # see set_held
        self.is_closed = False
        self._is_refusing = False  # see refuse_queries
        self._has_dropped_noreply = False  # then no NOREPLY_WAIT may succeed, and the close reports the failure
        self._server_info = server_info
        self._max_running = max_running
        self._max_query_bytes = max_query_bytes
        self._relay_upstream = relay_upstream
        self._reader = FrameReader(max_query_bytes)
        self._running = 0  # slots taken
        self._can_start = True  # see _update_can_start
        self.serial = 0  # of the last query that was adopted
        self._noreply: dict[int, Query] = {}  # unfinished noreply queries by serial, oldest first
        self._waits: deque[tuple[int, int]] = deque()  # NOREPLY_WAITs: (token, serial before which all must be done)
        self._feed: Query | None = None  # cache: the feed of the last CONTINUE, and (below) that frame
        self._feed_continue = b""

    @property
    def is_idle(self) -> bool:
        """Whether there are no queries, open streams, queued frames or partial frames."""
        return self._can_start and not self.queries and not self._waits

    @property
    def has_work(self) -> bool:
        """Whether a query is running, or is queued and will run."""
        return bool(self.held and not self.is_held) or any(query.is_running for query in self.queries.values())

    def is_unawaited(self, query: Query) -> bool:
        """Whether a running query was started with `noreply`."""
        return query.serial in self._noreply

    @property
    def is_draining(self) -> bool:
        """Whether an oversized query is being discarded. The caller should apply a timeout."""
        return self._reader.is_draining

    @property
    def received_bytes(self) -> int:
        """The received size of the partial query."""
        return self._reader.received_bytes

    @property
    def received_token(self) -> int:
        """The token of the partial query."""
        return self._reader.token

    def receive_start(self, data: bytes) -> tuple[int, bytes] | None:
        """Fast path for the common input, exactly one START that may run now. Bypasses the frame reader.

        Returns (token, body), or None if nothing was consumed; then call `receive`.
        """
        if not self._can_start or data[HEADER_BYTES:_START_END] != b"[1,":
            return None
        token, size = unpack_header(data)
        if size != len(data) - HEADER_BYTES or size >= self._max_query_bytes or token in self.queries:
            return None
        body = data[HEADER_BYTES:]
        if body.rfind(b'"noreply"') >= 0:  # three times as fast as `find`
            return None
        return token, body

    def receive_continue(self, data: bytes) -> Query | None:
        """Fast path for exactly one CONTINUE of a changefeed. Marks the feed as running and returns it.

        Returns None if nothing was consumed; then call `receive`.
        """
        if not self._can_start:
            return None
        if data != self._feed_continue:
            token, size = unpack_header(data)
            query = self.queries.get(token)
            if data[HEADER_BYTES:] != _CONTINUE or size != len(_CONTINUE) or query is None or query.reader is None:
                return None
            self._feed, self._feed_continue = query, data
        query = self._feed
        if query is None or query.is_running or query.cursor is None or query.killed is not None:
            return None
        query.is_running = True
        query.noreply = False
        return query

    def adopt(self, token: int, body: bytes, noreply: bool = False) -> Query:
        """Registers a query that did not complete inline as running."""
        self.serial = serial = self.serial + 1
        self.queries[token] = query = Query(token, body, noreply, serial)
        self._running += 1
        if noreply:
            self._noreply[serial] = query
            if len(body) >= NOREPLY_BYTES_PER_SLOT:
                query.extra_slots = min(len(body) // NOREPLY_BYTES_PER_SLOT, self._max_running // 2)
                self._running += query.extra_slots
        if self._running >= self._max_running:
            self._can_start = False
        return query

    def set_blocked(self, is_blocked: bool) -> None:
        """Applies back-pressure: no frames are processed while the peer is not reading its responses."""
        self.is_blocked = is_blocked
        self._update_can_start()

    def set_held(self, is_held: bool) -> None:
        """Pauses or resumes frame processing, for a server-wide hold on queries."""
        self.is_held = is_held
        self._update_can_start()

    def take_held(self) -> bytes:
        """Removes and returns the queued frames and any partial frame, for another handler."""
        frames = [frame(token, body) for token, body in self.held]
        self.held.clear()
        frames.append(self._reader.take_partial_frame())
        self._update_can_start()
        return b"".join(frames)

    def _update_can_start(self) -> None:
        """Recomputes whether the next START may take the fast path."""
        is_free = not self.is_blocked and not self.is_held and self._running < self._max_running
        self._can_start = is_free and not self.held and self._reader.at_frame_boundary and not self._is_refusing

    def receive(self, data: bytes) -> list[Action] | None:
        """Queues input and returns the result of `process_next`. Call that again until it returns None."""
        self.hold(data)
        return self.process_next()

    def hold(self, data: bytes) -> None:
        """Queues input for `process_next`."""
        self.held.extend(self._reader.feed(data))
        self._can_start = False

    def hold_start(self, token: int, body: bytes) -> None:
        """Queues a result of `receive_start` for `process_next`."""
        self.held.append((token, body))
        self._can_start = False

    def process_next(self) -> list[Action] | None:
        """Returns the actions (possibly []) for the next frame, or None if no frame can be processed now."""
        actions: list[Action] | None = None
        if self.is_blocked or self.is_held or self._running >= self._max_running:
            pass
        elif self.held:
            token, body = self.held.popleft()
            actions = self._handle_frame(token, body)
        elif self._reader.refused is not None:
            token, size = self._reader.refused
            self.is_closed = True
            self.stop_accepting()
            actions = [too_large_frame(token, size, self._max_query_bytes), Disconnect("query too large")]
        self._update_can_start()
        return actions

    def answered(self, query: Query, answer: Response) -> bytes | None:
        """Fast path of `finished` for the only response of a query without pending requests. Returns its frame.

        Returns None if nothing was done; then call `finished`.
        """
        if answer.cursor is not None or len(answer.items) > CHUNK_ITEMS:
            return None
        if query.pending is not None or query.stopping or query.killed is not None or self._noreply or self.is_closed:
            return None
        query.is_running = query.has_slot = False
        self._running -= 1
        del self.queries[query.token]
        if not self._can_start:
            self._update_can_start()
        return answer_frame(query.token, answer)

    def finished(self, query: Query, answer: Response) -> list[Action]:
        """A run of `query` ended with `answer`."""
        if answer.cursor is not None:
            query.cursor = answer.cursor
        query.is_feed = query.is_feed or bool(answer.notes)
        started_noreply = query.serial in self._noreply
        self._end_run(query)
        actions: list[Action] = []
        if not query.noreply and not self.is_closed:
            actions.append(chunked_answer_frame(query.token, answer) or answer_frame(query.token, answer))
        is_over = started_noreply or query.stopping or query.killed is not None or self.is_closed
        if answer.cursor is None or is_over:
            self._end(query, actions)
        elif query.pending:  # CONTINUEs: a STOP would have set `stopping`
            if self.is_blocked:
                self._requeue_continues(query, [noreply for _, noreply in query.pending])
                query.pending = None
            else:
                _, noreply = query.pending.pop(0)
                actions.append(self._run_again(query, noreply))
        return actions

    def failed(self, query: Query, error: ReqlError | Interrupted) -> list[Action]:
        """A run of `query` ended with an error, or was interrupted by an Interrupt action or by the runner."""
        self._end_run(query)
        actions: list[Action] = []
        if not query.noreply and not self.is_closed:
            if isinstance(error, ReqlError):
                actions.append(error_frame(query.token, error, query.body))
            elif query.stopping and query.killed is None:
                actions.append(end_frame(query.token))
            else:
                actions.append(error_frame(query.token, interruption_error(error.message), query.body))
        self._end(query, actions)
        return actions

    def postpone(self, query: Query) -> None:
        """Requeues a feed's CONTINUE because the peer is not reading. The changes stay in the feed's queue."""
        query.is_running = False
        noreply_flags = [query.noreply, *(noreply for _, noreply in query.pending or ())]
        query.pending = None
        self._requeue_continues(query, noreply_flags)

    def _requeue_continues(self, query: Query, noreply_flags: list[bool]) -> None:
        """Returns CONTINUEs to the front of the frame queue."""
        bodies = [_NOREPLY_CONTINUE if noreply else _CONTINUE for noreply in noreply_flags]
        self.held.extendleft((query.token, body) for body in reversed(bodies))
        self._update_can_start()

    def kill(self, query: Query, message: str = KILLED) -> list[Action]:
        """Cancels a query. The driver receives `message` in its pending or next response."""
        query.killed = message
        if query.is_running:
            return [Interrupt(query, message)]
        actions: list[Action] = []
        self._close_cursor(query, actions)
        return actions

    def refuse_queries(self) -> None:
        """Answers all later STARTs with an error, so that the connection becomes idle."""
        self._is_refusing = True
        self._update_can_start()

    def stop_accepting(self) -> None:
        """Stops processing frames. Running queries are still answered, but may be cancelled, so NOREPLY_WAIT is not."""
        self._waits.clear()
        self._max_running = 0
        self.held.clear()
        self._update_can_start()

    def closed(self) -> list[Action]:
        """Handles a closed connection: cancels all queries and streams, and sends nothing more."""
        self.is_closed = True
        self.stop_accepting()
        actions: list[Action] = []
        for query in list(self.queries.values()):
            if query.is_running:
                actions.append(Interrupt(query, "Client closed the connection."))
            else:
                self._close_cursor(query, actions)
                del self.queries[query.token]
        return actions

    # -- frames ---------------------------------------------------------------------------------------------------

    def _handle_frame(self, token: int, body: bytes) -> list[Action]:
        if body.startswith(b"[1,"):
            kind = START
        else:
            try:
                kind = query_type(body)
            except ReqlError as error:
                return [error_frame(token, error)]
        if kind == START:
            return self._start(token, body)
        if kind in (CONTINUE, STOP) and token not in self.queries and self._relay_upstream(token, body):
            return []
        noreply = is_noreply(body)
        if kind == CONTINUE:
            actions = self._continue(token, noreply)
        elif kind == STOP:
            actions = self._stop(token, noreply)
        elif kind == NOREPLY_WAIT:
            actions = self._noreply_wait(token)
        else:
            actions = [server_info_frame(token, self._server_info)]
        if noreply and actions and isinstance(actions[-1], bytes):
            actions.pop()
        return actions

    def _start(self, token: int, body: bytes) -> list[Action]:
        noreply = is_noreply(body)
        if token in self.queries:
            return [] if noreply else [_duplicate_token_error(token)]
        if self._is_refusing:
            self._has_dropped_noreply |= noreply
            return [Dropped(body) if noreply else error_frame(token, transient_failure(CLOSING, ()))]
        return [Start(token, body, noreply)]

    def _continue(self, token: int, noreply: bool) -> list[Action]:
        query = self.queries.get(token)
        if query is None:
            return [_unknown_token_error(token)]
        if query.is_running:
            query.pending = query.pending or []
            query.pending.append((CONTINUE, noreply))
            return []
        if query.killed is not None:
            if query.noreply and query.killed == SHUTTING_DOWN:
                return []  # this feed ends with its connection
            del self.queries[token]
            return [error_frame(token, interruption_error(query.killed), query.body)]
        return [self._run_again(query, noreply)]

    def _run_again(self, query: Query, noreply: bool) -> Query:
        query.is_running = True
        query.noreply = noreply
        query.has_slot = not query.is_feed
        if query.has_slot:
            self._running += 1
        return query

    def _stop(self, token: int, noreply: bool) -> list[Action]:
        query = self.queries.get(token)
        if query is None:
            return [_unknown_token_error(token)]
        query.stopping = True
        if query.is_running:
            query.pending = query.pending or []
            query.pending.append((STOP, noreply))
            return [Interrupt(query, "")]
        actions: list[Action] = []
        self._close_cursor(query, actions)
        del self.queries[token]
        actions.append(end_frame(token))
        return actions

    def _noreply_wait(self, token: int) -> list[Action]:
        if token in self.queries:
            return [_duplicate_token_error(token)]
        if self._has_dropped_noreply:
            return []
        if not self._noreply:
            return [wait_complete_frame(token)]
        self._running += 1
        self._waits.append((token, self.serial))
        return []

    # -- outcomes -------------------------------------------------------------------------------------------------

    def _end_run(self, query: Query) -> None:
        query.is_running = False
        if query.has_slot:
            self._running -= 1
            query.has_slot = False
            self._update_can_start()

    def _end(self, query: Query, actions: list[Action]) -> None:
        """Releases a finished query's token and answers its pending requests."""
        self.queries.pop(query.token, None)
        self._close_cursor(query, actions)
        for kind, noreply in query.pending or ():
            if not noreply and not self.is_closed:
                actions.append(end_frame(query.token) if kind == STOP else _duplicate_token_error(query.token))
        query.pending = None
        if self._noreply.pop(query.serial, None) is not None:
            self._running -= query.extra_slots
            self._end_waits(actions)

    def _end_waits(self, actions: list[Action]) -> None:
        oldest = next(iter(self._noreply), self.serial + 1)
        while self._waits and self._waits[0][1] < oldest:
            token, _ = self._waits.popleft()
            self._running -= 1
            actions.append(wait_complete_frame(token))
        self._update_can_start()

    def _close_cursor(self, query: Query, actions: list[Action]) -> None:
        query.reader = None  # it refers back to the query
        if query is self._feed:
            self._feed, self._feed_continue = None, b""
        if query.cursor is not None:
            actions.append(Close(query.cursor))
            query.cursor = None


def interruption_error(message: str) -> ReqlError:
    """The error of a query that was ended from outside. Only after a shutdown is it meant to run again."""
    return ReqlOpIndeterminateError(message).caused_by(Cause.TRANSIENT if message == SHUTTING_DOWN else Cause.SERVER)


def _duplicate_token_error(token: int) -> bytes:
    return error_frame(token, ReqlClientError(f"ERROR: duplicate token {token}"))


def _unknown_token_error(token: int) -> bytes:
    return error_frame(token, ReqlClientError(f"Token {token} not in stream cache."))
