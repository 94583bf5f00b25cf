"""Queries, index builds and applied entries on a cold cache: same results, and no reads on the serving thread."""

import queue
import random
import shutil
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet.task import Clock

from rewinddb.consensus.messages import Entry, EntryKind
from rewinddb.consensus.raftlog import Unreadable
from rewinddb.model.errors import Overloaded, ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.data.disk_reads import WARM_PERIOD_TICKS, DiskReads, PrefetchingMachine
from rewinddb.server.data.index_building import IndexBuildScheduler
from rewinddb.storage.machine import Machine
from rewinddb.storage.prefetch import MISS_STREAK
from rewinddb.storage.read_threads import ReadThreads
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.reql.conftest import SmallWorld

IO = Path("/proc/thread-self/io")
pytestmark = pytest.mark.skipif(not IO.exists(), reason="needs the I/O counters of Linux")

ROWS = 1200
BLOCK_BYTES = 16 << 10
SETTINGS = RocksSettings(cache_bytes=64 << 20, compacts=False)
table, unique = r.table("t"), r.table("u")


def name_of(number):
    """A long key, so that the index has many blocks."""
    return random.Random(str(number)).randbytes(300).hex()


def read_bytes():
    return int(IO.read_text().split()[1])


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """A table with an index and one with a unique index, each spread over two files."""
    directory = tmp_path_factory.mktemp("disk") / "rows"
    machine = Machine(RocksEngine(directory, SETTINGS), index_function)
    world, rng = SmallWorld(machine), random.Random(1)
    world.make_table("t", [])
    world.run(table.index_create("group"))
    while machine.build_step():
        pass
    world.make_table("u", [])
    world.run(unique.index_create("name", unique=True))
    for half in (0, 1):
        rows = [{"id": n, "group": n % 400, "text": rng.randbytes(500).hex()} for n in range(half, ROWS, 2)]
        world.run(table.insert(r.json(orjson.dumps(rows).decode())))
        world.run(unique.insert([{"id": n, "name": name_of(n)} for n in range(half, ROWS, 2)]))
        machine.flush()
    machine.close()
    return directory


class Driver(QueryEntryPoint):
    """Starts queries as a connection does. An outcome is a list that receives the result or the error."""

    def __init__(self, server):
        super().__init__(server.world.evaluator, server.fibers)
        self.world = server.world
        self.fiber_count = 0

    def send(self, query, user="admin"):
        self.outcome = outcome = []
        text = self.start(
            1, ReQLEncoder().encode([1, query, {}]).encode(), self.world.context(user, accepts_deferred=True)
        )
        if text is not None:
            outcome.append(orjson.loads(text))
        return outcome

    def _adopt(self, token, body, context):
        return SimpleNamespace(body=body, context=context, outcome=self.outcome, fiber=None)

    def _evaluate(self, query):
        self.fiber_count += 1
        return self.world.evaluator.start(query.body, query.context)

    def _answered(self, query, answer, error):
        query.outcome.append(error or orjson.loads(answer.items[0]))


class ColdServer:
    """Runs queries in fibers on a copy of `files`, with nothing cached."""

    def __init__(self, files, directory, is_slow):
        self.machine = Machine(RocksEngine(shutil.copytree(files, directory), SETTINGS), index_function)
        self.clock = Clock()
        self.fibers = FiberPool(self.clock)
        self.world = SmallWorld(self.machine, fibers=self.fibers)
        self.calls = queue.SimpleQueue()
        self.table_id = next(iter(self.machine.catalog.tables))
        self.driver = Driver(self)
        if is_slow:
            self.world.disk = self.disk = DiskReads(self.machine, self.calls.put)
            self.machine.engine.latency.assume_slow(3600)
            # The first scan opens the files for probes.
            self.run(table.between(-2, -1).count())

    def start(self, query):
        outcome = []
        self.fibers.run_task(lambda: self.world.run(query)).addBoth(outcome.append)
        return outcome

    def serve_until(self, condition):
        while not condition():
            if self.clock.getDelayedCalls():
                self.clock.advance(0)
            else:
                self.calls.get(timeout=60)()

    def run(self, query):
        outcome = self.start(query)
        self.serve_until(lambda: outcome)
        return outcome[0]

    def ask(self, query, user="admin"):
        outcome = self.driver.send(query, user)
        self.serve_until(lambda: outcome)
        return outcome[0]

    def hold_loads(self, monkeypatch):
        """Makes loads report their end only when the test calls the functions in the returned list."""
        ended, prefetcher = [], self.machine.engine.prefetcher

        def held(start):
            def load(*arguments):
                reported = []
                start(*arguments[:-1], lambda: reported.append(True))
                ended.append(lambda: (self.serve_until(lambda: reported), arguments[-1]()))

            return load

        for name in ("load_keys", "start"):
            monkeypatch.setattr(prefetcher, name, held(getattr(prefetcher, name)))
        return ended


@pytest.fixture
def cold(files, tmp_path):
    servers = []

    def start(is_slow=True):
        servers.append(ColdServer(files, tmp_path / str(len(servers)), is_slow))
        return servers[-1]

    yield start
    for server in servers:
        server.machine.close()


SCATTERED = list(range(100, ROWS, 53))
QUERIES = {
    "get": table.get(700),
    "get_all": table.get_all(*SCATTERED),
    "lookup": table.get_all(150, 250, 399, index="group"),
    "index range": table.between(100, 200, index="group"),
    "range": table.between(301, 900).sum("group"),
    "sorted ties": table.order_by("id", index="group").limit(100),
    "join": r.expr([{"n": n} for n in SCATTERED]).eq_join("n", table).zip(),
    "update": table.get(700).update({"group": 1}, return_changes=True),
    "delete": table.get(901).delete(),
    "insert": table.insert({"id": 700}),
    "bulk insert": table.insert([{"id": n} for n in SCATTERED]),
    "upsert": table.insert([{"id": n} for n in SCATTERED], conflict="update", return_changes="always"),
    "generated keys": table.insert([{"n": n} for n in range(300)]),
    "range update": table.between(301, 600).update({"n": 1}),
    "unique insert": unique.insert({"id": -1, "name": name_of(-1)}),
    "unique duplicate": unique.insert({"id": -1, "name": name_of(700)}),
    "unique bulk insert": unique.insert([{"id": -n, "name": name_of(n * 3)} for n in SCATTERED]),
    "unique update": unique.get(700).update({"name": name_of(-1)}),
    "unique update with changes": unique.get(700).update({"name": name_of(-1)}, return_changes=True),
    "unique range update": unique.between(700, 720).update({"name": r.row["name"].slice(9)}),
    "write from a view": table.between(100, 300, index="group").update({"group": r.row["group"] + 1}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", QUERIES)
def test_query_has_the_same_result_without_reading_on_the_serving_thread(cold, name):
    plain, prefetching = cold(is_slow=False), cold()
    expected = plain.run(QUERIES[name])
    before = read_bytes()
    assert prefetching.run(QUERIES[name]) == expected
    assert read_bytes() - before < BLOCK_BYTES // 2
    assert prefetching.run(table.union(unique, interleave=False)) == plain.run(table.union(unique, interleave=False))


@pytest.mark.slow
def test_reverse_scan_reads_little_on_the_serving_thread(cold):
    server = cold()
    before = read_bytes()
    assert server.run(table.order_by(index=r.desc("id"))["id"]) == list(reversed(range(ROWS)))
    assert read_bytes() - before < ROWS * 1000 // 10


def test_waits_for_the_disk_do_not_shrink_the_chunks_of_a_scan(cold, monkeypatch):
    server, waits = cold(), []
    start = server.machine.engine.prefetcher.start
    monkeypatch.setattr(server.machine.engine.prefetcher, "start", lambda *load: waits.append(start(*load)))
    monkeypatch.setattr(server.world, "seconds", lambda: 0.05 * len(waits))
    assert server.run(table.between(300, 600)["id"]) == list(range(300, 600))
    assert len(waits) <= 4


def test_cached_query_does_not_wait_for_an_uncached_one(cold):
    server = cold()
    server.run(table.get(300))
    waiting = server.start(table.get(900)["id"])
    assert server.start(table.get(300)["id"]) == [300] and not waiting
    server.serve_until(lambda: waiting)
    assert waiting == [900]


def test_gets_skip_the_block_cache_only_while_they_miss_it(cold):
    server = cold()
    server.ask(table.get(0))
    scattered = range(50, 1050, 50)
    assert [server.ask(table.get(key))["id"] for key in scattered] == list(scattered)
    waited = []
    for key in scattered[:-1]:  # the next row of the file is usually in the same block
        outcome = server.driver.send(table.get(key + 2))
        waited.append(not outcome)
        server.serve_until(partial(bool, outcome))
        assert outcome[0]["id"] == key + 2
    assert waited[0] and waited[MISS_STREAK:].count(False) > len(waited[MISS_STREAK:]) / 2


@pytest.mark.slow
def test_scans_of_a_table_are_checked_unless_it_had_only_hits_for_a_period(cold):
    server = cold()
    for is_cold in (True, False):
        for _ in range(20):
            server.run(table.between(0, 200).sum("id"))
        for _ in range(WARM_PERIOD_TICKS):
            server.disk.tick()
        assert server.disk.is_cold(server.table_id) == is_cold
    server.run(table.get(900))
    assert server.disk.is_cold(server.table_id)


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_queries_on_a_row_keep_their_order_whichever_load_ends_first(cold, monkeypatch, seed):
    server, rng = cold(), random.Random(seed)
    expected = {key: [] for key in SCATTERED[:6]}
    outcomes, reads, loads = [], [], server.hold_loads(monkeypatch)
    for number in range(40):
        key, other = rng.sample(sorted(expected), 2)
        if number % 4 == 0:
            rows = [{"id": one, "seen": [number]} for one in (key, other)]
            merge = lambda _, old, new: old.merge({"seen": old["seen"].default([]).add(new["seen"])})  # noqa: E731
            outcomes.append(server.start(table.insert(rows, conflict=merge)))
            expected[other].append(number)
        else:
            outcomes.append(server.start(table.get(key).update({"seen": r.row["seen"].default([]).append(number)})))
        expected[key].append(number)
        reads.append((server.start(table.get(key)["seen"]), number))
    while loads:
        loads.pop(rng.randrange(len(loads)))()
    server.serve_until(lambda: all(outcomes) and all(outcome for outcome, _ in reads))
    written = {key: seen for key, seen in expected.items() if seen}  # the load of any other row would be held
    assert {key: server.run(table.get(key)["seen"]) for key in written} == written
    assert all(number in outcome[0] for outcome, number in reads)


@pytest.mark.parametrize("seed", range(5))
def test_writes_to_a_row_keep_their_order_while_they_wait_for_a_unique_index(cold, monkeypatch, seed):
    server, rng = cold(), random.Random(seed)
    outcomes, loads = [], server.hold_loads(monkeypatch)
    for number in range(12):
        change = {"seen": r.row["seen"].default([]).append(number), "name": name_of(-1 - rng.randrange(4))}
        if rng.random() < 0.3:
            del change["name"]
        outcomes.append(server.start(unique.get(700).update(change, return_changes=rng.random() < 0.5)))
    while not all(outcomes):
        server.serve_until(lambda: loads or all(outcomes))
        if loads:
            loads.pop(rng.randrange(len(loads)))()
    assert server.run(unique.get(700)["seen"]) == list(range(12))


def test_unique_key_that_is_taken_during_the_load_is_refused(cold, monkeypatch):
    server = cold()
    loads = server.hold_loads(monkeypatch)
    outcomes = [server.start(unique.insert({"id": key, "name": name_of(-1)})) for key in (-1, -2)]
    while loads:
        loads.pop()()
    assert [(result["inserted"], result["errors"]) for (result,) in outcomes] == [(0, 1), (1, 0)]


@pytest.mark.parametrize("query", [table.get(700), table.between(300, 400), table.get(700).update({"n": 1})])
def test_table_that_is_dropped_during_a_load_does_not_look_empty(cold, query):
    server = cold()
    outcome = server.start(query)
    server.world.apply((Kind.DROP_TABLE, server.table_id))
    server.serve_until(lambda: outcome)
    assert outcome[0].check(ReqlOpFailedError)


INLINE_READS = {
    "get": table.get,
    "field": lambda key: table.get(key)["group"],
    "lookup": lambda key: table.get_all(key % 400, index="group").nth(0)["id"],
}


def compiled(server, name, user="admin"):
    """A read of uncached rows whose shape the server knows."""
    server.ask(INLINE_READS[name](1), user)
    server.driver.fiber_count = 0
    return INLINE_READS[name](700)


@pytest.mark.parametrize("name", INLINE_READS)
def test_short_read_waits_for_the_disk_without_a_fiber(cold, name):
    server = cold()
    query = compiled(server, name)
    expected = cold(is_slow=False).ask(query)
    before = read_bytes()
    assert server.ask(query) == expected
    assert read_bytes() - before < BLOCK_BYTES // 2 and server.driver.fiber_count == 0


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("name", INLINE_READS)
def test_short_read_fails_if_its_table_goes_during_the_load(cold, name, is_replaced):
    server = cold()
    outcome = server.driver.send(compiled(server, name))
    server.world.apply((Kind.DROP_TABLE, server.table_id))
    if is_replaced:
        server.world.make_table("t", [{"id": 700, "group": 0}])
    server.serve_until(lambda: outcome)
    assert isinstance(outcome[0], ReqlOpFailedError)


@pytest.mark.parametrize("name", INLINE_READS)
def test_short_read_fails_if_its_permission_is_revoked_during_the_load(cold, name):
    server = cold()
    server.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    server.run(r.grant("ann", {"read": True}))
    outcome = server.driver.send(compiled(server, name, "ann"), "ann")
    assert server.start(r.grant("ann", {"read": False})) and not outcome
    server.serve_until(lambda: outcome)
    assert isinstance(outcome[0], ReqlPermissionError)


def test_scan_fails_if_its_permission_is_revoked_during_the_load(cold):
    server = cold()
    server.run(r.db("rethinkdb").table("users").insert({"id": "ann", "password": False}))
    server.run(r.grant("ann", {"read": True}))
    outcome = server.driver.send(table.between(700, 703), "ann")
    assert server.start(r.grant("ann", {"read": False})) and not outcome
    server.serve_until(lambda: outcome)
    assert isinstance(outcome[0], ReqlPermissionError)


@pytest.mark.parametrize("name", INLINE_READS)
def test_short_read_is_not_answered_inline_once_the_lease_has_expired(cold, name):
    server = cold()
    outcome = server.driver.send(compiled(server, name))
    server.world.log.has_lease = False
    server.serve_until(lambda: outcome)
    assert server.driver.fiber_count == 1


def test_row_that_is_written_during_its_load_is_not_cached_in_its_old_version(cold):
    server = cold()
    outcome = server.driver.send(compiled(server, "get"))
    server.calls.get_nowait()()  # starts the job
    deliver = server.calls.get(timeout=60)  # the thread has read the old row
    server.world.apply((PUT_ROW, server.table_id, primary_key_bytes(700), b'{"id":700}'))
    deliver()
    server.serve_until(lambda: outcome)
    assert outcome == [{"id": 700}] == [server.ask(table.get(700))]


@pytest.mark.parametrize("name", ["get", "field"])
def test_read_does_not_see_a_write_that_was_sent_after_it(cold, monkeypatch, name):
    server = cold()
    query, loads = compiled(server, name), server.hold_loads(monkeypatch)
    expected = cold(is_slow=False).ask(query)
    read, written = server.driver.send(query), server.driver.send(table.get(700).update({"group": -1}))
    while loads:
        loads.pop()()
    assert read == [expected] and written[0]["replaced"] == 1


def test_gets_of_one_loop_iteration_share_their_threads(cold, monkeypatch):
    server, jobs = cold(), []
    compiled(server, "get")
    submit = ReadThreads.submit
    monkeypatch.setattr(ReadThreads, "submit", lambda *arguments: jobs.append(submit(*arguments)))
    server.machine.engine.latency.depth = 2
    outcomes = [server.driver.send(table.get(key)) for key in SCATTERED]
    server.serve_until(lambda: all(outcomes))
    assert [outcome[0]["id"] for outcome in outcomes] == SCATTERED and len(jobs) == 2


def test_new_engine_is_prefetched_at_once(cold, files, tmp_path):
    server = cold()
    server.machine.switch(RocksEngine(shutil.copytree(files, tmp_path / "next"), SETTINGS)).close()
    before = read_bytes()
    assert server.run(table.get(700)["id"]) == 700
    assert read_bytes() - before < BLOCK_BYTES // 2


def test_index_build_reads_in_threads(cold):
    server, failures = cold(), []
    server.run(table.index_create("copy", lambda row: row["id"]))
    before = read_bytes()
    IndexBuildScheduler(
        server.machine, server.clock, server.fibers, failures.append, server.disk.plan_index_build
    ).wake()
    server.serve_until(lambda: failures or not server.machine.builds.waiting)
    assert not failures and read_bytes() - before < 2 * BLOCK_BYTES
    assert server.run(table.order_by(index="copy")["id"]) == list(range(ROWS))


class Log:
    def __init__(self, first, payloads):
        self.all = [Entry(index, 1, EntryKind.NORMAL, data) for index, data in enumerate(payloads, first)]

    def first_index(self):
        return self.all[0].index

    def last_index(self):
        return self.all[-1].index

    def entries(self, low, high, max_bytes):
        return [entry for entry in self.all if low <= entry.index < high][:4]


def test_follower_loads_the_old_rows_of_later_entries_together(cold, monkeypatch):
    server, loads, ended = cold(), [], []
    start = server.machine.engine.prefetcher.load_keys

    def counted(keys, keeps, soon, done):
        loads.append(keys)
        start(keys, keeps, soon, lambda: ended.append(done()))

    monkeypatch.setattr(server.machine.engine.prefetcher, "load_keys", counted)
    payloads = [encode([(DELETE_ROW, server.table_id, primary_key_bytes(key))], 0) for key in SCATTERED]
    log = Log(server.machine.applied_index + 1, payloads)
    follower = PrefetchingMachine(server.machine, server.disk, log, lambda: False)
    before = read_bytes()
    with pytest.raises(Overloaded):
        follower.apply([(log.all[0].index, payloads[0])])
    server.serve_until(lambda: len(ended) == len(loads))  # that one call has started them all
    for entry in log.all:
        follower.apply([(entry.index, entry.data)])
    assert read_bytes() - before < BLOCK_BYTES // 2
    assert server.machine.store.count(server.table_id) == ROWS - len(SCATTERED)


def test_follower_applies_an_entry_although_it_cannot_read_ahead(cold):
    server = cold()
    payload = encode([(DELETE_ROW, server.table_id, primary_key_bytes(SCATTERED[0]))], 0)
    log = Log(server.machine.applied_index + 1, [payload])
    log.entries = Mock(side_effect=Unreadable)
    PrefetchingMachine(server.machine, server.disk, log, lambda: False).apply([(log.all[0].index, payload)])
    assert server.machine.store.count(server.table_id) == ROWS - 1


@pytest.mark.parametrize(("condition", "is_advised"), [(r.row["text"] != "a", False), (r.row["text"] == "a", True)])
def test_first_index_advice_rests_on_a_sample(cold, condition, is_advised):
    server = cold()
    before = read_bytes()
    server.run(table.filter(condition).count())
    assert read_bytes() - before < BLOCK_BYTES
    assert any(totals.advice for totals in server.world.query_stats.snapshot()) == is_advised
