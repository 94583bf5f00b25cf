"""The `connections` system table, which lists this server's client connections. Deleting a row closes one.

It is a RewindDB extension, so `table_list` omits it. As in `jobs`, `admin` sees all rows and other users their own.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.pseudo_time import make_time
from rewinddb.proxy.user_connections import OpenConnection
from rewinddb.reql.context.env import Env
from rewinddb.server.system_tables import Row, RowChange, SystemTable, SystemTables

CONNECTIONS: Final = "connections"


class ConnectionSource(Protocol):
    """The required interface of `proxy.user_connections.UserConnections` and of readers."""

    def connections(self) -> list[OpenConnection]: ...
    def close(self, connection_id: str) -> bool: ...


def connections_table(
    system: SystemTables,
    processes: Sequence[ConnectionSource],
    wall_s: WallClock,
    seconds: MonotonicClock,
) -> SystemTable:
    """Builds the table for this server's `processes`.

    `wall_s` is the wall clock, and `seconds` the clock of `OpenConnection.since_s`.
    """
    offset_s = wall_s() - seconds()  # measured once, so that `time_connected` is stable

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        server = system.own(env.data.catalog).identifier(identifier_format)
        for process in processes:
            for connection in process.connections():
                if env.permissions is None or connection.user == env.user:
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

    def write(change: RowChange) -> Row | None:
        if change.new is not None:
            raise ReqlOpFailedError(f"The `rethinkdb.{CONNECTIONS}` system table only allows deletions.")
        if change.old is not None:  # None unless the user may see the row
            any(process.close(change.key) for process in processes)
        return None

    return SystemTable(CONNECTIONS, rows, write=write)
