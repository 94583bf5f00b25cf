"""Lists the tables at a recovery target, by querying a running server with the run option `at`.

The server also judges each replicated table, so that an unproved state is refused before anything is written.
"""

from contextlib import closing
from dataclasses import dataclass

import msgspec

from rewinddb.backup.vaults.planning.proved_states import Verdict
from rewinddb.backup.vaults.planning.recovery_target import parse_time_ms
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.dump.formats.archive_format import TableInfo, encode_info, parse_info
from rewinddb.migration import REPLICA_STATES_TABLE
from rewinddb.migration.replication.documents import Placement
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.table_diff import RowSource
from rewinddb.migration.source_jobs.worker.messages import ReplicaState
from rewinddb.model.selection import SYSTEM_DATABASE, Selection, TableName
from rewinddb.model.table_definition import GapPeriod, dumped_fields
from rewinddb.model.text.formatting import format_time


@dataclass(frozen=True, slots=True)
class TableAtTarget:
    """A table at the recovery target. `verdict` and `placement` are set if it was a replica."""

    name: TableName
    uuid: str
    info: TableInfo
    rows: int
    side: RowSource
    verdict: Verdict | None = None
    placement: Placement | None = None

    @property
    def gap(self) -> GapReport | None:
        return None if self.verdict is None else self.verdict.gap

    @property
    def primary_key(self) -> str:
        return self.info.primary_key or "id"


def replica_states(server: ConnectionParams, moment: str, selection: Selection) -> dict[str, ReplicaState]:
    """Returns the selected replicas by UUID. Raises ToolFailed."""
    query = r.db(SYSTEM_DATABASE).table(REPLICA_STATES_TABLE).get([moment, list(map(str, selection.names))])["tables"]
    with closing(DriverSession(server)) as session:
        return {state.id: state for state in msgspec.convert(session.run("", query), list[ReplicaState])}


def tables_at(server: ConnectionParams, moment: str, selection: Selection) -> list[TableAtTarget]:
    """Returns the selected tables at a recovery target. Raises ToolFailed."""
    states, session = replica_states(server, moment, selection), DriverSession(server, {"at": moment})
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
        state = states.get(info["id"])
        tables.append(
            TableAtTarget(
                name,
                info["id"],
                described,
                session.run(f"count {name}", table.count()),
                RemoteTable(session, name, info["primary_key"]),
                _reported_gap(name, info.get("not_in_step")) if state is None else state.verdict,
                None if state is None else state.placement,
            )
        )
    return tables


def _reported_gap(name: TableName, gap: GapPeriod | None) -> Verdict | None:
    if gap is None:
        return None
    before = gap["since"] and format_time(parse_time_ms(gap["since"]) - 1)
    return Verdict(table=str(name), gap={"table": str(name), **gap}, before=before, after=gap["until"])
