"""Progress estimates, issues and Prometheus metrics of replication."""

from types import SimpleNamespace

from prometheus_client import CollectorRegistry, generate_latest

from rewinddb.migration.replication.issues import MAX_ISSUES, replication_issues, share_replication_issues
from rewinddb.migration.replication.metrics import ReplicationCollector
from rewinddb.migration.replication.progress import ReplicationProgress
from rewinddb.migration.replication.replicated_table import ReplicatedTable


def table(rows, read, changes=0, since_ms=None):
    merge = SimpleNamespace(rows_checked=read)
    return ReplicatedTable("shop.a", 1, merge, rows=rows, changes=changes, since_ms=since_ms)


def test_remaining_time_follows_scan_rate():
    progress = ReplicationProgress()
    for second in range(5):
        progress.tick({"a": table(10_000, 1000 * second, changes=3 * second)})
    assert progress.rows_per_s("a") == 1000
    assert progress.changes_per_s("a") == 3
    assert progress.remaining_s({"a": table(10_000, 4000)}) == 6
    assert progress.remaining_s({"a": table(10_000, 10_000, since_ms=1)}) == 0
    assert progress.remaining_s({"b": table(10_000, 0)}) is None


def test_restarted_scan_resets_rate():
    progress = ReplicationProgress()
    for read in (0, 5000, 0, 1000):
        progress.tick({"a": table(10_000, read)})
    assert progress.rows_per_s("a") == 1000


def row(state="following", error=None, **tables):
    reported = [
        {"table": f"shop.{name}", "state": "in step", "percent": 100, "changes": 7, "delay_ms": 250, "error": why}
        for name, why in tables.items()
    ]
    return {
        "id": "main",
        "url": "rethinkdb://db1",
        "state": state,
        "error": error,
        "users_error": None,
        "tables": reported,
    }


def test_members_show_issues_of_leader():
    published = {}
    cluster = SimpleNamespace(leader_id=1, member_id=1)
    status = SimpleNamespace(
        publish=published.__setitem__, of=lambda member, subject: published[subject]() if member == 1 else None
    )
    of_leader = share_replication_issues(lambda: [row(a="It is gone.", b=None)], cluster, status)
    expected = list(of_leader(None, "name"))
    assert [issue.kind for issue in expected] == ["source_table"]
    reported = published["following"]()
    status.of = lambda member, subject: reported
    follower = SimpleNamespace(leader_id=1, member_id=2)
    of_follower = share_replication_issues(lambda: [row("unknown here")], follower, status)
    assert list(of_follower(None, "name")) == expected


def test_table_issues_are_capped():
    issues = list(replication_issues([row(**{f"t{at}": "It is gone." for at in range(MAX_ISSUES + 5)})]))
    assert len(issues) == MAX_ISSUES + 1
    assert "5 more tables" in issues[-1].description


def test_only_leader_exports_metrics():
    registry = CollectorRegistry()
    rows = [row(a=None)]
    registry.register(ReplicationCollector(SimpleNamespace(rows=lambda: rows)))
    text = generate_latest(registry).decode()
    assert 'rewinddb_source_up{source="rethinkdb://db1"} 1.0' in text
    assert 'rewinddb_source_table_in_step{db="shop",table="a"} 1.0' in text
    assert 'rewinddb_source_table_delay_seconds{db="shop",table="a"} 0.25' in text
    rows[:] = [row("unknown here: the leader follows")]
    assert "rethinkdb://db1" not in generate_latest(registry).decode()
