"""The `processes` system table, which lists each server's main process and its readers (server/readers).

It is a RewindDB extension, so `table_list` omits it. Each server reports its own rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from rewinddb.reql.env import Env
from rewinddb.server.monitoring.member_rpc import CallMembers, no_members
from rewinddb.server.system_tables import Row, SystemTable, SystemTables
from rewinddb.server.system_tables.table import refuse_writes

PROCESSES: Final = "processes"


def processes_table(system: SystemTables, own: Callable[[], list[Row]], ask: CallMembers = no_members) -> SystemTable:
    """`own` returns the rows of this server."""

    def rows(env: Env, form: str) -> Iterator[Row]:
        me = system.site.server_id
        servers = {server.server_id: server for server in system.all_servers(env.data.catalog) if server.is_reachable}
        told = {**ask(env, PROCESSES, "", servers.keys() - {me}), me: own()}
        for server_id, processes in told.items():
            for process in processes:
                name = servers[server_id].identifier(form)
                yield {"id": [server_id, process["pid"]], "server": name, **process}

    return SystemTable(PROCESSES, rows, write=refuse_writes(PROCESSES, "system table"))
