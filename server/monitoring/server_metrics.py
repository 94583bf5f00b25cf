"""Prometheus metrics of the log, the storage engine and the tables, computed on each scrape of the web port."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.metrics import ClientsCollector
from rewinddb.proxy.pages import HttpContent
from rewinddb.reql.permissions import ADMIN, SYSTEM_DB, SYSTEM_DB_UUID, UserGrants
from rewinddb.server.system_tables import ServerInfo
from rewinddb.server.system_tables.table import system_table_uuid
from rewinddb.storage.machine import Machine


class ServerMetrics:
    """Reads the metrics of one server. `site` returns its current `ServerInfo`."""

    def __init__(
        self, site: Callable[[], ServerInfo], node: Node, store: LogStore, machine: Machine, clients: Clients
    ) -> None:
        self._site = site
        self._node = node
        self._store = store
        self._machine = machine
        self._clients = clients

    def pages(self, *more: Collector) -> HttpContent:
        """The pages for the web port. `more` adds collectors from other packages."""
        registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        for collector in more:
            registry.register(collector)
        registry.register(ClientsCollector(self._clients))
        registry.register(ServerCollector(self))
        return HttpContent(self._site().name, registry, self.may_read)

    def may_read(self, user: str, database: str, table: str) -> bool:
        """Whether a user may read a table, by its names."""
        if user == ADMIN:
            return True
        catalog = self._machine.catalog
        rights = UserGrants(catalog.documents("users").get(user, {}).get("permissions", {}))
        if database == SYSTEM_DB:
            return rights.has("read", SYSTEM_DB_UUID, system_table_uuid(table))
        home = catalog.databases.get(database)
        found = None if home is None else home.tables.get(table)
        return found is not None and rights.has("read", found.database, found.uuid)

    def figures(self) -> dict[str, tuple[str, float]]:
        """The log and storage metrics, as name -> (help text, value)."""
        figures: dict[str, tuple[str, float]] = {
            "log_last_index": ("The last entry of the log.", self._node.last_index),
            "log_synced_index": ("The last entry that is on disk.", self._store.synced_index),
            "log_applied_index": ("The last entry that is applied.", self._node.applied_index),
            "log_first_index": ("The first entry that is kept.", self._store.first_index()),
            "log_queued_bytes": ("Bytes that wait to be written to the log.", self._store.queued_bytes),
            "log_segments": ("Files of the log.", len(self._store.segments)),
            "is_leader": ("Whether this server leads.", int(self._node.is_leader)),
            "indexes_in_construction": ("Secondary indexes not ready.", len(self._machine.indexes_waiting)),
        }
        for name, value in self._machine.engine.sizes().items():
            figures[f"storage_{name}"] = (f"RocksDB: {name.replace('_', ' ')}.", value)
        return figures

    def tables(self) -> Iterator[tuple[str, str, int]]:
        """(database, table, rows)."""
        catalog = self._machine.catalog
        for database in catalog.databases.values():
            for table in database.tables.values():
                yield database.name, table.name, self._machine.store.count(table.table_id)


class ServerCollector(Collector):
    """Collects the metrics of the log, the storage engine and the tables."""

    def __init__(self, stats: ServerMetrics) -> None:
        self._stats = stats

    def collect(self) -> Iterable[Metric]:
        for name, (text, value) in self._stats.figures().items():
            yield GaugeMetricFamily(f"rewinddb_{name}", text, value=value)
        rows = GaugeMetricFamily("rewinddb_table_rows", "Rows of a table.", labels=["db", "table"])
        for database, table, count in self._stats.tables():
            rows.add_metric([database, table], count)
        yield rows
