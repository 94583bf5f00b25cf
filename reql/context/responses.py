"""Types shared by driver sessions and the evaluator: query context, responses and cursors.

This module holds only data and interfaces and does no I/O, so `reql` and `proxy/session` can use it without
depending on sockets, fibers or each other.
"""

from collections.abc import Callable
from typing import Any, Final, Protocol

from rewinddb.model.errors import ReqlError
from rewinddb.model.log.origin import SERVER_USER
from rewinddb.model.users import Login

ATOM: Final = "atom"
ARRAY: Final = "array"
SEQUENCE: Final = "sequence"
PARTIAL: Final = "partial"

# Notes of a response (`n`), by RethinkDB's numbers. All but the last mark a changefeed.
SEQUENCE_FEED: Final = 1
ATOM_FEED: Final = 2
ORDER_BY_LIMIT_FEED: Final = 3
INCLUDES_STATES: Final = 5

SERVER_ADDRESS: Final = (SERVER_USER, 0)
"""Marks a server's own query, which runs as `admin`. No client has this address, and forwarding preserves it."""


class Interrupted(BaseException):
    """Cancels a query at its next `wait` or `maybe_yield`; `message` is sent to the driver.

    It derives from BaseException so that `except Exception` does not swallow it. Let it propagate, and clean up in
    `finally`.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message


class QueryAborted(Interrupted):
    """Aborts a query with `error`. A plain ReqlError would not do: some terms treat it as a per-row error."""

    def __init__(self, error: ReqlError) -> None:
        super().__init__(error.message)
        self.error = error


class WaitTimeout(Exception):
    """The `timeout_s` of `wait` or `wait_for` expired."""


class Cursor(Protocol):
    """The remainder of a partially returned stream. A changefeed's cursor is an `ChangefeedCursor`."""

    def next_batch(self) -> Response:
        """Returns the next batch: "partial", or "sequence" for the last. Runs in a fiber; a changefeed blocks."""

    def close(self) -> None:
        """Releases the stream's resources. May be called at any time between batches, and more than once."""


class ClientQueue(Protocol):
    """Memory that waits for a client. See `proxy/memory_relief`."""

    def queued_bytes(self) -> int: ...
    def overflow(self) -> None:
        """Frees it. The client learns of that in its next response."""


IsBusy = Callable[[], bool]
WakeCallback = Callable[[], IsBusy | None]
"""Notifies a reader of changes. If the reader yields before sending them, returns a check for whether it is busy."""

NEEDS_FIBER: Final = object()
"""Returned by `ChangefeedCursor.listen` when the changes must be evaluated first."""


class ChangefeedCursor(Cursor, Protocol):
    """A changefeed's cursor, which can wait for changes without a fiber. `next_batch` waits in the caller's fiber."""

    def listen(self, wake: WakeCallback, is_woken: bool = False) -> bytes | object | None:
        """Returns the body of the next response, or registers `wake` if there are no changes.

        Args:
            wake: Called once when changes may be available.
            is_woken: True if this call follows a call of `wake`.

        Returns:
            The body; NEEDS_FIBER if `next_changes` must be called in a fiber; or None if `wake` was registered.
        """

    def unlisten(self) -> None:
        """Cancels the `wake` callback."""

    def next_changes(self) -> Response | None:
        """Returns the next response, or None if there were no changes (call `listen` again). Runs in a fiber."""


class Response:
    """One response to a driver.

    Attributes:
        kind: "atom" (exactly one item), "array" (an atom whose elements are the items), "sequence" (the end of a
            stream) or "partial" (more follows through `cursor`).
        items: JSON texts, joined into the response without being decoded.
        notes: The numbers for `n`; empty for atoms.
        profile: The JSON text for `p`.
        body: The complete response as JSON, if already known. It overrides `items`.
        atom_rows: The number of rows that an atom counts as.
        rows_read: The stored rows that the query has read up to this response.
        index_used: The name of the last index through which it found rows; empty if there is none.
    """

    __slots__ = ("atom_rows", "body", "cursor", "index_used", "items", "kind", "notes", "profile", "rows_read")

    def __init__(
        self,
        kind: str,
        items: list[bytes],
        notes: list[int] | None = None,
        profile: bytes | None = None,
        cursor: Cursor | None = None,
        body: bytes | None = None,
    ) -> None:
        self.kind = kind
        self.items = items
        self.notes = notes or []
        self.profile = profile
        self.cursor = cursor
        self.body = body
        self.rows_read = 0
        self.atom_rows = 1
        self.index_used = ""

    def __repr__(self) -> str:
        return f"Answer({self.kind}, {len(self.items)} items, notes={self.notes}, open={self.cursor is not None})"


def partial_body(items: list[bytes], notes: list[int]) -> bytes:
    """Builds the body of a SUCCESS_PARTIAL response, which can be shared by several frames."""
    return b'{"t":3,"r":[%b],"n":[%b]}' % (b",".join(items), ",".join(map(str, notes)).encode())


DoneCallback = Callable[..., Any]
"""Completion callback, called once on the reactor thread with `(error | None, value=None)`."""


class DeferredResponse:
    """A response that is sent once `begin(done)` has called `done(None)`.

    If `done` receives an error, the query fails with it. Only used if the query's context sets `accepts_deferred`. It
    is not a subclass of Response, so it cannot be sent early by mistake.
    """

    __slots__ = ("answer", "begin")

    def __init__(self, answer: Response, begin: Callable[[DoneCallback], object]) -> None:
        self.answer = answer
        self.begin = begin


class DeferredRead(DeferredResponse):
    """A read that waits without a fiber. `begin` fills in the response; after an error, the query runs in a fiber."""

    __slots__ = ()


class Fibers(Protocol):
    """The scheduler interface available to evaluator code. Every call may raise `Interrupted`."""

    @property
    def current(self) -> object:
        """The running fiber."""

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        """Suspends until the Deferred fires, and returns its result or raises. Raises WaitTimeout after timeout_s."""

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any:
        """Like `wait`, with a callback: `begin(done)` starts an operation that calls `done(error, value)` once."""

    def maybe_yield(self) -> bool | None:
        """Yields to the reactor if the time slice has expired. Returns True if the slice was far overrun.

        Long computations must call this often, about every 50 rows.
        """

    def run_s(self) -> float:
        """Returns the seconds that the fiber has run since it last yielded."""


class QueryContext:
    """The client and execution settings of a query. Global optargs are parsed by the evaluator.

    Attributes:
        user: The authenticated user name.
        address: The client's (host, port).
        connection_id: Unique within this process.
        deadline: Seconds on the scheduler's monotonic clock, or None.
        returns_empty_batches: A feed returns an empty batch after `max_batch_seconds` instead of blocking (V0_3 drivers
            and HTTP).
        noreply: The response is discarded, so a stream is evaluated for its first batch and then dropped.
        accepts_deferred: A write may return a `DeferredResponse`, so that no fiber has to wait for the log.
        login: Checked by a process to which the query is forwarded. None for internal queries.
        needs_fiber: Its queries may not run inline, since they need a place in their connection's order.
        awaited: For a connection's `noreply` queries, the context of its other queries.
    """

    __slots__ = (
        "accepts_deferred",
        "address",
        "awaited",
        "client",
        "connection_id",
        "deadline",
        "fiber_writes",
        "fibers",
        "login",
        "needs_fiber",
        "noreply",
        "queries",
        "returns_empty_batches",
        "user",
    )  # fmt: skip

    def __init__(
        self,
        user: str,
        address: tuple[str, int],
        connection_id: int,
        fibers: Fibers,
        deadline: float | None = None,
        returns_empty_batches: bool = False,
        noreply: bool = False,
        accepts_deferred: bool = False,
        login: Login | None = None,
    ) -> None:
        self.user = user
        self.login = login
        self.address = address
        self.client = (SERVER_USER, "") if address == SERVER_ADDRESS else (user, address[0])  # the writer in the log
        self.queries: Any = None  # the evaluator's state for this client's writes
        self.fiber_writes = 0  # the writes that have begun, except those that ended in a `DeferredResponse`
        self.connection_id = connection_id
        self.fibers = fibers
        self.deadline = deadline
        self.returns_empty_batches = returns_empty_batches
        self.noreply = self.needs_fiber = noreply
        self.awaited: QueryContext | None = None
        self.accepts_deferred = accepts_deferred

    def without_reply(self) -> QueryContext:
        """Returns a copy for noreply queries."""
        context = QueryContext(
            self.user,
            self.address,
            self.connection_id,
            self.fibers,
            self.deadline,
            self.returns_empty_batches,
            noreply=True,
            accepts_deferred=self.accepts_deferred,
            login=self.login,
        )
        context.awaited = self
        return context


class Evaluator(Protocol):
    """The query engine interface; implemented by `reql`."""

    def start(self, body: bytes, context: QueryContext) -> Response | DeferredResponse:
        """Runs `body`, the JSON text of [1, term, optargs], inside a fiber; raises ReqlError."""

    def try_inline(self, body: bytes, context: QueryContext) -> bytes | DeferredResponse | None:
        """Runs a query without a fiber if possible. Never raises.

        Returns the result as JSON, or a `DeferredResponse` for a query that only waits for the log. None means that
        nothing was executed; call `start`.
        """
