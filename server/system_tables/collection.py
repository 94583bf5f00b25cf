"""The collection of a server's system tables, in which terms look them up by name.

Adding a table takes one `SystemTable` and no other change.
"""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.proxy.auth import Credential
from rewinddb.reql.context.env import Env
from rewinddb.reql.tables.row_writer import stored_text
from rewinddb.reql.terms.layouts import TaggedServer
from rewinddb.server.system_tables.db_config import db_config_table
from rewinddb.server.system_tables.gathering import ClusterTables, GatheredSource
from rewinddb.server.system_tables.permissions import permissions_table
from rewinddb.server.system_tables.schema_violations import schema_violations_table
from rewinddb.server.system_tables.server_info import (
    ClusterServer,
    ListServers,
    ServerInfo,
    ServerRegistry,
    single_server,
)
from rewinddb.server.system_tables.servers import cluster_config_table, server_config_table, server_status_table
from rewinddb.server.system_tables.table import RowChange, SystemTable, SystemTableSource, refuse_writes
from rewinddb.server.system_tables.table_config import TableConfigTable, table_config_row
from rewinddb.server.system_tables.table_status import has_leader, table_status_row, table_status_table
from rewinddb.server.system_tables.users import MakeCredential, credentials_table, derive_inline, users_table
from rewinddb.server.system_tables.writing import Audit, WritableSystemTableSource

MAX_SCRATCH_ROWS: Final = 10_000


class SystemTables:
    """The tables of the `rethinkdb` database. The catalog tables are built in; others are registered with `add`."""

    def __init__(
        self,
        server_info: ServerInfo,
        make_credential: MakeCredential = derive_inline,
        list_servers: ListServers = single_server,
    ) -> None:
        self._registry = registry = ServerRegistry(server_info, list_servers)
        self._tables: dict[str, SystemTable] = {}
        self._names: dict[str, str] = {}  # by UUID
        self._placeholders: dict[str, Callable[[Env], None]] = {}  # by name: what to call before a query uses one
        self._make_credential = make_credential
        self.guarded_address = ""  # one that other machines can reach, so that `admin` must keep a password
        self.on_password: Callable[[Credential, str], None] | None = None  # called before a new password is committed
        self.cluster: ClusterTables | None = None  # a server sets both once it has its cluster
        self.audit: Audit = lambda env, done: env.writer.admin.note(env.query, done)
        self.add(
            cluster_config_table(),
            credentials_table(),
            db_config_table(),
            permissions_table(self._names.get),
            schema_violations_table(),
            scratch_table(),
            server_config_table(registry),
            server_status_table(registry),
            TableConfigTable(registry).definition(),
            table_status_table(registry),
            users_table(self._credential_of, lambda: self.guarded_address),
        )

    def _credential_of(self, env: Env, password: str, iterations: int | None) -> Credential:
        credential = self._make_credential(env, password, iterations)
        if self.on_password is not None:
            self.on_password(credential, password)
        return credential

    @property
    def server_info(self) -> ServerInfo:
        """This server's `ServerInfo`, which is replaced once its ports are known."""
        return self._registry.server_info

    @server_info.setter
    def server_info(self, server_info: ServerInfo) -> None:
        self._registry.server_info = server_info

    def add(self, *tables: SystemTable) -> None:
        for table in tables:
            if self._placeholders.pop(table.name, None) is None:
                assert table.name not in self._tables, f"the system table {table.name} is there twice"
            else:
                functions = {"rows": table.rows, "row": table.row, "write": table.write}
                assert replace(self._tables[table.name], **functions) == table, f"{table.name} was declared otherwise"
            self._tables[table.name] = table
            self._names[table.uuid] = table.name

    def add_placeholder(
        self, table: SystemTable, before_use: Callable[[Env], None], *, before_write: Callable[[Env], None]
    ) -> None:
        """Adds an empty table, which `add` later replaces by one with the same properties.

        `before_use` may wait for that, and `before_write` must. A changefeed on the placeholder then shows the rows of
        its replacement.
        """
        name = table.name

        def rows(env: Env, identifier_format: str) -> Iterable[Row]:
            return () if name in self._placeholders else self._tables[name].rows(env, identifier_format)

        def write(change: RowChange) -> Row | None:
            before_write(change.env)
            return (self._tables[name].write or refuse_writes(name))(change)

        self.add(replace(table, rows=rows, write=write))
        self._placeholders[name] = before_use

    def names(self) -> list[str]:
        """The tables that `table_list` shows."""
        return sorted(table.name for table in self._tables.values() if table.is_listed)

    def all_names(self) -> list[str]:
        """All table names, including unlisted ones."""
        return sorted(self._tables)

    def definitions(self) -> list[SystemTable]:
        return list(self._tables.values())

    def is_local(self, name: str) -> bool:
        return name in self._tables and not self._tables[name].changes_catalog

    def has(self, name: str) -> bool:
        """Whether there is such a table, listed or not."""
        return name in self._tables

    def source(self, env: Env, name: str, identifier_format: str) -> SystemTableSource | None:
        if "at" in env.options:
            raise ReqlOpFailedError("The tables of database `rethinkdb` have no history: run this query without `at`.")
        if before_use := self._placeholders.get(name):
            before_use(env)
        table = self._tables.get(name)
        if table is None:
            return None
        cluster = self.cluster_of(env)
        if cluster is not None and table.per_member is not None:
            return GatheredSource(table, identifier_format, self.audit, table.per_member, cluster)
        source = WritableSystemTableSource(table, identifier_format, self.audit)
        if cluster is not None and table.is_leader_only:
            source.is_available = lambda: any(one.is_leader and cluster.is_own(one) for one in cluster.servers())
        return source

    def cluster_of(self, env: Env) -> ClusterTables | None:
        """The tables of all members, or None if the query concerns only this one."""
        return None if env.read_mode == "outdated" else self.cluster

    def table_config_row(self, env: Env, table: Table) -> Row:
        """The row of `table_config` for a stored table, identified by names."""
        return table_config_row(self._registry, env.rows.catalog, table)

    def planned_config_row(self, env: Env, table: Table, shards: int) -> Row:
        """The row of `table_config` that a stored table would have with `shards` shards."""
        row = self.table_config_row(env, table)
        return row | {"shards": row["shards"][:1] * shards}  # all shards have the same replicas

    def table_status_row(self, env: Env, table: Table) -> Row:
        """The row of `table_status` for a stored table, identified by names."""
        return table_status_row(self._registry, env, table)

    def servers(self, catalog: Catalog) -> list[TaggedServer]:
        """The servers available for replicas."""
        return [server.tagged for server in self._registry.reachable(catalog)]

    def all_servers(self, catalog: Catalog) -> list[ClusterServer]:
        """All servers of the cluster, by ID, reachable or not."""
        return self._registry.servers(catalog)

    def is_complete(self, catalog: Catalog) -> bool:
        """Whether all replicas of all tables are reachable."""
        return all(server.is_reachable for server in self._registry.servers(catalog))

    def has_leader(self, catalog: Catalog) -> bool:
        """Whether tables accept writes and up-to-date reads."""
        return has_leader(self._registry.servers(catalog))

    def own(self, catalog: Catalog) -> ClusterServer:
        """This server, with its current configuration."""
        return self._registry.own(catalog)


def scratch_table() -> SystemTable:
    """`_debug_scratch`, an in-memory table that accepts any row, for testing system tables."""
    stored: dict[bytes, Row] = {}

    def rows(env: Env, identifier_format: str) -> Iterable[Row]:
        return stored.values()

    def write(change: RowChange) -> Row | None:
        key = primary_key_bytes(change.key)
        if change.new is None:
            stored.pop(key, None)
            return None
        if key not in stored and len(stored) >= MAX_SCRATCH_ROWS:
            raise ReqlResourceLimitError(f"There are {MAX_SCRATCH_ROWS} rows already.")
        stored_text(change.new)
        stored[key] = change.new
        return change.new

    return SystemTable("_debug_scratch", rows, write=write, admin_only=True)
