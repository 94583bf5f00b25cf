"""The environment of a running query, and its interfaces to data, time, randomness, permissions and limits.

Terms use nothing else. `app/assembly` provides the implementations; tests use fakes.
"""

from collections.abc import Callable, Container, Hashable, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, cast

from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.clocks import MonotonicSeconds, WallSeconds
from rewinddb.model.errors import Path, ReqlError
from rewinddb.model.log.origin import QueryId
from rewinddb.model.pacing import MaybeYield
from rewinddb.reql.context.data import CatalogChange, Claim, Data, Freshness, QueryRows
from rewinddb.reql.context.disk import Disk
from rewinddb.reql.context.failures import after_writes
from rewinddb.reql.context.no_fibers import NoFiber
from rewinddb.reql.context.permissions import ADMIN, PermissionsCache
from rewinddb.reql.context.profile import TimedRows, TimedWriter, untimed
from rewinddb.reql.context.read_state import NEVER_YIELDS, ReadState
from rewinddb.reql.context.responses import DoneCallback, Fibers, QueryAborted, Response
from rewinddb.reql.context.trace import Trace
from rewinddb.reql.context.traffic import TableCounters

if TYPE_CHECKING:
    from rewinddb.reql.context.http_interface import HttpRequest, HttpResponse
    from rewinddb.reql.context.query_stats import Call, QueryStats


class Resource(Protocol):
    """Something that a query holds, such as a subscription or a snapshot. It may be closed more than once."""

    def close(self) -> None: ...


class TableSource(Protocol):
    """One table as terms see it: a stored table or a system table. Keys are data, rows JSON texts."""

    uuid: str
    primary_key: str

    def get(self, env: Env, key: Any) -> bytes | None: ...
    def get_many(self, env: Env, keys: Sequence[Any]) -> list[bytes | None]: ...
    def count(self, env: Env) -> int: ...

    def doc_counts(self, env: Env) -> list[int]:
        """Returns the estimated row count of each shard."""

    def stream(self, env: Env, table: Any, part: Any) -> Any:
        """The rows of a TableSlice as a Stream."""

    def get_all(self, env: Env, table: Any, keys: list[Any], index_name: str | None) -> Any:
        """Returns the rows that match any of the keys, as a Stream."""


class SystemTables(Protocol):
    """The tables of database `rethinkdb`."""

    def names(self) -> list[str]: ...

    def is_local(self, name: str) -> bool:
        """Whether a table's rows belong to single servers, so that writes to it bypass the log."""

    def table_config_row(self, env: Env, table: CatalogTable) -> dict[str, Any]:
        """The row of `table_config` for a stored table, identified by names."""

    def planned_config_row(self, env: Env, table: CatalogTable, shards: int) -> dict[str, Any]:
        """The row of `table_config` that a stored table would have with this number of shards."""

    def table_status_row(self, env: Env, table: CatalogTable) -> dict[str, Any]:
        """The row of `table_status` for a stored table, identified by names."""

    def servers(self, catalog: Catalog) -> Sequence[Any]:
        """The servers that tables can be put on (layouts.TaggedServer)."""

    def is_complete(self, catalog: Catalog) -> bool:
        """Whether all replicas of all tables are available."""

    def has_leader(self, catalog: Catalog) -> bool:
        """Whether writes and up-to-date reads are possible."""

    def source(self, env: Env, name: str, identifier_format: str) -> TableSource | None: ...


class PolledFeeds(Protocol):
    """What a writer needs of the server's changefeeds. `feeds/hub.hub_of` returns all of it."""

    def poll(self) -> None: ...
    def written(self, table: str | None = None) -> None: ...


class HttpFetcher(Protocol):
    def fetch(self, env: Env, request: HttpRequest) -> HttpResponse:
        """Raises HttpFailure."""


class ScriptSession(Protocol):
    """The JavaScript state of one query. The results are messages of `server/external/javascript_worker`."""

    def evaluate(self, env: Env, source: str, timeout_ms: int, array_limit: int, /) -> list[Any]: ...
    def call(
        self, env: Env, source: str, calls: list[list[Any]], timeout_ms: int, array_limit: int, /
    ) -> list[list[Any]]: ...


class ScriptEngines(Protocol):
    def session(self) -> ScriptSession: ...


class Threads(Protocol):
    def run[T](self, env: Env, work: Callable[[], T]) -> T:
        """Runs a long call that releases the GIL off the reactor thread."""


class PastData(NamedTuple):
    """The data at a recovery target, and the target's time, or else that of the last log entry before it."""

    data: Data
    time_s: float


class World(Protocol):
    """The services and settings shared by all queries of a server."""

    data: Data

    def data_at(self, env: Env, view: str) -> Data:
        """Returns the data of a view (a row of `rethinkdb.views`)."""

    def past_data(self, env: Env, at: Any) -> PastData:
        """Returns the data at a past point in time, given as a time value or a string."""

    system: SystemTables
    permissions: PermissionsCache
    disk: Disk
    server_name: str
    cluster_id: str  # identifies the log's history; changes with every restore
    server_uuid: str
    array_limit: int  # default for queries
    durability: str  # default for tables and writes
    runs_write_hooks: bool
    query_stats: QueryStats
    plans_filters: bool  # whether filters, sorts and joins may use an index that they do not name

    @property
    def feeds(self) -> PolledFeeds | None:
        """None without a server, as in a branch's `prepare`."""

    @property
    def http(self) -> HttpFetcher | None: ...
    @property
    def javascript(self) -> ScriptEngines | None: ...
    @property
    def threads(self) -> Threads | None:
        """None runs long calls inline."""

    def traffic(self, table_id: int) -> TableCounters:
        """Returns a table's read and write counters."""

    def now_s(self) -> WallSeconds: ...
    def noted_time_s(self, env: Env) -> float:
        """Returns a time after all writes before the call, and before all writes after it. May suspend the query."""

    def seconds(self) -> MonotonicSeconds:
        """Reads a monotonic clock for durations, at a tenth of the cost of `now_s`."""

    def cpu_seconds(self) -> float:
        """Returns the CPU time of this thread."""

    def random(self) -> Any:
        """A source of random numbers, like random.Random."""

    def new_uuid(self) -> str: ...

    def pause(self, env: Env, seconds: float) -> None:
        """Suspends the query while others run."""


class Env:
    """The state of one query execution. `slots` holds all variable values, at positions assigned by the compiler."""

    __slots__ = (
        "_now",
        "array_limit",
        "batch_error",
        "call",
        "checks_text_size",
        "claim",
        "feeds",
        "fibers",
        "freshness",
        "has_copies",
        "holds_write",
        "index_used",
        "is_atomic",
        "is_live",
        "javascript",
        "last_writes",
        "may_be_slow_per_row",
        "may_defer_response",
        "options",
        "params",
        "parts",
        "permissions",
        "profile",
        "promise",
        "query",
        "read_mode",
        "read_prepared",
        "resolved",
        "resources",
        "rows",
        "rows_read",
        "shared_parts",
        "slots",
        "state",
        "stored",
        "user",
        "value_sets",
        "world",
        "writer",
    )  # fmt: skip

    def __init__(self, world: World, fibers: Fibers, user: str, slot_count: int) -> None:
        self.world = world
        data = world.data
        self.rows: QueryRows = data
        self.freshness: Freshness = data
        self.writer = data.writer
        self.fibers = fibers
        self.user = user
        self.permissions = None if user == ADMIN else world.permissions.of(user)
        self.slots: list[Any] = [None] * slot_count
        self.params: Sequence[Any] = ()
        self.parts: Any = None  # see `parallel_scan.ScanStrategy`
        self.array_limit = world.array_limit
        self.read_mode = "single"
        self.read_prepared = False
        self.state: ReadState | None = None  # of the stored rows, once it has read any
        self.resolved: dict[Hashable, Any] = {}  # the tables and indexes that its names stood for when first used
        self.resources: list[Resource] | None = None  # see `own`
        self.rows_read = 0  # from stored tables, so far
        self.index_used = ""  # the name of the last index through which it found rows
        self.call: Call | None = None  # records it in the statistics
        self.value_sets: dict[int, tuple[list[Any], frozenset[Any] | None]] | None = None  # see `value_sets`
        self.options: dict[str, Any] = {}
        self.batch_error: ReqlError | None = None  # from invalid batch options; raised when rows are read
        self.profile: Trace | None = None  # of a query that is profiled
        self._now: float | None = None
        self.feeds: list[Any] = []  # the changefeeds that this query opened
        self.is_atomic = self.is_live = False  # it reads an attempt of an atomic query, or a run of a live query
        self.checks_text_size = False  # see model/values/json_size
        self.stored: Any = None  # `partial.PartialRows` of the current chunk, if its rows are fully decoded
        self.has_copies = False  # an array was repeated, so static size bounds do not hold
        self.shared_parts: Any = None  # of its changefeeds; see `feeds/sharing`
        self.javascript: ScriptSession | None = None  # once a script has run
        self.may_be_slow_per_row = False  # for a single row
        self.query: Any = None  # for a write, its origin as recorded in the log (`model/log/origin.WritingQuery`)
        self.may_defer_response = False  # waiting for the last commit may be left to the sender of the response
        self.promise: Callable[[DoneCallback], object] | None = None  # what the sender then has to wait for
        self.last_writes: Container[Path] = ()  # of a query with an idempotency key; see `compilation/last_writes`
        self.claim: Claim | None = None  # of a write with such a key that runs inline
        self.holds_write = False  # one of those is running, so its last batch becomes a `HeldWrite`

    @property
    def records_reads(self) -> bool:
        """Whether each read has a cost later on: it can cause a conflict, or make the query run again."""
        return self.is_atomic or self.is_live

    def divide(self, parts: Any) -> None:
        """Sets how the query's scans are parallelized (`parallel_scan.ScanStrategy`)."""
        self.parts = parts
        self._now = parts.now_s

    def own[R: Resource](self, resource: R) -> R:
        """Makes the query the owner of a resource that outlives the term which acquires it."""
        if self.resources is None:
            self.resources = []
        self.resources.append(resource)
        return resource

    def respond(self, build: Callable[..., Response], *arguments: Any) -> Response:
        """Builds a response. On every exit but a response with a cursor, the query ends and releases what it owns."""
        response = None
        try:
            response = build(*arguments) if self.query is None else self._build_committed(build, arguments)
            response.rows_read, response.index_used = self.rows_read, self.index_used
            return response
        except BaseException as error:
            if self.call is not None:
                self.call.note_failure(self.rows_read, self.index_used)
            if isinstance(error, ReqlError):
                error.format_message(self.pace)  # the sender of the response cannot yield
            raise
        finally:
            if (self.state is not None or self.resources is not None) and (response is None or response.cursor is None):
                self.release()

    def _build_committed(self, build: Callable[..., Response], arguments: Sequence[Any]) -> Response:
        """Builds the response of a query that may write. Neither a result nor an error precedes its soft writes."""
        try:
            try:
                response = build(*arguments)
            except ReqlError:
                self._wait_for_soft_writes()
                raise
            self._wait_for_soft_writes()
        except (Exception, QueryAborted) as failure:
            query = self.query
            if not (query.entry or query.has_acted or self.promise):
                raise
            raise after_writes(
                failure.error if isinstance(failure, QueryAborted) else failure,
                str(QueryId(query.entry, query.position)) if query.entry else None,
                are_committed=self.promise is None and (query.uncommitted is None or query.uncommitted.are_applied),
            ) from None
        return response

    def _wait_for_soft_writes(self) -> None:
        if self.query.uncommitted is not None:
            self.fibers.wait_for(self.query.uncommitted.when_applied)

    def release(self) -> None:
        """Closes what the query owns. A cursor calls it when it is closed."""
        self.end_state()
        resources, self.resources = self.resources, None
        if resources is not None:
            self.feeds = []  # they refer back to this object
            with ExitStack() as stack:  # closes all of them, even if one fails
                for resource in resources:
                    stack.callback(resource.close)

    def now_s(self) -> float:
        """Returns the query's timestamp in Unix seconds; constant within the query."""
        if self._now is None:
            self._now = self.world.now_s()
        return self._now

    def move_to(self, past: PastData) -> None:
        """Makes the query read a past state, whose time is also that of `r.now()`."""
        data, self._now = past
        self.use(data)

    def use(self, data: Data) -> None:
        """Replaces the server's data, before the query's first read."""
        self.rows = self.freshness = data
        self.writer = data.writer

    def begin_profile(self, trace: Trace) -> None:
        self.profile = trace
        self.rows, self.writer = TimedRows(self.rows, trace), TimedWriter(self.writer, self.rows, trace)

    def end_profile(self, trace: Trace) -> None:
        """Stops timing, since the trace is sent with the first batch."""
        trace.is_sent = True
        self.rows, self.writer = untimed(self.rows), cast(TimedWriter, self.writer).untimed

    def note_time(self) -> None:
        """Gives the query a timestamp that is exact as a recovery target."""
        self._now = self.world.noted_time_s(self)

    def maybe_yield(self) -> None:
        self.fibers.maybe_yield()

    @property
    def pace(self) -> MaybeYield:
        """The yield point for work within one value, such as printing it. See `model/pacing`.

        Unlike `maybe_yield`, it is no step of an index function. Which rows an index has must not depend on how a
        release divides that work.
        """
        fibers = self.fibers
        return fibers.pace if isinstance(fibers, NoFiber) else fibers.maybe_yield

    def change_catalog(self, change: CatalogChange) -> Any:
        """See `Writer.change_catalog`. The query's later terms see what its names stand for after the change."""
        try:
            return self.writer.change_catalog(change, self.query)
        finally:
            self.resolved.clear()

    @property
    def state_catalog(self) -> Catalog:
        """The catalog of the query's state. It can read only what both this and the live one have."""
        state = self.state
        if state is None or state is NEVER_YIELDS or state.rows is None:
            return self.rows.catalog
        return cast(Catalog, state.rows.catalog)

    def prepare_read(self) -> None:
        """Waits until this server may answer in the query's read mode."""
        if not self.read_prepared:
            self.freshness.prepare_read(self.read_mode)
            self.read_prepared = True

    def prepare_rows(self) -> ReadState:
        """Must precede each read of stored rows. Returns their state, which the first one fixes."""
        if not self.read_prepared:
            self.prepare_read()
        if self.state is None:
            self.state = ReadState(self)
        return self.state

    def prepare_get(self, table_id: int, key: bytes) -> None:
        """Like `prepare_rows` for one row, which need not wait until soft writes to other rows are applied.

        The query's state is then the future one after those writes, which has the same version of this row.
        """
        if not self.read_prepared:
            self.read_prepared = self.freshness.prepare_get(self.read_mode, table_id, key)
        if self.state is None:
            self.state = ReadState(self) if self.read_prepared else ReadState(self, self.freshness.newest_soft[0])

    def begin_state(self, log_index: int) -> None:
        """Makes it read a state that another query has prepared. Raises LookupError unless that is held."""
        self.state, self.read_prepared = ReadState(self, log_index), True
        self.read_from(self.state.visible)

    def end_state(self) -> None:
        """Lets the query's next read begin a new state."""
        state, self.state = self.state, None
        if state is not None:
            state.close()
            if state.visible is not state.live:
                self.read_from(state.live)

    def read_from(self, rows: QueryRows) -> None:
        self.rows = rows if self.profile is None or self.profile.is_sent else TimedRows(rows, self.profile)


NO_ENV: Final = cast(Env, None)
"""For converting values that are already datums, which needs no query state."""
