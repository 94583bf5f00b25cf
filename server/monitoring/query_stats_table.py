"""The `query_stats` system table: the statistics of each shape of query, summed over all servers and their readers.

`admin` sees all rows, and resets one by deleting it. Other users see their own. A reachable server that does not reply
is an error, since the sums would be too low.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.context.query_stats import QueryStats, ShapeStats
from rewinddb.reql.planner.table_indexes import index_on_fields
from rewinddb.server.monitoring.member_rpc import CallMembers
from rewinddb.server.system_tables import Row, RowChange, SystemTable, SystemTables

QUERY_STATS: Final = "query_stats"
RESET_QUERY_STATS: Final = "reset_query_stats"  # a subject of requests between members
_ALL: Final = ""


class IndexAdvice(msgspec.Struct, frozen=True):
    """An index that would spare a query its table scan.

    Attributes:
        field: The names that lead to the field in a row.
        index: A name that the table does not use yet.
        query: Creates the index, in the Python driver's syntax.
        more_fields: The further fields of a compound index, each like `field`.
    """

    db: str
    table: str
    field: tuple[str, ...]
    index: str
    query: str
    more_fields: tuple[tuple[str, ...], ...] | msgspec.UnsetType = msgspec.UNSET


class QueryStatsRow(msgspec.Struct, frozen=True):
    id: str
    user: str
    db: str
    query: str
    calls: int
    errors: int
    total_sec: float
    mean_sec: float
    max_sec: float
    rows_read: int
    rows_returned: int
    index: str | None
    advice: IndexAdvice | None
    servers: list[str]


class QueryStatsTable:
    """`collect` makes this server's readers report their latest queries, and must run in a fiber."""

    def __init__(
        self, system: SystemTables, stats: QueryStats, collect: Callable[[], object], call_members: CallMembers
    ) -> None:
        self._system = system
        self._stats = stats
        self._collect = collect
        self._call_members = call_members

    def definition(self) -> SystemTable:
        return SystemTable(QUERY_STATS, self._rows, row=self._row, write=self._write, is_open=True)

    def own(self, row_id: str) -> list[ShapeStats]:
        """This server's totals for one row, or for all."""
        return self._stats.snapshot() if row_id == _ALL else self._stats.find(row_id)

    def _rows(self, env: Env, identifier_format: str, row_id: str = _ALL) -> Iterator[Row]:
        self._collect()
        others = self._others(env, QUERY_STATS, row_id, identifier_format)
        replies = {server: msgspec.convert(reply, list[ShapeStats]) for server, reply in others}
        replies[self._system.own(env.rows.catalog).identifier(identifier_format)] = self.own(row_id)
        merged: dict[str, tuple[ShapeStats, list[str]]] = {}
        for server, stats in sorted(replies.items()):
            for totals in stats:
                if env.user in (ADMIN, totals.user):
                    first, servers = merged.setdefault(totals.id, (totals, []))
                    if first is not totals:
                        first.add(totals)
                    servers.append(server)
            env.maybe_yield()
        for id, (totals, servers) in merged.items():
            yield to_datum(_to_row(id, totals, servers, env.rows.catalog))

    def _row(self, env: Env, key: Any, identifier_format: str) -> Row | None:
        return next(self._rows(env, identifier_format, key), None) if isinstance(key, str) and key else None

    def _write(self, change: RowChange) -> Row | None:
        if change.env.permissions is not None:
            raise change.env.permissions.refusal(ADMIN)
        if change.new is not None:
            raise ReqlOpFailedError(f"The `rethinkdb.{QUERY_STATS}` system table only allows deletions.")
        if change.old is not None:
            self._stats.reset(change.key)
            self._others(change.env, RESET_QUERY_STATS, change.key, "name")
        return None

    def _others(self, env: Env, subject: str, row_id: str, identifier_format: str) -> list[tuple[str, Any]]:
        """Sends a request to the other reachable servers, and returns their identifiers and replies."""
        me = self._system.server_info.server_id
        all_servers = self._system.all_servers(env.rows.catalog)
        servers = {one.server_id: one for one in all_servers if one.is_reachable and one.server_id != me}
        replies = self._call_members(env, subject, row_id, servers.keys())
        if silent := servers.keys() - replies.keys():
            name = servers[min(silent)].identifier("name")
            raise ReqlOpFailedError(f"Server `{name}` did not reply to a request for its `{QUERY_STATS}`. Try again.")
        return [(servers[server_id].identifier(identifier_format), reply) for server_id, reply in replies.items()]


def _to_row(id: str, totals: ShapeStats, servers: list[str], catalog: Catalog) -> QueryStatsRow:
    return QueryStatsRow(
        id=id,
        user=totals.user,
        db=totals.db,
        query=totals.query,
        calls=totals.calls,
        errors=totals.errors,
        total_sec=totals.total_s,
        mean_sec=totals.total_s / max(totals.calls, 1),
        max_sec=totals.max_s,
        rows_read=totals.rows_read,
        rows_returned=totals.rows_returned,
        index=totals.index or None,
        advice=None if totals.advice is None else _advice(totals.advice, catalog),
        servers=servers,
    )


def _advice(found: IndexSuggestion, catalog: Catalog) -> IndexAdvice | None:
    """Returns None once the index exists, or the table is gone."""
    table = found.find_table(catalog)
    if table is None or index_on_fields(table, *found.paths) is not None:
        return None
    index = found.unused_name(table)
    return IndexAdvice(found.db, found.table, found.path, index, found.creation_text(index), found.more_paths)
