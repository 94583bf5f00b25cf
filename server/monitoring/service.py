"""Creates the monitoring system tables and connects them to a server."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from rewinddb.model.issue import Issue
from rewinddb.proxy.clients import Clients
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.data.replica import Replica
from rewinddb.server.monitoring.connections import ConnectionSource, connections_table
from rewinddb.server.monitoring.issues import IssueRegistry, cluster_issues, log_write_issues, table_availability_issues
from rewinddb.server.monitoring.jobs_table import JobsTable, QuerySource
from rewinddb.server.monitoring.member_rpc import MemberRpc
from rewinddb.server.monitoring.processes import PROCESSES, processes_table
from rewinddb.server.monitoring.rates import TrafficTotals
from rewinddb.server.monitoring.recent_log import LOGS, RecentLog, logs_table
from rewinddb.server.monitoring.stats import STATS, StatsTable
from rewinddb.server.system_tables import Row, SystemTables
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.table_sizes import TableSizes

WRITE_ERROR: Final = "log_write_error"  # subjects of the status shared between members
LOCAL_ISSUES: Final = "issues"


def wire_monitoring(
    system: SystemTables,
    cluster: Cluster,
    shared_status: SharedStatus,
    replica: Replica,
    queries: tuple[Clients, *tuple[QuerySource, ...]],
    traffic: TrafficTotals,
    recent: RecentLog,
    machine: Machine,
    alarms: Callable[[], Iterable[Issue]],
    own_issues: Callable[[], Iterable[Issue]],
    processes: Callable[[], list[Row]],
    connected: Sequence[ConnectionSource],
) -> tuple[JobsTable, IssueRegistry]:
    """Registers the monitoring tables.

    Args:
        queries: The queries of this server's clients, of other servers and of readers.
        alarms: Returns the issues that are the same on all members.
        own_issues: Returns the issues of this server alone, which are sent to the others.
        connected: The processes that hold its client connections.
    """
    table_sizes = TableSizes()

    def sizes() -> dict[str, int]:
        return machine.engine.sizes()

    def shares() -> dict[int, float]:
        engine = machine.engine
        files = engine.files() if isinstance(engine, RocksEngine) else []
        return table_sizes.shares(engine, files, machine.catalog, machine.store.count)

    inquiries = MemberRpc(cluster)
    jobs = JobsTable(system, queries, sizes, time.monotonic)
    issues = IssueRegistry()
    issues.add(log_write_issues(system, lambda: _write_errors(cluster, shared_status, recent)))
    issues.add(cluster_issues(system))
    issues.add(table_availability_issues(system))
    issues.add(lambda catalog, form: alarms())
    issues.add(lambda catalog, form: _issues_of_servers(cluster, shared_status, own_issues))
    shared_status.publish(LOCAL_ISSUES, lambda: msgspec.to_builtins(list(own_issues())))
    shared_status.publish(WRITE_ERROR, lambda: recent.write_error)
    stats = StatsTable(system, replica, traffic, queries[0], sizes, shares, cluster.stalls, inquiries.ask)
    inquiries.publish(STATS, stats.figures)
    inquiries.publish(LOGS, lambda about: list(recent.lines))
    inquiries.publish(PROCESSES, lambda about: processes())
    system.add(processes_table(system, processes, inquiries.ask))
    system.add(connections_table(system, connected, time.time, time.monotonic))
    system.add(jobs.definition(), issues.definition(), stats.definition(), logs_table(system, recent, inquiries.ask))
    return jobs, issues


def disk_issues(cluster: Cluster) -> Iterator[Issue]:
    """The issues of this server's disk."""
    status = cluster.status()
    if status.is_disk_low:
        text = f"Its disk is nearly full: {status.free_bytes // 1_000_000} MB are free. Make space, or add some."
        yield Issue("disk_nearly_full", "", True, text, {"free_bytes": status.free_bytes})


def _issues_of_servers(
    cluster: Cluster, shared_status: SharedStatus, own: Callable[[], Iterable[Issue]]
) -> Iterator[Issue]:
    """The local issues of every server, labelled with its name."""
    for member_id, member in cluster.members.items():
        told = msgspec.convert(shared_status.of(member_id, LOCAL_ISSUES) or [], list[Issue])
        for issue in own() if member_id == cluster.member_id else told:
            text = f"Server {member.name}: {issue.description}"
            info = {**issue.info, "server": member.name}
            yield replace(issue, about=f"{member.server_id} {issue.about}", description=text, info=info)


def _write_errors(cluster: Cluster, shared_status: SharedStatus, recent: RecentLog) -> dict[str, str]:
    """The log write error of each server that has one, by server ID."""
    told = {member.server_id: shared_status.of(member_id, WRITE_ERROR) for member_id, member in cluster.members.items()}
    told[cluster.me.server_id] = recent.write_error
    return {server_id: message for server_id, message in told.items() if message is not None}
