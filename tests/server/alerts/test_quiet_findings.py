"""Drops and large writes below the thresholds of reports are protected all the same, until they are routine."""

import pytest
from rethinkdb import r

from rewinddb.server.alerts import accidents
from rewinddb.server.data.destructive_queries import FINDINGS, protected_entries
from tests.backup.service.fake_server import SYSTEM
from tests.server.alerts.accident_kit import TABLE, site  # noqa: F401

pytestmark = pytest.mark.slow


def is_protected(cluster, query):
    leader = cluster.members.leader
    first_index, since_ms = leader.log.applied_index + 1, leader.now_ms
    cluster.ask(query)
    assert cluster.reports() == []
    leader.pass_time(80)
    assert not leader.stored(FINDINGS.name)
    return first_index in protected_entries(leader.machine.catalog, since_ms)


@pytest.mark.parametrize(
    ("rows", "query"),
    [
        (1, r.table_drop("t")),
        (3, TABLE.delete()),
        (60, TABLE.limit(30).delete()),
        (200, TABLE.update({"card": 0})),
        (30, TABLE.update({"card": "x" * 40_000})),
        (5000, TABLE.limit(1000).delete()),
    ],
    ids=["drop", "emptied", "half", "changed", "large rows", "a fifth"],
)
def test_protected_until_it_has_happened_twice(site, rows, query):  # noqa: F811
    outcomes = []
    for _ in range(3):
        site.fill("t", rows)
        outcomes.append(is_protected(site, query))
        site.ask(r.table_list().for_each(lambda name: r.table_drop(name)))
        site.reports()
        site.pass_days(1 / 24)
    assert outcomes == [True, True, False]


def test_small_change_is_not_protected_or_logged(site):  # noqa: F811
    site.fill("t", 200)
    assert not is_protected(site, TABLE.limit(30).update({"card": 0}))
    assert is_protected(site, r.db_drop("test"))
    assert site.ask(SYSTEM.table("backup_log").filter({"event": accidents.EVENT}).is_empty())


def test_quiet_drops_do_not_displace_a_routine_job(site, monkeypatch):  # noqa: F811
    monkeypatch.setattr(accidents, "MAX_SHAPES", 2)
    counts = []
    for _ in range(3):
        site.fill("t", 1000)
        site.ask(r.table_drop("t"))
        counts.append(len(site.reports()))
        for name in "abc":
            site.fill(name, 1)
            site.ask(r.table_drop(name))
        assert site.reports() == []
        site.pass_days(1)
    assert counts == [1, 1, 0]
