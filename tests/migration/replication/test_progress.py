"""Progress estimates, issues and Prometheus metrics of replication."""

from types import SimpleNamespace

from prometheus_client import CollectorRegistry, generate_latest

from rewinddb.migration.replication.documents import SourceDocument
from rewinddb.migration.replication.metrics import ReplicationCollector
from rewinddb.migration.replication.replicated_table import ReplicatedTable, ReplicationProgress
from rewinddb.migration.replication.status import (
    FAILING,
    IN_SYNC,
    MAX_TABLE_ISSUES,
    REPLICATING,
    UNKNOWN,
    SourceStatus,
    TableStatus,
    replication_issues,
)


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


def status(state=REPLICATING, error=None, **errors):
    tables = [TableStatus(table=f"shop.{name}", state=IN_SYNC, delay_ms=250, error=why) for name, why in errors.items()]
    return SourceStatus(
        source=SourceDocument(id="main", url="rethinkdb://db1"), state=state, error=error, tables=tables
    )


def test_errors_become_issues():
    issues = replication_issues([status(FAILING, "Refused.", a="It is gone.", b=None)])

    assert [(issue.kind, issue.is_critical) for issue in issues] == [
        ("source_unavailable", True),
        ("source_table", False),
    ]


def test_row_has_the_documented_fields():
    row = status(a=None).as_row()

    assert set(row) == {
        *(
            "id",
            "url",
            "password_file",
            "tls_ca_file",
            "only",
            "max_bytes_per_second",
            "full_speed",
            "added",
            "compare",
        ),
        *("replace", "state", "error", "in_step", "remaining_s", "held_back", "users_error", "users_without_password"),
        "tables",
    }
    assert set(row["tables"][0]) == {
        *("table", "state", "since", "percent", "rows_per_s", "remaining_s", "changes", "changes_per_s", "delay_ms"),
        *("comparing", "compared", "error"),
    }


def test_table_issues_are_capped():
    issues = list(replication_issues([status(**{f"t{at}": "It is gone." for at in range(MAX_TABLE_ISSUES + 5)})]))
    assert len(issues) == MAX_TABLE_ISSUES + 1
    assert issues[-1].kind == "source_tables"


def test_only_leader_exports_metrics():
    registry = CollectorRegistry()
    rows = [status(a=None)]
    registry.register(ReplicationCollector(lambda: rows))
    text = generate_latest(registry).decode()
    assert 'rewinddb_source_up{source="rethinkdb://db1"} 1.0' in text
    assert 'rewinddb_source_table_in_step{db="shop",table="a"} 1.0' in text
    assert 'rewinddb_source_table_delay_seconds{db="shop",table="a"} 0.25' in text
    rows[:] = [status(UNKNOWN)]
    assert "rethinkdb://db1" not in generate_latest(registry).decode()
