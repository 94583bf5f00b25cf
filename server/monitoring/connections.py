"""The `connections` system table, which lists the client connections. Deleting a row closes one.

It is a RewindDB extension, so `table_list` omits it. As in `jobs`, `admin` sees all rows and other users their own.
"""

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.proxy.user_connections import OpenConnection
from rewinddb.reql.context.env import Env
from rewinddb.server.monitoring.calling_query import FindCaller
from rewinddb.server.monitoring.jobs_table import may_see
from rewinddb.server.system_tables import Row, RowChange, SystemTable, SystemTables
from rewinddb.server.system_tables.table import PerMember

CONNECTIONS: Final = "connections"


class ConnectionSource(Protocol):
    """The required interface of `proxy.user_connections.UserConnections` and of readers."""

    def connections(self, connection_id: str = "") -> list[OpenConnection]: ...
    def close(self, connection_id: str) -> bool: ...


def connections_table(
    system: SystemTables,
    processes: Sequence[ConnectionSource],
    wall_s: WallClock,
    seconds: MonotonicClock,
    caller: FindCaller = lambda: None,
) -> SystemTable:
    """Builds the table for this server's `processes`.

    `wall_s` is the wall clock, and `seconds` the clock of `OpenConnection.since_s`.
    """
    offset_s = wall_s() - seconds()  # measured once, so that `time_connected` is stable

    def rows(env: Env, identifier_format: str, key: str = "") -> Iterator[Row]:
        server = system.own(env.rows.catalog).identifier(identifier_format)
        for process in processes:
            for connection in process.connections(key):
                if may_see(env, connection.user):
                    yield {
                        "id": connection.connection_id,
                        "user": connection.user,
                        "client_address": connection.address[0],
                        "client_port": connection.address[1],
                        "server": server,
                        "time_connected": make_time(connection.since_s + offset_s),
                        "queries_total": connection.queries,
                        "queries_open": connection.running,
                    }

    def row(env: Env, key: object, identifier_format: str) -> Row | None:
        return next(rows(env, identifier_format, key), None) if key and isinstance(key, str) else None

    def is_caller(row: Row) -> bool:
        query = caller()
        return query is not None and query.address == (row["client_address"], row["client_port"])

    def write(change: RowChange) -> Row | None:
        if change.new is not None:
            raise ReqlOpFailedError(f"The `rethinkdb.{CONNECTIONS}` system table only allows deletions.")
        if change.old is not None:  # None unless the user may see the row
            any(process.close(change.key) for process in processes)
        return None

    per_member = PerMember(is_visible=lambda env, row: may_see(env, row["user"]), is_caller=is_caller)
    return SystemTable(CONNECTIONS, rows, row, write, per_member=per_member)
