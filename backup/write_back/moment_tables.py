"""Lists the tables at a recovery target, by querying a running server with the run option `at`.

A replicated table that was out of sync at that time is flagged, so that it can be reported before anything is written.
"""

from __future__ import annotations

from dataclasses import dataclass

from rewinddb.backup.archives.layout import TableInfo, info_bytes, parse_info
from rewinddb.backup.driver_link import Session, Target, r
from rewinddb.backup.selection import Selection, TableName
from rewinddb.backup.vaults.copy_gaps import Told
from rewinddb.backup.write_back.changes import Past
from rewinddb.backup.write_back.driver_side import DriverSide


@dataclass(frozen=True, slots=True)
class PastTable:
    """A table at the recovery target. `gap` is set if it was out of sync with its replication source."""

    name: TableName
    info: TableInfo
    rows: int
    side: Past
    gap: Told | None = None

    @property
    def primary_key(self) -> str:
        return self.info.primary_key or "id"


def tables_at(server: Target, moment: str, selection: Selection) -> list[PastTable]:
    """Returns the selected tables at a recovery target. Raises ToolFailed."""
    session = Session(server, {"at": moment})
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
        described = parse_info(info_bytes(info, indexes, hook, {}), name)
        gap = info.get("not_in_step")
        tables.append(
            PastTable(
                name,
                described,
                session.run(f"count {name}", table.count()),
                DriverSide(session, name, info["primary_key"]),
                None if gap is None else {"table": str(name), **gap},
            )
        )
    return tables
