"""Reads what `rewinddb status` shows, in bounded time.

The command is needed most when a part of the cluster hangs. It therefore asks the contacted member first, and falls
back on that member's own view if the leader does not answer.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from rethinkdb.errors import ReqlAvailabilityError, ReqlPermissionError, ReqlRuntimeError

from rewinddb.cli.admin_client import AdminClient, decode_row, system_table
from rewinddb.cli.system_tables import CURRENT_ISSUES, MEMBERS, OWN_ISSUES, PROCESSES, RESTORABLE, VAULTS, SystemTable
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.model.errors import ToolFailed
from rewinddb.server.cluster.health_labels import PROBLEMS

if TYPE_CHECKING:
    from rewinddb.cli.rows import IssueRow, MemberRow, ProcessRow, RestorableRow, VaultRow

MEMBER_TIMEOUT_S: Final = 12.0  # a login alone waits three seconds for a leader that does not confirm it
LEADER_TIMEOUT_S: Final = 7.0  # for each query. By then, the member knows of a stall that had just begun
UNHEALTHY_LEADER_TIMEOUT_S: Final = 3.0  # the leader itself waits two seconds for a silent member's processes


@dataclass(slots=True)
class ClusterStatus:
    """The rows of the system tables. `issues` and `vaults` are None if they could not be read.

    Attributes:
        contacted: The contacted member's own row; None behind a proxy.
        unknown: A sentence for each thing that could not be learned.
    """

    members: list[MemberRow]
    contacted: MemberRow | None
    has_leader: bool
    issues: list[IssueRow] | None = None
    processes: list[ProcessRow] = field(default_factory=list)
    restorable: list[RestorableRow] = field(default_factory=list)
    vaults: list[VaultRow] | None = None
    unknown: list[str] = field(default_factory=list)


class _LeaderSilent(Exception):
    """The leader has not answered a query in time, or has failed it as unavailable."""


def read_table[RowT](client: AdminClient, table: SystemTable[RowT], *, outdated: bool = False) -> list[RowT]:
    """Returns a system table's rows by ID. `outdated` reads the server's own state, which needs no leader."""
    query = system_table(table, read_mode="outdated") if outdated else system_table(table)
    return [decode_row(table, row) for row in client.run(query.order_by("id"), f"read the table {table}")]


def read_status(server: ConnectionParams) -> ClusterStatus:
    """Raises ToolFailed if not even the contacted member answers."""
    try:
        return _StatusReader(server).read(asks_leader=True)
    except _LeaderSilent:
        found = _StatusReader(server).read(asks_leader=False)
    found.unknown.append("The leader did not answer. This is the contacted member's own view, without the vaults.")
    return found


class _StatusReader:
    """One attempt, on a connection of its own. After a timeout, a thread keeps that until the command exits."""

    def __init__(self, server: ConnectionParams) -> None:
        self._client = AdminClient(server)
        self._address = f"{server.host}:{server.port}"
        self._timeout_s = MEMBER_TIMEOUT_S
        self._is_outdated = True

    def read(self, asks_leader: bool) -> ClusterStatus:
        own_view = self._in_time(lambda: read_table(self._client, MEMBERS, outdated=True))
        server_id = self._in_time(lambda: self._client.server_id)
        contacted = next((row for row in own_view if row["server_id"] == server_id), None)
        leader = next((row for row in own_view if row["is_leader"]), None)
        found = ClusterStatus(own_view, contacted, leader is not None)
        if leader is not None and asks_leader:
            self._is_outdated = False
            self._timeout_s = UNHEALTHY_LEADER_TIMEOUT_S if leader["health"] in PROBLEMS else LEADER_TIMEOUT_S
            found.members = self._read(MEMBERS) or []
        found.issues = self._read(CURRENT_ISSUES, ReqlPermissionError)
        if contacted is None:  # a proxy; the cluster behind it has answered
            self._add_proxy_issues(found)
        # The user may lack permission for these tables.
        found.processes = self._read(PROCESSES, ReqlRuntimeError) or []
        found.restorable = self._read(RESTORABLE, ReqlRuntimeError) or []
        found.vaults = None if self._is_outdated else self._read(VAULTS, ReqlRuntimeError)
        with self._client:
            return found

    def _add_proxy_issues(self, found: ClusterStatus) -> None:
        own, others = self._read(OWN_ISSUES, ReqlRuntimeError), found.issues or []
        if own is None:
            found.unknown.append("The proxy's own issues are not shown: the table `rewinddb_issues` could not be read.")
        elif own:
            found.issues = [*others, *(one for one in own if one not in others)]

    def _read[RowT](self, table: SystemTable[RowT], tolerated: type[Exception] | tuple[()] = ()) -> list[RowT] | None:
        """Returns None if the driver raises `tolerated`."""
        try:
            return self._in_time(lambda: read_table(self._client, table, outdated=self._is_outdated))
        except ToolFailed as error:
            if not self._is_outdated and isinstance(error.__cause__, ReqlAvailabilityError):
                raise _LeaderSilent from error
            if isinstance(error.__cause__, tolerated):
                return None
            raise

    def _in_time[T](self, work: Callable[[], T]) -> T:
        """The driver has no timeout for a query."""
        result: Future[T] = Future()

        def run() -> None:
            try:
                result.set_result(work())
            except Exception as error:
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        try:
            return result.result(self._timeout_s)
        except TimeoutError:
            if not self._is_outdated:
                raise _LeaderSilent from None
            raise ToolFailed(
                f"The server at {self._address} has not answered for {self._timeout_s:.0f} seconds.",
                "It is paused, starved of CPU time, blocked by its disk, or cut off. In a cluster, ask another member.",
            ) from None
