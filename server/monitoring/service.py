"""Creates the monitoring system tables and connects them to a server."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, TypedDict

import msgspec

from rewinddb.model.issue import Issue
from rewinddb.operating_system.os_calls import monotonic_seconds, wall_seconds
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.query_stats import QueryStats
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.health import leaderless_cause
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.context import ServerContext
from rewinddb.server.monitoring.audit_notes import AuditNotes
from rewinddb.server.monitoring.calling_query import calling_query
from rewinddb.server.monitoring.connections import ConnectionSource, connections_table
from rewinddb.server.monitoring.health_issues import election_issues
from rewinddb.server.monitoring.issues import cluster_issues, log_write_issues, table_availability_issues
from rewinddb.server.monitoring.jobs_table import JobsTable, QuerySource
from rewinddb.server.monitoring.member_rpc import CallMembers, MemberRpc, no_members
from rewinddb.server.monitoring.query_stats_table import QUERY_STATS, RESET_QUERY_STATS, QueryStatsTable
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import LOGS, RecentLog, logs_table
from rewinddb.server.monitoring.stats import STATS, StatsTable
from rewinddb.server.system_tables import Row, SystemTable, SystemTables
from rewinddb.server.system_tables.table import refuse_writes
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import TableSizes

PROCESSES: Final = "processes"
WRITE_ERROR: Final = "log_write_error"  # subjects of the status shared between members
LOCAL_ISSUES: Final = "issues"


class ProcessStatus(TypedDict):
    """What a server reports about one of its processes. `resources` has the fields of `QueryResources`."""

    pid: int
    kind: str
    is_ready: bool
    connections: int
    queries_total: int
    log_position: int
    memory_bytes: int
    resources: dict[str, int]


class ProcessRow(ProcessStatus):
    """A row of `rethinkdb.processes`. Its `id` is the server's ID and the PID."""

    id: list[str | int]
    server: str


def add_monitoring(
    context: ServerContext,
    *,
    queries: Sequence[QuerySource],
    connections: Sequence[ConnectionSource],
    traffic: TrafficTotals,
    query_stats: QueryStats,
    collect_stats: Callable[[], object],
    recent_log: RecentLog,
    local_issues: Callable[[], Iterable[Issue]],
    processes: Callable[[], list[ProcessStatus]],
) -> JobsTable:
    """Registers the monitoring tables and the issues that every server checks.

    Args:
        queries: The queries of this server's clients, of other servers and of readers.
        connections: The processes that hold this server's client connections.
        collect_stats: Makes the readers add their latest queries to `query_stats`.
        local_issues: Returns the issues of this server alone, which are sent to the others.
        processes: Returns this server's rows of `processes`.
    """
    system, cluster, machine = context.system_tables, context.cluster, context.machine
    issues, shared_status = context.issues, context.shared_status
    table_sizes = TableSizes()

    def sizes() -> dict[str, int]:
        return machine.engine.sizes()

    def shares() -> dict[int, float]:
        engine = machine.engine
        files = engine.files() if isinstance(engine, RocksEngine) else []
        return table_sizes.shares(engine, files, machine.catalog, machine.store.stored_count)

    rpc = MemberRpc(cluster)
    system.audit = AuditNotes(cluster, rpc, context.replica.note).record
    caller = partial(calling_query, context.clients)
    jobs = JobsTable(system, queries, sizes, monotonic_seconds, caller)
    issues.add(log_write_issues(system, lambda: _write_errors(cluster, shared_status, recent_log)))
    issues.add(cluster_issues(system, lambda: leaderless_cause(cluster.view())))
    issues.add(lambda catalog, identifier_format: election_issues(cluster))
    issues.add(table_availability_issues(system))
    issues.add(lambda catalog, identifier_format: _issues_of_servers(cluster, shared_status, local_issues))
    shared_status.publish(LOCAL_ISSUES, lambda: msgspec.to_builtins(list(local_issues())))
    shared_status.publish(WRITE_ERROR, lambda: recent_log.write_error)
    stats = StatsTable(
        system,
        context.replica,
        traffic=traffic,
        connections=context.clients,
        sizes=sizes,
        shares=shares,
        stalls=cluster.stalls,
        call_members=rpc.call,
    )
    fibers = context.fibers
    rpc.publish(STATS, lambda about: fibers.run_task(partial(stats.metrics, about, fibers.maybe_yield)))
    rpc.publish(LOGS, lambda about: list(recent_log.lines))
    rpc.publish(PROCESSES, lambda about: processes())
    shapes = QueryStatsTable(system, query_stats, collect_stats, rpc.call)
    rpc.publish(QUERY_STATS, shapes.own)
    rpc.publish(RESET_QUERY_STATS, query_stats.reset)
    system.add(shapes.definition(), processes_table(system, processes, rpc.call))
    system.add(connections_table(system, connections, wall_seconds, monotonic_seconds, caller))
    system.add(jobs.definition(), issues.definition(), stats.definition(), logs_table(system, recent_log, rpc.call))
    system.add(issues.own_definition())
    return jobs


def processes_table(
    system: SystemTables, own: Callable[[], list[ProcessStatus]], call_members: CallMembers = no_members
) -> SystemTable:
    """The unlisted table of each server's main process and readers. `own` returns the rows of this server."""

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        me = system.server_info.server_id
        servers = {server.server_id: server for server in system.all_servers(env.rows.catalog) if server.is_reachable}
        results: dict[str, list[ProcessStatus]] = {**call_members(env, PROCESSES, "", servers.keys() - {me}), me: own()}
        for server_id, processes in results.items():
            for process in processes:
                name = servers[server_id].identifier(identifier_format)
                row: ProcessRow = {"id": [server_id, process["pid"]], "server": name, **process}
                yield {**row}

    return SystemTable(PROCESSES, rows, write=refuse_writes(PROCESSES, "system table"))


def _issues_of_servers(
    cluster: Cluster, shared_status: SharedStatus, local_issues: Callable[[], Iterable[Issue]]
) -> Iterator[Issue]:
    """The local issues of every server, labelled with its name."""
    for member_id, member in cluster.members.items():
        reported = msgspec.convert(shared_status.of(member_id, LOCAL_ISSUES) or [], list[Issue])
        for issue in local_issues() if member_id == cluster.member_id else reported:
            text = f"Server {member.name}: {issue.description}"
            info = {**issue.info, "server": member.name}
            yield replace(issue, about=f"{member.server_id} {issue.about}", description=text, info=info)


def _write_errors(cluster: Cluster, shared_status: SharedStatus, recent_log: RecentLog) -> dict[str, str]:
    """The log write error of each server that has one, by server ID."""
    reported = {
        member.server_id: shared_status.of(member_id, WRITE_ERROR) for member_id, member in cluster.members.items()
    }
    reported[cluster.me.server_id] = recent_log.write_error
    return {server_id: message for server_id, message in reported.items() if message is not None}
