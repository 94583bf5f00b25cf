"""What `current_issues` shows of following, on every member: the leader tells the others each second.

One rule: there are at most MAX_ISSUES, because all members are sent them; one more says how many are left out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

from rewinddb.migration.replication.service import FAILING
from rewinddb.model.issue import Issue
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.monitoring.issues import FindIssues
from rewinddb.server.monitoring.leader_issues import share_leader_issues

MAX_ISSUES: Final = 100
SUBJECT: Final = "following"

Row = dict[str, Any]


def replication_issues(rows: Iterable[Row]) -> Iterator[Issue]:
    """Of rows of `sources`: a source that cannot be followed, and tables that are not."""
    for row in rows:
        if row["state"] == FAILING:
            text = f"The copy of {row['url']} is not kept up to date: {row['error']}"
            yield Issue("source_unavailable", row["id"], True, text, {"url": row["url"], "error": row["error"]})
        replaced = row.get("replaced")
        if replaced and (why := row["error"] or " ".join(replaced["problems"])):
            text = f"{row['url']} could not take over again without a loss, since changes are not written there: {why}"
            yield Issue("source_behind", row["id"], True, text, {"url": row["url"], "error": why})
        if replaced and replaced["unfenced"]:
            text = (
                f"Tables of {row['url']} lost their fence for a moment, as by a `reconfigure`. Direct writes in that "
                f"time are not here: {', '.join(replaced['unfenced'][:MAX_ISSUES])}"
            )
            yield Issue("source_unfenced", row["id"], False, text, {"url": row["url"], "tables": replaced["unfenced"]})
        if row["users_error"]:
            text = f"Users and permissions of {row['url']} are not copied: {row['users_error']}"
            yield Issue("source_users", row["id"], False, text, {"url": row["url"], "error": row["users_error"]})
        faulty = [table for table in row["tables"] if table["error"]]
        for table in islice(faulty, MAX_ISSUES):
            text = f"Table {table['table']} of {row['url']} is {table['state']}: {table['error']}"
            info = {"url": row["url"], "table": table["table"], "error": table["error"]}
            yield Issue("source_table", f"{row['id']} {table['table']}", False, text, info)
        if len(faulty) > MAX_ISSUES:
            text = f"{len(faulty) - MAX_ISSUES} more tables of {row['url']} have errors; `sources` shows them all."
            yield Issue("source_tables", row["id"], False, text, {"url": row["url"], "tables": len(faulty)})


def share_replication_issues(
    rows: Callable[[], Iterable[Row]], cluster: Cluster, shared_status: SharedStatus
) -> FindIssues:
    """The issues for `current_issues` on this member. rows: of `sources`; without tables where this is no leader."""
    return share_leader_issues(SUBJECT, lambda: replication_issues(rows()), cluster, shared_status)
