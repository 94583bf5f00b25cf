"""Server monitoring: the monitoring system tables, Prometheus metrics and logs.

    service                          connects the following to a server
    stats, rates                     `stats`: connections, queries, rows and bytes
    jobs_table, connections          running queries, index builds, compactions and client connections
    issues, leader_issues            `current_issues`: problems that need attention
    recent_log, audit_log            `logs`, and the audit file
    server_metrics                   Prometheus metrics
    member_rpc                       requests for the statistics of other servers
    listed_tables                    the names of the system tables, for tools

Statistics are computed on request where possible, so unread ones cost almost nothing.
"""

from typing import Final

NAMES: Final = ("current_issues", "jobs", "logs", "stats")
