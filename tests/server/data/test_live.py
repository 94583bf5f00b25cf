"""Live queries through the real evaluator, fibers and connections, on a simulated clock."""

import itertools
import random
from contextlib import suppress

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlPermissionError, ReqlResourceLimitError, Unfinished
from rewinddb.model.log.effect import Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.responses import QueryContext
from rewinddb.server.data.live import recording, run
from rewinddb.server.data.live.query import LiveLimits
from rewinddb.server.data.live.registry import LiveQueries
from tests.reql.feeds.kit import CONTINUE, STOP, Server
from tests.reql.feeds.log_kit import erase
from tests.reql.planner.conftest import use_small_budgets

T, U = r.table("t"), r.table("u")
LIMITS = LiveLimits(rows=1000, result_bytes=10_000, memory_bytes=1 << 20)


class LiveServer(Server):
    """Each read of rows takes `read_s` of CPU time. `between_calls` runs whenever the event loop has control."""

    def __init__(self, limits=LIMITS):
        super().__init__()
        machine = self.world.machine
        self.read_s = self.cpu_s = 0.0
        self.between_calls = lambda: None
        self.live = LiveQueries(machine, machine.watched, self.fibers, self.clock, limits, lambda: self.cpu_s)
        self.world.feeds.live, machine.on_catalog = self.live, self.live.on_catalog
        self.run = self.world.run
        self.run(T.index_create("a"))
        self.run(T.index_wait())

    def spend_read(self):
        self.cpu_s += self.read_s
        self.clock.rightNow += self.read_s

    def pass_time(self, seconds=100):
        clock, until_s = self.clock, self.clock.seconds() + seconds
        while clock.calls and clock.calls[0].getTime() <= until_s:
            call = clock.calls.pop(0)
            clock.rightNow, call.called = max(clock.rightNow, call.getTime()), 1
            call.func(*call.args)
            self.between_calls()
        clock.rightNow = max(clock.rightNow, until_s)

    def rows_read(self):
        return sum(stats.rows_read for stats in self.world.query_stats.snapshot() if "changes" in stats.query)

    def runs(self):
        return sum(stats.calls for stats in self.world.query_stats.snapshot() if "changes" in stats.query)

    def open_as(self, user, query):
        """Returns the cursor of a live query."""
        body, responses = ReQLEncoder().encode([1, query.changes(live=True), {}]).encode(), []
        context = QueryContext(user, ("127.0.0.1", 0), 1, self.fibers)
        self.fibers.run_task(lambda: self.world.evaluator.start(body, context)).addBoth(responses.append)
        self.pass_time()
        return responses[0].cursor


class Subscriber:
    """A driver with one live query. It asks for changes only in `read`."""

    def __init__(self, server, query, run_options=None, **options):
        self.server, self.driver = server, server.connect()
        self.items, self.error, self._is_asking = [], None, True
        options = {"live": True, "include_initial": True} | options
        self.driver.send(1, ReQLEncoder().encode([1, query.changes(**options), run_options or {}]).encode())
        self.read()

    def read(self, seconds=100):
        """Returns the results so far."""
        while self.error is None:
            if not self._is_asking:
                self.driver.send(1, CONTINUE)
            self.server.pass_time(seconds)
            responses = self.driver.read_responses()
            self._is_asking = not responses
            if not responses:
                break
            [(_, response)] = responses
            if response["t"] == 3:
                self.items += response["r"]
            else:
                [self.error] = response["r"]
        return [item["new_val"] for item in self.items if "new_val" in item]

    def close(self):
        self.driver.send(1, STOP)
        self.server.pass_time()


@pytest.fixture
def server(monkeypatch):
    server, record = LiveServer(), recording.RecordingData._record
    monkeypatch.setattr(recording.RecordingData, "_record", lambda *read: (server.spend_read(), record(*read)))
    return server


def random_query(rng):
    value = rng.randrange(4)
    rows = rng.choice(
        [
            T,
            T.get_all(value, value + 5),
            T.get_all(value, index="a"),
            T.get_all(value, index="tags"),
            T.between(value, value + 4),
            T.between(1, value + 1, index="a"),
            T.filter({"a": value}),
            T.filter(r.row["a"] < value),
            T.order_by(index=r.desc("a")).limit(2),
            T.order_by(index="id").limit(3),
            T.order_by(rng.choice([r.asc, r.desc])("a")).limit(2),
            T.filter({"n": value}).order_by(rng.choice([r.asc, r.desc])("a")).limit(2),
            T.filter({"b": value % 2}).order_by(r.desc("a"), "n").pluck("id", "n").limit(2),
            T.has_fields("a").filter({"n": value}),
            T.filter(r.expr([r.row["n"], r.row["a"]]) > [value, 1]).order_by("n", "a").limit(2),
            T.union(U),
        ]
    )
    return rng.choice(
        [
            rows,
            rows.count(),
            rows.sum("n"),
            rows.is_empty(),
            rows.min("a").default(None),
            rows.eq_join("n", U),
            rows.group("n").count().ungroup(),
            rows.map(lambda row: T.get_all(row["n"], index="a").count()),
            r.branch(U.get(value), rows.count(), {"row": T.get(value), "count": U.count()}),
        ]
    )


def random_write(rng):
    table, key = rng.choice([(T, rng.randrange(12)), (T, rng.randrange(12)), (U, rng.randrange(4))])
    row = {"id": key, "n": rng.randrange(4), "tags": rng.sample(range(4), 2)}
    row |= rng.choice([{}, {"a": None}, *({"a": value} for value in range(4))])
    row |= rng.choice([{}, {"b": None}, {"b": 0}, {"b": 1}])
    return table.get(key).replace(None if rng.random() < 0.25 else row)


@pytest.mark.parametrize("seed", range(30))
def test_results_are_those_of_the_plain_query_in_order(server, monkeypatch, seed):
    """In odd seeds, runs yield after each read, and writes arrive while they run."""
    rng = random.Random(seed)
    monkeypatch.setattr(recording, "MAX_DEPENDENCIES", rng.choice([2, 2000]))
    monkeypatch.setattr(run, "MAX_CHANGE_BYTES", rng.choice([0, 1 << 20]))
    server.world.make_table("u", [])
    server.run([2, [T.update({"n": 0}), T.index_create("tags", multi=True)]])
    server.run(T.index_create("pair", [r.row[rng.choice("nb")], r.row["a"]]))
    server.run(T.index_wait())
    queries = [random_query(rng) for _ in range(6)]
    states, pending = [list(map(server.run, queries))], []

    def write():
        server.run(pending.pop(), atomic=True)
        states.append(list(map(server.run, queries)))

    if seed % 2:
        server.read_s = 0.002
        server.between_calls = lambda: pending and rng.random() < 0.4 and write()
    subscribers = []
    for step in range(16):
        pending += [r.expr([random_write(rng), random_write(rng)]) for _ in range(1 + 2 * (seed % 2))]
        write()
        if step < len(queries):
            subscribers.append(Subscriber(server, queries[step]))
        server.pass_time()
        pending.clear()
        for subscriber, expected in zip(subscribers, states[-1], strict=False):
            assert (subscriber.read()[-1], subscriber.error) == (expected, None)
    for number, subscriber in enumerate(subscribers):
        history = (state[number] for state in states)
        assert all(result in history for result in subscriber.read())
        assert all(one["new_val"] == two["old_val"] for one, two in itertools.pairwise(subscriber.items))
        subscriber.close()
    machine = server.world.machine
    assert (server.live.count, server.live.memory.used_bytes, machine.store.open_views) == (0, 0, 0)
    assert not machine.watched


@pytest.mark.costly
@pytest.mark.parametrize("indexes", [["at"], ["user", "at"], ["both"]], ids="+".join)
@pytest.mark.parametrize("seed", range(3))
def test_page_runs_only_for_the_rows_of_its_user(server, monkeypatch, indexes, seed):
    if seed % 2:
        use_small_budgets(monkeypatch)
    rng, functions = random.Random(seed), {"both": [[r.row["user"], r.row["at"]]]}

    def message(key):
        values = {"user": rng.randrange(6), "at": rng.randrange(1000)}
        return {"id": key} | {
            name: None if rng.random() < 0.3 else one for name, one in values.items() if rng.random() < 0.9
        }

    rows = {key: message(key) for key in range(90)}
    server.world.make_table("u", list(rows.values()))
    for name in indexes:
        server.run(U.index_create(name, *functions.get(name, ())))
    direction = rng.choice([r.asc, r.desc])
    pages = [U.filter({"user": user}).order_by(direction("at")).limit(3) for user in range(3)]
    subscribers = [Subscriber(server, page) for page in pages]
    for key in rng.choices(range(120), k=25):
        old, rows[key], runs = rows.get(key, {}), message(key), server.runs()
        server.run(U.get(key).replace(rows[key]))
        assert [one.read()[-1] for one in subscribers] == list(map(server.run, pages))
        assert server.runs() - runs <= len({old.get("user"), rows[key].get("user")} & {0, 1, 2})


def test_plan_that_was_given_up_is_no_dependency(server):
    server.world.make_table("u", [{"id": n, "a": n, "at": n} for n in range(900)])
    server.run([2, [U.index_create("a"), U.index_create("at")]])
    server.run(U.index_wait())
    page = Subscriber(server, U.filter((r.row["a"] >= 0) & (r.row["a"] < 100)).order_by(r.desc("at")).limit(2)["id"])
    runs = server.runs()
    server.run(U.insert({"a": 500, "at": 1000}))
    assert (page.read(), server.runs()) == ([[99, 98]], runs)
    server.run(U.insert({"id": "new", "a": 50, "at": 1000}))
    assert page.read()[-1] == ["new", 99]


def test_query_runs_once_for_all_subscribers_and_only_if_concerned(server):
    first, *others = (Subscriber(server, T.filter(lambda row: row["a"] == 1).sum("id")) for _ in range(3))
    first.close()
    server.run([2, [T.insert({"id": 20, "a": 2}), T.get(0).delete(), r.table_create("other")]])
    server.pass_time()
    assert server.rows_read() == 3
    server.run(T.insert({"id": 10, "a": 1}))
    assert [one.read() for one in others] == [[12, 22]] * 2
    assert server.rows_read() == 3 + 4


def test_first_result_has_the_writes_that_a_shared_query_still_lacks(server):
    Subscriber(server, T.count())
    server.run(T.get(0).delete())
    assert Subscriber(server, T.count()).read() == [8]


def test_options_and_the_form_of_groups(server):
    groups = Subscriber(server, T.between(0, 1).group("a").count(), live=False, squash="live")
    assert groups.read() == [[{"group": 0, "reduction": 1}]]
    row = Subscriber(server, T.get(20), {"profile": True}, include_states=True, include_types=True)
    for write in T.insert({"id": 20}), T.get(20).update({"a": 1}), T.get(20).delete():
        server.run(write)
        row.read()
    assert [item["type"] for item in row.items] == ["state", "initial", "state", "add", "change", "remove"]


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        (T.filter(r.row["a"] < r.now()), "changes without a write"),
        (T.sample(1), "changes without a write"),
        (r.uuid(), "changes without a write"),
        (T.delete(), "executed again"),
        (r.js("1"), "rows alone"),
        (r.table_list(), "rows alone"),
        (T.index_list(), "`index_list` cannot"),
        (T.changes().limit(1), "never ends"),
        (r.db(r.expr("rethink") + "db").table("users").count(), "system table"),
        (r.range(), "infinite"),
        (r.range(200).map(lambda _: T.sum("a")).sum().default(0), "`limits.live_rows`"),
        (r.range(5000), "`limits.live_bytes`"),
        (r.range(5000).coerce_to("array"), "`limits.live_bytes`"),
    ],
)
def test_refusal_gives_the_reason(server, query, reason):
    assert reason in Subscriber(server, query).error
    assert (server.live.count, server.run(T.count())) == (0, 9)


def test_memory_limit_ends_only_the_query_that_exceeds_it():
    server = LiveServer(LiveLimits(rows=1000, result_bytes=100_000, memory_bytes=50_000))
    small, growing = Subscriber(server, T.count()), Subscriber(server, T.get(20))
    server.run(T.insert({"id": 20, "text": "x" * 60_000}))
    assert (small.read(), growing.read()) == ([9, 10], [None])
    assert "`limits.live_memory_bytes`" in growing.error


def test_result_with_an_erased_row_is_not_delivered(server):
    cursor = server.open_as("admin", T.get(20))
    server.run(T.insert({"id": 20, "secret": 1}))
    server.pass_time()
    erase(server.world, 20)
    assert cursor.first_batch().items == []
    server.pass_time()
    assert cursor.first_batch().items == []


def add_user(server, name, **fields):
    server.run(r.db("rethinkdb").table("users").insert({"id": name, "password": False, **fields}))
    server.run(r.grant(name, {"read": True}))


def test_waiting_result_is_not_delivered_after_a_revocation(server):
    add_user(server, "anna")
    cursor = server.open_as("anna", T.count())
    server.run(T.get(0).delete())
    server.pass_time()
    server.run(T.grant("anna", {"read": False}))
    assert cursor.first_batch().items == []
    server.pass_time()
    with pytest.raises(ReqlPermissionError):
        cursor.first_batch()


def test_later_run_obeys_the_time_limit_of_its_user(server):
    add_user(server, "anna", max_query_seconds=1)
    cursor = server.open_as("anna", T.sum("a"))
    server.read_s = 2
    server.run(T.get(0).delete())
    server.pass_time()
    with pytest.raises(ReqlResourceLimitError, match="max_query_seconds"):
        cursor.first_batch()


def test_partly_applied_entry_is_never_seen(server):
    subscriber, machine = Subscriber(server, T.count()), server.world.machine
    server.run(T.get(0).delete())
    [table_id], machine.time_slice_s = machine.catalog.tables, 0
    effects = [(Kind.PUT_ROW, table_id, primary_key_bytes(key), b'{"id":%d}' % key) for key in range(10, 1110)]
    entry = machine.applied_index + 1, encode(effects, 0)
    while machine.applied_index < entry[0]:
        with suppress(Unfinished):
            machine.apply([entry])
        server.pass_time()
    server.live.on_applied()
    assert subscriber.read() == [9, 1108]


@pytest.mark.slow
def test_overload_delays_neither_the_core_nor_the_small_query_of_another_user(server):
    add_user(server, "anna")
    server.read_s = 0.001
    for number in range(40):
        server.open_as("admin", T.count() + number)
    for number in range(3):
        server.open_as("admin", r.range(50 + number).map(lambda _: T.count()).sum())
    small, began_s, server.cpu_s = server.open_as("anna", T.count()), server.clock.seconds(), 0
    for key in range(10, 60):
        server.run(T.insert({"id": key}))
        server.pass_time(0.1)
        assert orjson.loads(small.first_batch().items[-1])["new_val"] == key
    assert 0.25 < server.cpu_s / (server.clock.seconds() - began_s) < 0.35
    assert server.live.delay_s > 0.2
    server.pass_time()
    assert server.live.delay_s == 0
