"""Which queries are reported as destructive, to whom, and how often."""
# ruff: noqa: F811

import random
import re
from collections import Counter
from functools import partial
from itertools import count

import pytest
from rethinkdb import r

from rewinddb.reql.context.responses import QueryContext
from rewinddb.server.alerts import accidents
from rewinddb.server.data import destructive_queries, write_runs
from tests.backup.service.fake_server import SYSTEM
from tests.server.alerts.accident_kit import (
    TABLE,
    site,  # noqa: F401  (a fixture)
)

pytestmark = pytest.mark.slow

APP = ("127.0.0.1", 99)  # another connection from the same host


@pytest.fixture
def small(site, monkeypatch):
    monkeypatch.setattr(destructive_queries, "MIN_ROWS", 10)
    monkeypatch.setattr(destructive_queries, "MIN_STORED_ROWS", 10)
    for module in (write_runs, destructive_queries):
        monkeypatch.setattr(module, "MIN_QUERY_ROWS", 5)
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
        (
            TABLE.insert([{"id": key} for key in range(99)], conflict="replace"),
            {},
            "changed all 20 rows of test.t and inserted 79",
        ),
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
        small.ask(TABLE.update({"abcdefghijkl"[value]: value}))
        small.members.leader.pass_time(1)
    [report] = small.reports()
    assert report.endswith("has 2 more.")
    queries = list(map(int, re.findall(r"undo (\d+)", report)))
    assert queries == sorted(set(queries), reverse=True)
    small.ask(TABLE.delete())
    [query] = re.findall(r"undo (\S+)", *small.reports())
    assert small.members.leader.do("undos", queries=[query])["state"] == "successful"
    assert (small.ask(TABLE.count()), small.reports()) == (20, [])


@pytest.mark.parametrize(("rows", "pause_s"), [(60, 0), (61, 1), (63, 8)])
def test_batches_are_one_accident_with_their_remainder(small, rows, pause_s):
    small.fill("t", rows)
    model = small.rows(TABLE)
    while small.ask(TABLE.filter(r.row["id"] >= 0).limit(6).delete())["deleted"]:
        small.members.leader.pass_time(pause_s)
    small.members.leader.pass_time(30 * (pause_s > 5))
    last = small.reports()[-1]
    assert f"deleted all {rows} rows of test.t in {-(-rows // 6)} queries" in last and "limit(...).delete()" in last
    small.repair([last])
    assert small.rows(TABLE) == model


@pytest.mark.parametrize(("rows", "pause_s"), [(101, 0), (201, 0), (201, 8)])
def test_last_batch_follows_one_that_has_nearly_emptied_the_table(small, rows, pause_s):
    small.fill("t", rows)
    while small.ask(TABLE.limit(100).delete())["deleted"]:
        small.members.leader.pass_time(pause_s)
    small.members.leader.pass_time(30 * (pause_s > 5))
    small.repair(small.reports()[-1:])
    assert small.ask(TABLE.count()) == rows


def test_report_of_a_former_leaders_run_admits_that_its_end_is_unknown(small):
    small.fill("t", 40)
    for _ in range(4):
        small.ask(TABLE.limit(6).delete())
    small.members.let_lead("beta")
    [report] = small.reports()
    assert "at least" in report and "The leader has changed" in report
    small.repair([report])
    assert small.ask(TABLE.count()) == 40


@pytest.mark.parametrize("rows", [61, 63])
def test_batches_of_keys_are_one_accident_with_their_remainder(small, rows):
    small.fill("t", rows)
    model = small.rows(TABLE)
    for first in range(0, rows, 6):
        small.ask(TABLE.get_all(*range(first, min(first + 6, rows))).delete())
    [report] = small.reports()
    assert f"deleted all {rows} rows" in report
    small.repair([report])
    assert small.rows(TABLE) == model


@pytest.mark.parametrize("rows", [24, 26])
def test_command_spares_correct_deletions_of_fewer_keys_amid_the_batches(small, rows):
    small.fill("t", 40)
    model = small.rows(TABLE)
    for correct, first in enumerate(range(0, rows, 6), 30):
        small.ask(TABLE.get_all(*range(first, min(first + 6, rows))).delete())
        if first != 18:  # directly after the last full batch, it could be the script's
            small.ask(TABLE.get_all(correct).delete())
            del model[correct]
    small.repair(small.reports())
    assert small.rows(TABLE) == model


def test_drop_that_has_been_undone_gets_no_command(small):
    small.fill("t", 20)
    small.ask(r.table_drop("t"))
    assert small.members.leader.do("restores", undrop="test.t")["state"] == "successful"
    [report] = small.reports()
    assert "It has been restored since." in report and "`rewinddb" not in report


@pytest.mark.parametrize("failover_at", [20, 270])
def test_run_that_goes_on_gets_a_last_report_even_from_another_leader(small, failover_at):
    small.fill("t", 300)
    model = small.rows(TABLE)
    for first in range(0, 300, 5):
        small.ask(TABLE.between(first, first + 5).update({"card": "wrong"}))
        small.members.leader.pass_time(1)
        if first == failover_at:
            small.members.let_lead("beta")
    ongoing, last = small.reports()
    assert "still going on" in ongoing and "have ended" in last
    small.repair([last])
    assert small.rows(TABLE) == model


def test_command_spares_the_same_text_in_another_database_and_later_small_queries(small):
    small.ask(r.db_create("staging").do(lambda _: r.db("staging").table_create("t")))
    small.ask(TABLE.insert([{"id": key} for key in range(3)]), db=r.db("staging"))
    small.fill("t", 40)
    model = small.rows(TABLE)
    for low, high, options in ((0, 10, {}), (0, 2, {"db": r.db("staging")}), (10, 20, {}), (20, 22, {})):
        small.ask(TABLE.between(low, high).delete(), **options)
    small.ask(TABLE.between(30, 32).delete(), APP)
    small.repair(small.reports())
    assert small.rows(TABLE) == {key: row for key, row in model.items() if key not in (30, 31)}
    assert small.ask(TABLE.count(), db=r.db("staging")) == 1


@pytest.mark.parametrize(
    ("rows", "query", "is_reported"),
    [
        (1, TABLE.delete(), True),
        (3, TABLE.delete(), True),
        (8, TABLE.filter(r.row["id"] >= 0).delete(), True),
        (3, TABLE.filter(r.row["id"] >= 0).delete(), False),
        (8, TABLE.filter(r.row["id"] > 0).delete(), False),
        (8, TABLE.update({"a": 1}), False),
    ],
    ids=["one row", "three", "filter", "few by filter", "all but one", "update"],
)
def test_emptying_a_small_table_counts_after_a_day(small, rows, query, is_reported):
    for days in (0, 1):
        small.pass_days(days)
        small.fill("t", rows)
        small.ask(query)
        assert len(small.reports()) == (is_reported and days)


def test_run_protects_the_history_from_its_first_query(small):
    small.fill("t", 100)
    first_index = small.members.leader.log.applied_index + 1
    for _ in range(6):
        small.ask(TABLE.limit(5).delete())
    assert len(small.reports()) == 1
    small.members.leader.pass_time(70)
    assert min(destructive_queries.protected_entries(small.members.leader.machine.catalog, 0)) == first_index
    assert not small.members.leader.stored(destructive_queries.OPEN_RUNS.name)
    [event] = small.ask(SYSTEM.table("backup_log").filter({"event": "destructive query"}).coerce_to("array"))
    assert (event["tables"], event["rows"]) == (["test.t"], 30)


LOOPS = {
    "update": lambda key: TABLE.get(key).update({"card": "wrong"}),
    "soft": lambda key: TABLE.get(key).replace({"id": key}, durability="soft"),
    "delete": lambda key: TABLE.get(key).delete(),
    "upsert": lambda key: TABLE.insert({"id": key}, conflict="replace"),
    "pairs": lambda key: TABLE.between(key, key + 2 * (key % 2 == 0)).update({"card": "wrong"}),
}


@pytest.mark.parametrize(("kind", "failover_at"), [*((kind, None) for kind in LOOPS), ("update", 14), ("delete", 30)])
def test_loop_of_small_queries_is_one_accident(small, kind, failover_at):
    small.fill("t", 80)
    model, first_index = small.rows(TABLE), small.members.leader.log.applied_index + 1
    for key in range(40):
        small.ask(LOOPS[kind](key))
        small.members.leader.pass_time(int(key % 4 == 3))
        if key == failover_at:
            small.members.let_lead("beta")
    small.members.leader.pass_time(10)
    *ongoing, report = small.reports()
    assert all(accidents.GOES_ON in one for one in ongoing)
    assert failover_at or ("40 of the 80 rows" in report and "may" not in report)
    assert min(destructive_queries.protected_entries(small.members.leader.machine.catalog, 0)) == first_index
    small.repair([report])
    assert small.rows(TABLE) == model


@pytest.mark.parametrize("traffic", ["random", "pipeline", "queue", "poller"])
def test_routine_single_writes_are_no_accident(site, traffic):
    site.fill("t", 1200)
    rng = random.Random(1)
    for n in range(4000 if traffic == "poller" else 2000):
        if traffic in ("pipeline", "queue"):
            site.ask(TABLE.insert({"id": 1200 + n}))
        row = TABLE.get(rng.randrange(1200) if traffic == "random" else n % 1200 if traffic == "poller" else n)
        site.ask(row.delete() if traffic == "queue" else row.update({"seen": n}))
        site.members.leader.pass_time(int(n % 300 == 299))
    site.members.leader.pass_time(10)
    assert site.reports() == []
    assert traffic == "poller" or not destructive_queries.protected_entries(site.members.leader.machine.catalog, 0)


def test_loop_below_the_thresholds_of_a_report_is_protected(site):
    site.fill("t", 200)
    first_index = site.members.leader.log.applied_index + 1
    for key in range(120):
        site.ask(LOOPS["update"](key))
    site.members.leader.pass_time(10)
    assert site.reports() == []
    assert destructive_queries.protected_entries(site.members.leader.machine.catalog, 0) == {first_index}


def test_hourly_job_is_reported_twice(small):
    counts = []
    for _ in range(4):
        small.fill("t", 20)
        small.ask(TABLE.delete())
        counts.append(len(small.reports()))
        small.pass_days(1 / 24)
    assert counts == [1, 1, 0, 0]


@pytest.mark.parametrize(("sizes", "expected"), [((20, 30, 39, 40, 60), [1, 0, 0, 1, 0]), ((40, 20, 79), [1, 0, 0])])
def test_occasion_is_reported_again_only_at_twice_the_size(small, sizes, expected):
    counts = []
    for rows in sizes:
        small.fill("t", rows)
        first_index = small.members.leader.log.applied_index + 1
        small.ask(TABLE.delete())
        counts.append(len(small.reports()))
        small.pass_days(4 / 1440)
    assert counts == expected
    assert first_index in destructive_queries.protected_entries(small.members.leader.machine.catalog, 0)
    assert small.ask(SYSTEM.table("backup_log").filter({"event": "destructive query"}).count()) == len(sizes)


def test_steady_queue_is_logged_and_protected_without_a_message(small):
    small.fill("t", 20)
    first_index = small.members.leader.log.applied_index + 2
    for first in range(0, 60, 5):
        small.ask(TABLE.insert([{"id": 20 + key} for key in range(first, first + 5)]))
        small.ask(TABLE.between(first, first + 5).delete())
    assert small.reports() == []
    small.members.leader.pass_time(70)
    assert destructive_queries.protected_entries(small.members.leader.machine.catalog, 0) == {first_index}
    [event] = small.ask(SYSTEM.table("backup_log").filter({"event": "steady writes"}).coerce_to("array"))
    assert event["rows"] == 60


def test_large_query_is_reported_without_the_steady_traffic_of_its_text(small):
    small.fill("t", 100)
    for value in range(4):
        small.ask(TABLE.between(0, 6).update({"seen": value}))
    model = small.rows(TABLE)
    small.ask(TABLE.between(0, 100).update({"seen": "wrong"}))
    small.repair(small.reports())
    assert small.rows(TABLE) == model


def test_script_that_connects_for_each_batch_keeps_its_last_one(small):
    small.fill("t", 40)
    for port in range(4):
        small.ask(TABLE.filter(r.row["id"] < 20).limit(6).delete(), ("127.0.0.1", port))
    small.repair(small.reports())
    assert small.ask(TABLE.count()) == 40


def test_concurrent_workers_whose_first_writes_are_small_need_no_warning(small):
    small.fill("t", 40)
    leader, model, ports = small.members.leader, small.rows(TABLE), count(1)
    leader.context = lambda user, _: QueryContext(user, ("127.0.0.1", next(ports)), 1, leader.fibers)
    loops = [r.range(low, low + 10).for_each(lambda key: TABLE.get(key).delete()) for low in (0, 10, 20)]
    ended = []
    for loop in loops:
        leader.fibers.run_task(partial(leader.run, loop)).addBoth(ended.append)
    leader.until(lambda: len(ended) == len(loops))
    [report] = small.reports()
    assert "30 of the 40 rows of test.t in 3 queries" in report and "rewinddb writes" not in report
    small.repair([report])
    assert small.rows(TABLE) == model


def test_range_warns_that_it_omits_the_other_table_of_its_queries(small):
    small.fill("t", 40)
    small.fill("archive", 0)
    for first in (0, 10):
        rows = TABLE.between(first, first + 10)
        small.ask(r.expr([r.table("archive").insert(rows), rows.delete()]))
    [report] = small.reports()
    assert accidents.MAY_MISS in report and "`rewinddb writes test.t --by admin --since " in report


def by_customer(table, keys):
    return table.get_all(keys[0] // 100, index="customer").delete()


STATEMENTS = {
    "upsert": lambda table, keys: table.insert([{"id": key, "card": "x"} for key in keys], conflict="replace"),
    "range": lambda table, keys: table.between(keys[0], keys[-1] + 1).update({"card": "x"}),
    "filter": lambda table, keys: table.filter(lambda row: r.expr(keys).contains(row["id"])).delete(),
    "arguments": lambda table, keys: table.get_all(r.args(keys)).update({"card": r.literal(), "n": 1}),
    "keys": lambda table, keys: table.get_all(*keys).delete(),
    "loop": lambda table, keys: r.expr(keys).for_each(lambda key: table.get(key).delete()),
    "customers": by_customer,
}
CORRECT_WRITES = (
    lambda table, key: table.insert([{"id": -key, "card": None}]),
    lambda table, key: table.get(key).update({"card": "new"}),
    lambda table, key: table.get_all(key).delete(),
)


class Accident:
    """A script that writes wrongly in batches, and correct writes of the same user. Everything follows from `rng`."""

    def __init__(self, site, rng):
        name = "".join(rng.choices("abcdefgh", k=8))
        self.site, self.rng, self.table = site, rng, r.table(name)
        self.statement = rng.choice(list(STATEMENTS.values()))
        hosts = rng.choice((["10.0.0.1"], ["10.0.0.1", "10.0.0.2"]))
        size, self.queues = rng.choice((5, 7, 12, 30)), {}
        for worker in range(rng.randint(1, 4)):
            sizes = [size] * rng.randint(2, 4) + [rng.randint(1, size)]
            if self.statement is by_customer:
                sizes = rng.sample([6, 8, 11, 9, rng.randint(1, 4), rng.randint(1, 9)], 6)
            batches = [[1000 * worker + 100 * at + n for n in range(rows)] for at, rows in enumerate(sizes)]
            self.queues[hosts[worker % len(hosts)], worker] = batches
        self.wrong = {key for queue in self.queues.values() for batch in queue for key in batch}
        self.spare = list(range(9000, 9012))
        site.ask(r.table_create(name).do(lambda _: self.table.index_create("customer")))
        rows = [{"id": key, "customer": key // 100} for key in sorted(self.wrong)] + [{"id": key} for key in self.spare]
        site.ask(self.table.insert([row | ({"card": None} if row["id"] % 3 else {}) for row in rows]))

    def happen(self):
        """Returns the rows as they would be without the script."""
        before, rng = self.site.rows(self.table), self.rng
        correct = list(CORRECT_WRITES)
        if rng.random() < 0.25 and self.statement is not by_customer:  # the application has the script's text too
            correct.append(lambda table, key: self.statement(table, [key]))
        while self.queues:
            client = rng.choice(list(self.queues))
            self.site.ask(self.statement(self.table, self.queues[client].pop(0)), client)
            if not self.queues[client]:
                del self.queues[client]
            if self.spare and rng.random() < 0.3:
                self.site.ask(
                    rng.choice(correct)(self.table, self.spare.pop()), (rng.choice(("10.0.0.1", "10.0.0.9")), 99)
                )
        after = self.site.rows(self.table)
        return {key: row for key, row in after.items() if key not in self.wrong} | {
            key: before[key] for key in self.wrong
        }

    def check_repair(self, model):
        """Returns whether the report needed no warning."""
        reports = " ".join(self.site.reports())
        assert reports.count("Destructive query") == 1, reports
        [ids] = re.findall(r"`rewinddb undo ([^`]*) --dry-run`", reports)
        preview = self.site.members.leader.do("undos", queries=ids.split(), dry_run=True)
        rows, queries = re.search(r"(?:deleted|changed) (?:all |at least )?(\d+) .* in (\d+) queries", reports).groups()
        selected = [sum(one[field] for one in preview["taken_back"]) for field in ("rows", "queries")]
        assert selected == [int(rows), int(queries)], reports
        self.site.repair([reports])
        now = self.site.rows(self.table)
        differing = {key for key in {*model, *now} if model.get(key) != now.get(key)}
        assert accidents.MAY_INCLUDE in reports or not differing - self.wrong, reports
        assert accidents.MAY_MISS in reports or not differing & self.wrong, reports
        return accidents.MAY_INCLUDE not in reports and accidents.MAY_MISS not in reports


class Shop:
    """The work of one day, and the accidents that may be planted in it. Each returns the tables that it harms."""

    OPTIONAL = ("name", "email", "phone", "bio", "city", "plan", "theme", "locale", *"abcdefgh")

    def __init__(self, site, seed):
        self.site, self.rng, self.day = site, random.Random(seed), 0
        site.ask(r.db_create("staging").do(lambda _: r.db("staging").table_create("orders")))
        for name, rows in (("users", 40), ("orders", 30), ("sessions", 3), ("plans", 2), ("events", 0), ("carts", 0)):
            site.fill(name, rows)
        for name, rows in (("rates", 15), ("outbox", 0), ("prices", 20), ("jobs", 20), ("logins", 40)):
            site.fill(name, rows)
        self.next_job = 0
        for day in range(-3, 0):
            self._add_day(day)

    def _add_day(self, day):
        self.site.fill(f"visits_{100 + day}", self.rng.randint(10, 15))
        self.site.ask(r.table("events").insert([{"id": day * 100 + n, "day": day} for n in range(12)]))

    def traffic(self):
        """An ORM saves optional fields, and a small table of sessions fills and empties."""
        ask, rng = self.site.ask, self.rng
        for key in range(0, 8, 4):  # a fifth of the users; a quarter of them, each saved once, would be a loop
            saved = {name: rng.choice((None, self.day)) for name in self.OPTIONAL if rng.random() < 0.5}
            ask(r.table("users").between(key, key + 4).update(saved | {f"u{rng.randrange(99)}": self.day}))
            ask(r.table("users").between(key, key + 4).update({"seen": self.day}))
            ask(r.table("sessions").insert([{}] * rng.randint(1, 3)))
            ask(r.table("sessions").filter(r.row.has_fields("id")).limit(4).delete())

    def frequent_jobs(self):
        """Half an hour of a cache, an outbox, a synchronization, a queue and sessions. Returns the reports."""
        ask, reports = self.site.ask, []
        for minute in range(0, 30, 5):
            ask(r.table("rates").delete())
            self.site.fill("rates", 15)
            self.site.fill("outbox", self.rng.randint(12, 20))
            self._delete_in_batches("outbox")
            if minute % 15 == 0:
                prices = [{"id": key, "price": self.rng.random()} for key in range(20)]
                ask(r.table("prices").insert(prices, conflict="update"))
            for _ in range(6 * (minute == 0)):
                first, self.next_job = self.next_job, self.next_job + 5
                ask(r.table("jobs").insert([{"id": 20 + key} for key in range(first, first + 5)]))
                ask(r.table("jobs").between(first, first + 5).delete())
                active = [0, *self.rng.sample(range(1, 40), 5)]
                ask(r.table("logins").get_all(r.args(active)).update({"seen": self.rng.random()}))
            reports += self.site.reports()
            self.site.pass_days(5 / 1440 - 12 / 86_400)
        return reports

    def routine_jobs(self):
        self._add_day(self.day)
        self._expire_events(self.day - 2)
        self.site.ask(r.table_drop(f"visits_{97 + self.day}"))
        self.site.ask(r.table("orders").insert([{}] * self.rng.randint(20, 35)), db=r.db("staging"))
        self.site.ask(r.table("orders").delete(), db=r.db("staging"))
        if self.day % 7 == 0:
            self.site.fill("carts", self.rng.randint(20, 30))
            self._delete_in_batches("carts")

    def _expire_events(self, before):
        self.site.ask(r.table("events").filter(r.row["day"] < before).delete())

    def _delete_in_batches(self, name):
        while self.site.ask(r.table(name).limit(7).delete())["deleted"]:
            pass

    def accidents(self):
        """Returns by day the tables that an accident harms, and the accident."""
        ask, visits = self.site.ask, [f"visits_{98 + self.day + n}" for n in range(3)]
        pages = [r.table("users").between(low, low + 8).update({"email": "wrong"}) for low in range(0, 40, 8)]
        return {
            5: (["orders"], lambda: ask(r.table("orders").delete())),  # the script for staging
            9: (["events"], lambda: self._expire_events(999)),
            13: (["users"], lambda: self._delete_in_batches("users")),
            17: (visits, lambda: [ask(r.table_drop(name)) for name in visits]),
            22: (["plans"], lambda: ask(r.table("plans").delete())),
            26: (["users"], lambda: list(map(ask, pages))),
            30: (["events"], lambda: self._expire_events(999)),
        }


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.timeout(600)
def test_five_weeks_of_routine_and_accidents(small, seed):
    shop, routine = Shop(small, seed), Counter()
    for shop.day in range(35):
        shop.traffic()
        shop.routine_jobs()
        small.members.leader.pass_time(shop.rng.choice((1, 3)))
        small.members.let_lead(shop.rng.choice(("alpha", "beta")))
        reports = small.reports() + (shop.frequent_jobs() if shop.day % 7 == 1 else [])
        routine.update(re.findall(r"(?:of|table) (\w+\.[a-z]+)", " ".join(reports)))
        if shop.day in shop.accidents():
            names, accident = shop.accidents()[shop.day]
            model = [small.rows(r.table(name)) for name in names]
            accident()
            reports = small.reports()
            assert sorted(re.findall(r"(?:of|table) test\.(\w+)", " ".join(reports))) == names, shop.day
            small.repair(reports)
            assert [small.rows(r.table(name)) for name in names] == model, shop.day
        generated = Accident(small, shop.rng)
        generated.check_repair(generated.happen())
        small.pass_days(1)
    jobs = ("events", "visits", "carts", "rates", "outbox", "prices")
    assert routine == dict.fromkeys(("staging.orders", *(f"test.{name}" for name in jobs)), 2)
    small.pass_days(36)
    shop._expire_events(shop.day - 1)
    assert len(small.reports()) == 1, "it is no longer routine"


@pytest.mark.timeout(600)
def test_four_fifths_of_the_accidents_need_no_warning(small):
    """A share needs a large, fixed sample: among the 35 accidents of one seed, it varies by six points by chance."""
    rng, exact = random.Random(0), []
    for _ in range(100):
        generated = Accident(small, rng)
        exact.append(generated.check_repair(generated.happen()))
        small.ask(generated.table.config().delete())
        small.reports()
        small.pass_days(1)
    assert sum(exact) >= 0.8 * len(exact)
