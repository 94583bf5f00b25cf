"""Lists the tables at a recovery target, by querying a running server with the run option `at`.

A replicated table that was out of sync at that time is flagged, so that it can be reported before anything is written.
"""

from __future__ import annotations

from dataclasses import dataclass

from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.dump.formats.archive_format import TableInfo, encode_info, parse_info
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.table_diff import RowSource
from rewinddb.model.selection import Selection, TableName
from rewinddb.model.table_definition import GapPeriod, dumped_fields


@dataclass(frozen=True, slots=True)
class TableAtTarget:
    """A table at the recovery target. `gap` is set if it was out of sync with its replication source."""

    name: TableName
    uuid: str
    info: TableInfo
    rows: int
    side: RowSource
    gap: GapReport | None = None

    @property
    def primary_key(self) -> str:
        return self.info.primary_key or "id"


def tables_at(server: ConnectionParams, moment: str, selection: Selection) -> list[TableAtTarget]:
    """Returns the selected tables at a recovery target. Raises ToolFailed."""
    session = DriverSession(server, {"at": moment})
    databases = [name for name in session.run("", r.db_list()) if name != "rethinkdb"]
    present = [
        TableName(database, name) for database in databases for name in session.run("", r.db(database).table_list())
    ]
    tables = []
    for name in selection.choose(present, databases):
        table = r.db(name.database).table(name.table)
        info = session.run(f"table info: {name}", table.info())
        indexes = session.run(f"indexes of {name}", table.index_status(), binary_format="raw")
        hook = session.run(f"write hook of {name}", table.get_write_hook(), binary_format="raw")
        described = parse_info(encode_info(info, indexes, hook, dumped_fields(info)), name)
        gap: GapPeriod | None = info.get("not_in_step")
        tables.append(
            TableAtTarget(
                name,
                info["id"],
                described,
                session.run(f"count {name}", table.count()),
                RemoteTable(session, name, info["primary_key"]),
                None if gap is None else {"table": str(name), **gap},
            )
        )
    return tables
