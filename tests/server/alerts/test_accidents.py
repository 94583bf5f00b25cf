"""Which queries are reported as destructive, to whom, and how often."""

import random
import re

import pytest
from rethinkdb import r
from twisted.internet.defer import succeed

from rewinddb.server.alerts import startup
from rewinddb.server.data import destructive_queries
from tests.backup.service.fake_cluster import FakeCluster
from tests.backup.service.fake_server import SYSTEM

pytestmark = pytest.mark.slow

TABLE = r.table("t")


class Site:
    """Two members, a target that asks for destructive queries, and one that does not."""

    def __init__(self, path, monkeypatch):
        self.sent = []
        monkeypatch.setattr(startup, "in_daemon_thread", lambda _, name, call: succeed(self.sent.append(call.args)))
        self.members = FakeCluster(path, monkeypatch, "alpha", "beta")
        for name, more in (("pager", {}), ("team", {"destructive_queries": True, "critical_only": True})):
            self.ask(SYSTEM.table("alert_targets").insert({"name": name, "url": "http://example.com", **more}))

    def ask(self, query, **options):
        return self.members.leader.ask(query, **options)

    def fill(self, name, rows):
        if name not in self.ask(r.table_list()):
            self.ask(r.table_create(name))
        self.ask(r.table(name).insert([{"id": key, "card": "private" if key % 2 else None} for key in range(rows)]))

    def pass_days(self, days):
        for name in ("alpha", "beta"):
            self.members.named(name).now_ms += days * 86_400_000

    def reports(self):
        self.members.leader.pass_time(12)
        sent, self.sent = [(target, one) for target, _, alerts in self.sent for one in alerts], []
        assert all(target.name == "team" and one.is_open and "private" not in repr(one) for target, one in sent)
        return [one.description for _, one in sent]


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.members.stop()


@pytest.fixture
def small(site, monkeypatch):
    monkeypatch.setattr(destructive_queries, "MIN_ROWS", 10)
    return site


def test_thresholds(site):
    site.fill("t", 4001)
    site.ask(TABLE.between(0, 1000).update({"a": 1}))
    site.ask(TABLE.get(4000).delete())
    site.ask(TABLE.between(0, 999).update({"a": 2}))
    assert site.reports() == []
    site.ask(TABLE.between(0, 1000).delete())
    [report] = site.reports()
    assert re.search("admin from .* deleted .*1,000 of the 4,000 rows of test.t at 2023", report)


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        (TABLE.delete(durability="soft"), {}, "deleted all 20 rows of test.t"),
        (TABLE.limit(15).update({"a": 1}), {"atomic": True}, "changed 15 of the 20 rows"),
        (r.range(16).for_each(lambda key: TABLE.get(key).delete()), {}, "deleted at least 16 of the 20 rows"),
        (TABLE.insert([{"id": key} for key in range(99)], conflict="replace"), {}, "changed all 20 rows"),
        (TABLE.config().delete(), {}, "dropped the table test.t with 20 rows"),
        (r.db_drop("test"), {}, "rewinddb undrop test --drop"),
        (TABLE.insert([{"id": key} for key in range(15, 99)], conflict="replace"), {}, None),
        (r.range(30).for_each(lambda n: TABLE.get(0).update({"n": n})), {}, None),
        (TABLE.update({}), {}, None),
        (r.expr([TABLE.between(0, 12).update({"a": n}) for n in (1, 2)]), {}, "changed at least 12 of the 20"),
        (r.table_drop("t").do(lambda _: r.table_create("t")), {}, "--replace --dry-run"),
    ],
    ids=[
        "soft",
        "atomic",
        "loop",
        "replace",
        "config",
        "database",
        "mostly new",
        "one row",
        "unchanged",
        "twice",
        "again",
    ],
)
def test_kinds_of_queries(small, query, options, expected):
    small.fill("t", 20)
    small.ask(query, **options)
    assert [expected in report for report in small.reports()] == ([True] if expected else [])


def test_small_table_counts_after_a_day(small):
    for name, rows in (("young", 9), ("old", 1), ("empty", 0)):
        small.fill(name, rows)
    small.ask(r.table_drop("young"))
    small.pass_days(1)
    small.ask(r.table_drop("empty"))
    assert small.reports() == []
    small.ask(r.table_drop("old"))
    assert len(small.reports()) == 1


def test_burst_is_one_message_and_its_repair_is_none(small):
    small.fill("t", 20)
    for value in range(12):
        small.ask(TABLE.update({"a": value}))
        small.members.leader.pass_time(1)
    [report] = small.reports()
    assert report.endswith("has 2 more.")
    queries = list(map(int, re.findall(r"undo (\d+)", report)))
    assert queries == sorted(set(queries), reverse=True)
    small.ask(TABLE.delete())
    [query] = re.findall(r"undo (\S+)", *small.reports())
    assert small.members.leader.do("undos", queries=[query])["state"] == "successful"
    assert (small.ask(TABLE.count()), small.reports()) == (20, [])


def test_five_weeks_of_cleanups_and_accidents(small):
    rng, runs = random.Random(1), {"nightly": 0, "weekly": 0}
    for day in range(35):
        expected = []
        for name in ("nightly", "weekly")[: 1 if day % 7 else 2]:
            is_huge = (name, day) in (("nightly", 9), ("nightly", 20))
            small.fill(name, 300 if is_huge else rng.randint(10, 30))
            small.ask(r.table(name).filter(r.row["id"] < 1000 + day).delete())
            runs[name] += 1
            expected += [name] * (is_huge or runs[name] <= 2)
        if rng.random() < 0.3:
            small.fill(name := f"t{day}", 15)
            small.ask(rng.choice((r.table_drop(name), r.table(name).delete(), r.table(name).update({"card": 0}))))
            expected.append(name)
        small.members.leader.pass_time(rng.choice((1, 3, 12)))
        small.members.let_lead(rng.choice(("alpha", "beta")))
        assert sorted(re.findall(r"(?:of|table) test\.(\w+)", " ".join(small.reports()))) == sorted(expected), day
        small.pass_days(1)
    small.pass_days(35)
    small.fill("nightly", 10)
    small.ask(r.table("nightly").filter(r.row["id"] < 1000).delete())
    assert len(small.reports()) == 1, "it is no longer routine"
