"""The `stats` system table: rows for the cluster, each server, each table and each replica (stats/request.cc).

Rows and fields are RethinkDB's, so that its tools can chart them. Additional rows are accessible only by key.
Engine-wide sizes (cache and disk bytes) are divided among the tables by their estimated sizes (`storage.table_sizes`).

Each server has its own statistics, keyed by subject (SERVER, REACTOR, HISTORY or a table's UUID), and requests the
others'.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, TypedDict

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Number
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.values import datum as d
from rewinddb.proxy.clients import Clients
from rewinddb.reql.context.env import Env
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.loop_lag import LoopLag
from rewinddb.server.monitoring.member_rpc import CallMembers, no_members
from rewinddb.server.monitoring.rate_history import INTERVAL_S, RATES, sum_histories
from rewinddb.server.monitoring.rates import TableRates, TrafficTotals
from rewinddb.server.system_tables import Row, SystemTable, SystemTables
from rewinddb.server.system_tables.fields import is_uuid
from rewinddb.server.system_tables.server_info import ClusterServer, database_identifier

STATS: Final = "stats"
TIMEOUT_MESSAGE: Final = "Timed out. Unable to retrieve stats."  # shown for a server that does not reply
EVERYTHING: Final = "everything"
SERVER: Final = "server"
REACTOR: Final = "reactor"
HISTORY: Final = "history"

StatsByServer = Mapping[str, Mapping[str, Row]]
"""Statistics by server ID and subject."""


class DocumentRates(TypedDict):
    read_docs_per_sec: Number
    written_docs_per_sec: Number


class ClusterEngine(DocumentRates):
    client_connections: Number
    clients_active: Number
    queries_per_sec: Number


class ClusterStatsRow(TypedDict):
    id: list[str]
    query_engine: ClusterEngine


class TableStatsRow(TypedDict):
    db: str
    id: list[str]
    query_engine: DocumentRates
    table: str


class RateHistoryRow(TypedDict):
    """The averages per interval, oldest first."""

    id: list[str]
    interval_s: int
    queries_per_sec: list[Number]
    read_docs_per_sec: list[Number]
    written_docs_per_sec: list[Number]


@dataclass(eq=False, repr=False)
class StatsTable:
    """The `stats` table of one server.

    Args:
        sizes: Returns the storage engine's sizes by name (`RocksEngine.sizes`).
        shares: Returns each table's fraction of those bytes, by table ID.
    """

    system: SystemTables
    data: Replica
    _: KW_ONLY
    traffic: TrafficTotals
    connections: Clients
    sizes: Callable[[], dict[str, int]]
    shares: Callable[[], Mapping[int, float]]
    stalls: LoopLag
    call_members: CallMembers = no_members

    def definition(self) -> SystemTable:
        return SystemTable(STATS, self._rows, self._row, is_listed=True)

    # -- local statistics

    def metrics(self, about: str, maybe_yield: MaybeYield = never_yield) -> dict[str, Row]:
        """This server's statistics for one subject, or for EVERYTHING."""
        found = {}
        if about in (SERVER, EVERYTHING):
            found[SERVER] = self._server()
        if about == REACTOR:
            found[REACTOR] = self._reactor()
        if about == HISTORY:
            found[HISTORY] = self.traffic.history.averages()
        catalog = self.data.catalog
        tables = [*catalog.tables.values()] if about == EVERYTHING else [catalog.tables_by_uuid.get(about)]
        storage = None
        for table in paced(tables, maybe_yield):
            if table is not None:
                storage = storage or _StorageSizes(self.sizes(), self.shares())
                found[table.uuid] = self._table(table, storage)
        return found

    def _server(self) -> Row:
        tables = self.traffic.all()
        return {
            "client_connections": self.connections.connection_count,
            "clients_active": self.connections.active,
            "queries_per_sec": d.number(self.traffic.queries_per_s),
            "queries_total": self.connections.query_count,
            **_docs_per_sec(tables),
            **_docs_total(tables),
        }

    def _reactor(self) -> Row:
        stalls = self.stalls
        return {
            "longest_stall_ms": d.number(round(stalls.longest_ms(), 1)),
            "stalls_over_50_ms": stalls.long_stall_count,
        }

    def _table(self, table: Table, storage: _StorageSizes) -> Row:
        rates = self.traffic.rates(table.table_id)
        return {
            "query_engine": {**_docs_per_sec([rates]), **_docs_total([rates])},
            "storage_engine": storage.of(table.table_id, rates),
        }

    # -- rows

    def _collect(self, env: Env, about: str, servers: Iterable[ClusterServer]) -> StatsByServer:
        """Collects the statistics of those `servers` that reply."""
        ids = {server.server_id for server in servers}
        own = self.system.server_info.server_id
        results = dict(self.call_members(env, STATS, about, ids - {own}))
        return {**results, own: self.metrics(about, env.maybe_yield)} if own in ids else results

    def _rows(self, env: Env, identifier_format: str) -> Iterator[Row]:
        catalog = env.rows.catalog.snapshot()
        servers = [server for server in self.system.all_servers(catalog) if server.is_reachable]
        results = self._collect(env, EVERYTHING, servers)
        yield _cluster_row(results)
        for server in servers:
            yield _server_row(results, server, identifier_format)
        for table in paced(catalog.tables.values(), env.maybe_yield):
            if table.table_id not in env.rows.catalog.tables:  # dropped meanwhile, so servers may have omitted it
                continue
            yield _table_row(results, catalog, table, identifier_format)
            for server in servers:
                yield _table_on_server_row(results, catalog, table, server, identifier_format)

    def _row(self, env: Env, key: Any, identifier_format: str) -> Row | None:
        if key.__class__ is not list or not key:
            return None
        kind, *ids = key
        if any(not is_uuid(part) for part in ids):
            return None
        catalog = env.rows.catalog
        servers = {server.server_id: server for server in self.system.all_servers(catalog) if server.is_reachable}
        if kind == "cluster" and not ids:
            return _cluster_row(self._collect(env, SERVER, servers.values()))
        if kind == HISTORY and not ids:
            return _history_row(self._collect(env, HISTORY, servers.values()))
        if kind == SERVER and len(ids) == 1 and ids[0] in servers:
            server = servers[ids[0]]
            return _server_row(self._collect(env, SERVER, [server]), server, identifier_format)
        if kind == REACTOR and len(ids) == 1 and ids[0] in servers:
            server = servers[ids[0]]
            return _reactor_row(self._collect(env, REACTOR, [server]), server, identifier_format)
        table = catalog.tables_by_uuid.get(ids[0]) if ids else None
        if table is None:
            return None
        if kind == "table" and len(ids) == 1:
            return _table_row(self._collect(env, table.uuid, servers.values()), catalog, table, identifier_format)
        if kind == "table_server" and len(ids) == 2 and ids[1] in servers:
            server = servers[ids[1]]
            return _table_on_server_row(
                self._collect(env, table.uuid, [server]), catalog, table, server, identifier_format
            )
        return None


def _cluster_row(results: StatsByServer) -> Row:
    engines = [metrics[SERVER] for metrics in results.values() if SERVER in metrics]
    engine = ClusterEngine(
        client_connections=_sum(engines, "client_connections"),
        clients_active=_sum(engines, "clients_active"),
        queries_per_sec=_sum(engines, "queries_per_sec"),
        **_summed_rates(engines),
    )
    return dict(ClusterStatsRow(id=["cluster"], query_engine=engine))


def _history_row(results: StatsByServer) -> Row:
    histories = [metrics[HISTORY] for metrics in results.values() if HISTORY in metrics]
    sums = {name: list(map(d.number, sum_histories(history[name] for history in histories))) for name in RATES}
    row = RateHistoryRow(
        id=[HISTORY],
        interval_s=INTERVAL_S,
        queries_per_sec=sums["queries_per_sec"],
        read_docs_per_sec=sums["read_docs_per_sec"],
        written_docs_per_sec=sums["written_docs_per_sec"],
    )
    return dict(row)


def _server_row(results: StatsByServer, server: ClusterServer, identifier_format: str) -> Row:
    row = {"id": [SERVER, server.server_id], "server": server.identifier(identifier_format)}
    engine = results.get(server.server_id, {}).get(SERVER)
    return {**row, "error": TIMEOUT_MESSAGE} if engine is None else {**row, "query_engine": engine}


def _reactor_row(results: StatsByServer, server: ClusterServer, identifier_format: str) -> Row:
    row = {"id": [REACTOR, server.server_id], "server": server.identifier(identifier_format)}
    return {**row, **results.get(server.server_id, {}).get(REACTOR, {"error": TIMEOUT_MESSAGE})}


def _table_row(results: StatsByServer, catalog: Catalog, table: Table, identifier_format: str) -> Row:
    engines = [metrics[table.uuid]["query_engine"] for metrics in results.values() if table.uuid in metrics]
    row: TableStatsRow = {
        "db": database_identifier(catalog, table, identifier_format),
        "id": ["table", table.uuid],
        "query_engine": _summed_rates(engines),
        "table": table.uuid if identifier_format == "uuid" else table.name,
    }
    return dict(row)


def _table_on_server_row(
    results: StatsByServer, catalog: Catalog, table: Table, server: ClusterServer, identifier_format: str
) -> Row:
    return {
        "db": database_identifier(catalog, table, identifier_format),
        "id": ["table_server", table.uuid, server.server_id],
        "server": server.identifier(identifier_format),
        "table": table.uuid if identifier_format == "uuid" else table.name,
        **results.get(server.server_id, {}).get(table.uuid, {"error": TIMEOUT_MESSAGE}),
    }


def _sum(engines: list[Row], name: str) -> Number:
    return d.number(sum(engine[name] for engine in engines))


def _summed_rates(engines: list[Row]) -> DocumentRates:
    return {
        "read_docs_per_sec": _sum(engines, "read_docs_per_sec"),
        "written_docs_per_sec": _sum(engines, "written_docs_per_sec"),
    }


def _docs_per_sec(tables: list[TableRates]) -> Row:
    return {
        "read_docs_per_sec": d.number(sum(table.read_per_s for table in tables)),
        "written_docs_per_sec": d.number(sum(table.written_per_s for table in tables)),
    }


def _docs_total(tables: list[TableRates]) -> Row:
    return {
        "read_docs_total": sum(table.read for table in tables),
        "written_docs_total": sum(table.written for table in tables),
    }


class _StorageSizes:
    """The storage engine's sizes, of which each table shows a share."""

    def __init__(self, sizes: dict[str, int], shares: Mapping[int, float]) -> None:
        self._shares = shares
        self._cache = sizes.get("cache_bytes", 0)  # includes the memtables
        self._live = sizes.get("live_bytes", 0)
        self._garbage = max(0, sizes.get("file_bytes", 0) - self._live)
        self._metadata = sizes.get("table_reader_bytes", 0)

    def of(self, table_id: int, rates: TableRates) -> Row:
        """`storage_engine` of a table."""
        share = self._shares.get(table_id, 0.0)
        return {
            "cache": {"in_use_bytes": int(self._cache * share)},
            "disk": {
                "read_bytes_per_sec": int(rates.disk_read_per_s),
                "read_bytes_total": int(rates.disk_read),
                "space_usage": {
                    "data_bytes": int(self._live * share),
                    "garbage_bytes": int(self._garbage * share),
                    "metadata_bytes": int(self._metadata * share),
                    "preallocated_bytes": 0,
                },
                "written_bytes_per_sec": int(rates.disk_written_per_s),
                "written_bytes_total": int(rates.disk_written),
            },
        }
