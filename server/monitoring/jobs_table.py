"""The `jobs` system table: running queries, index builds and compactions (clustering/administration/jobs).

A row's ID is [type, UUID]; deleting a row of type "query" kills the query. Only RethinkDB's job types appear, because
monitors fail on unknown ones. Backup jobs have their own tables.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NotRequired, Protocol, TypedDict
from uuid import UUID, uuid5

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import ReqlError, ReqlOpFailedError
from rewinddb.model.pacing import paced
from rewinddb.model.rethinkdb.pretty_query import term_text
from rewinddb.model.tags import Tags
from rewinddb.proxy.clients import RunningQuery
from rewinddb.proxy.served_queries import is_served_id
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import SERVER_ADDRESS
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.query_tags import label_and_tags
from rewinddb.server.monitoring.calling_query import FindCaller
from rewinddb.server.system_tables import Row, RowChange, SystemTable, SystemTables
from rewinddb.server.system_tables.fields import is_uuid
from rewinddb.server.system_tables.server_info import database_identifier
from rewinddb.server.system_tables.table import PerMember

INDEX_JOB_NAMESPACE: Final = UUID("74d855a5-0c40-4930-a451-d1ce508ef2d2")
COMPACTION_JOB_NAMESPACE: Final = UUID("b8766ece-d15c-4f96-bee5-c0edacf10c9c")
QUERY_TEXT_WIDTH: Final = 89
MAX_QUERY_BYTES: Final = 64 << 10  # longer queries are not printed, which would take too long
TERM_NAME: Final = {int(id): id.name for id in Term}.__getitem__


class QueryJobInfo(TypedDict):
    client_address: str
    client_port: int
    query: str
    user: str
    label: NotRequired[str]
    tags: NotRequired[Tags]


class QueryJobRow(TypedDict):
    duration_sec: float
    id: list[str]
    info: QueryJobInfo
    type: str
    servers: list[str]


class QuerySource(Protocol):
    """The required interface of `proxy.clients.Clients` and `proxy.served_queries.ServedQueries`."""

    def running(self, query_id: str = "") -> list[RunningQuery]: ...
    def kill(self, query_id: str) -> bool: ...


@dataclass(eq=False, repr=False)
class JobsTable:
    """The `jobs` table of one server.

    Args:
        queries: The queries of its own clients, and those that it runs for other servers' clients.
        sizes: Returns the storage engine's statistics.
    """

    system: SystemTables
    queries: Sequence[QuerySource]
    sizes: Callable[[], dict[str, int]]
    seconds: MonotonicClock
    caller: FindCaller = lambda: None

    def __post_init__(self) -> None:
        self._started_s = self.seconds()
        self._building_since: dict[int, float] = {}

    def definition(self) -> SystemTable:
        per_member = PerMember(
            is_visible=lambda env, row: may_see(env, row["info"].get("user")),
            is_caller=self._is_caller,
            merge=_merge_servers,
            without_duplicates=_each_query_once,
        )
        return SystemTable("jobs", self._rows, self._row, self._write, is_listed=True, per_member=per_member)

    def index_build_started(self, index_id: int) -> None:
        self._building_since[index_id] = self.seconds()

    def _row(self, env: Env, key: object, identifier_format: str) -> Row | None:
        if not isinstance(key, list) or len(key) != 2 or not is_uuid(key[1]):
            return None
        return next((row for row in self._rows(env, identifier_format, key[1]) if row["id"] == key), None)

    def _rows(self, env: Env, identifier_format: str, query_id: str = "") -> Iterator[Row]:
        """Yields this server's rows. With a `query_id`, it skips the other queries."""
        servers = [self.system.own(env.rows.catalog).identifier(identifier_format)]
        for queries in self.queries:
            for query in queries.running(query_id):
                if may_see(env, query.user):
                    env.maybe_yield()
                    yield dict(_query_row(query, servers))
        if env.permissions is None:
            yield from self._index_builds(env, identifier_format, servers)
            if self.sizes().get("running_compactions"):
                yield {
                    "duration_sec": None,
                    "id": ["disk_compaction", str(uuid5(COMPACTION_JOB_NAMESPACE, self.system.server_info.server_id))],
                    "info": {},
                    "servers": servers,
                    "type": "disk_compaction",
                }

    def _index_builds(self, env: Env, identifier_format: str, servers: list[str]) -> Iterator[Row]:
        now_s = self.seconds()
        catalog = env.rows.catalog.snapshot()
        building = [index_id for index_id in catalog.index_tables if not env.rows.index_ready(index_id)]
        since = {one: self._building_since.get(one, self._started_s) for one in building}
        self._building_since = since.copy()
        for table, index in map(catalog.index, paced(building, env.maybe_yield)):
            yield {
                "duration_sec": now_s - since[index.index_id],
                "id": ["index_construction", str(uuid5(INDEX_JOB_NAMESPACE, table.uuid + index.name))],
                "info": {
                    "db": database_identifier(catalog, table, identifier_format),
                    "index": index.name,
                    "progress": env.rows.index_progress(index.index_id),
                    "table": table.uuid if identifier_format == "uuid" else table.name,
                },
                "servers": servers,
                "type": "index_construction",
            }

    def _is_caller(self, row: Row) -> bool:
        query = self.caller() if row["type"] == "query" else None
        return query is not None and _address(row) == query.address and row["info"]["query"] == query_text(query.body)

    def _write(self, change: RowChange) -> Row | None:
        if change.new is not None:
            raise ReqlOpFailedError("The `rethinkdb.jobs` system table only allows deletions, not inserts or updates.")
        key = change.key
        if key.__class__ is not list or len(key) != 2 or key[0].__class__ is not str or not is_uuid(key[1]):
            return None
        if key[0] != "query":
            raise ReqlOpFailedError(f"Jobs of type `{key[0]}` cannot be interrupted.")
        if change.old is not None:  # None unless the user may see the row
            any(queries.kill(key[1]) for queries in self.queries)
        return None


def may_see(env: Env, user: str | None) -> bool:
    return env.permissions is None or user == env.user


def _address(query: Row) -> tuple[str, int]:
    return query["info"]["client_address"], query["info"]["client_port"]


def _merge_servers(first: Row, second: Row) -> Row:
    """Every member builds an index by itself. As in RethinkDB, that is one job with their mean progress."""
    if first["type"] != "index_construction":
        return first
    servers = first["servers"] + second["servers"]
    progress = (first["info"]["progress"] * len(first["servers"]) + second["info"]["progress"]) / len(servers)
    return {**first, "servers": servers, "info": {**first["info"], "progress": progress}}


def _each_query_once(rows: Collection[Row]) -> Iterator[Row]:
    """Lists a forwarded query under its client's member, if that has answered. Omits the members' own requests."""
    queries = [row for row in rows if row["type"] == "query" and _address(row) != SERVER_ADDRESS]
    listed = {(_address(row), row["info"]["query"]) for row in queries if not is_served_id(row["id"][1])}
    for row in queries:
        if not is_served_id(row["id"][1]) or (_address(row), row["info"]["query"]) not in listed:
            yield row
    yield from (row for row in rows if row["type"] != "query")


def _query_row(query: RunningQuery, servers: list[str]) -> QueryJobRow:
    row: QueryJobRow = {
        "duration_sec": query.duration_s,
        "id": ["query", query.query_id],
        "info": {
            "client_address": query.address[0],
            "client_port": query.address[1],
            "query": query_text(query.body),
            "user": query.user,
        },
        "type": "query",
        "servers": servers,
    }
    label, tags = label_and_tags(query.body)
    if label:
        row["info"]["label"] = label
    if tags:
        row["info"]["tags"] = tags
    return row


def query_text(body: bytes) -> str:
    """Formats a query in JavaScript driver syntax. `body` is the JSON text of [1, term, optargs]."""
    if len(body) > MAX_QUERY_BYTES:
        return f"(a query of {len(body)} bytes)"
    try:
        return term_text(parse_query(body)[1], TERM_NAME, QUERY_TEXT_WIDTH)
    except ReqlError, LookupError, TypeError, RecursionError:
        return body.decode("utf-8", "replace")  # not a valid query; it is about to fail
