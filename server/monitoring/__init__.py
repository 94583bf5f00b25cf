"""Server monitoring: the monitoring system tables, Prometheus metrics and logs.

    stats       connections, queries, rows and bytes         rates              per-second rates from totals
    jobs_table  queries, index builds, compaction            issues             problems that need attention
    recent_log  audit_log  logs                              member_questions   statistics from other servers
    metrics  web           Prometheus metrics                monitoring_wiring  connects these to a server

Statistics are computed on request where possible, so unread ones cost almost nothing.
"""

from typing import Final

NAMES: Final = ("current_issues", "jobs", "logs", "stats")
