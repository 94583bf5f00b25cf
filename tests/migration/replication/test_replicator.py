"""The replicator with a fake worker that serves reads from a dict of rows."""

import base64
from itertools import count

import msgspec
import pytest
from twisted.internet.defer import Deferred, succeed

from rewinddb.migration.replication.replicator import LAGGING, MAX_LAG_MS, Replicator
from rewinddb.migration.replication.schema import SOURCES
from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import PUT_ROW, PUT_ROWS, Kind, expand_packed
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.packed_rows import pack_rows
from rewinddb.model.row_digests import row_digest
from rewinddb.server.data.replica import WriteRestrictions

TABLE = {"id": "22222222-2222-4222-8222-222222222222", "db": "shop", "name": "users", "primary_key": "id"}
TABLE |= {"durability": "hard", "write_acks": "majority", "indexes": [], "write_hook": None, "chosen": "shop.users"}
SHOP = {"id": "11111111-1111-4111-8111-111111111111", "name": "shop"}


def key_of(number):
    return primary_key_bytes(number)


def row_of(number, name):
    return d.dumps({"id": number, "name": name})


class Copy:
    def __init__(self):
        self.catalog = Catalog()
        self.read_only = WriteRestrictions()
        self.rows = {}
        self.entries = 0

    def change_catalog(self, change, query):
        effects, result = change(self.catalog, count(self.catalog.next_id).__next__)
        for effect in effects:
            self.catalog.apply(effect)
        return result

    def commit_later(self, effects, query, made=None):
        self.entries += 1
        for effect in expand_packed(effects[0]) if effects[0][0] == PUT_ROWS else effects:
            if effect[0] == PUT_ROW:
                self.rows[effect[2]] = effect[3]
            else:
                del self.rows[effect[2]]
        return lambda: None

    def get_pending_many(self, table_id, keys):
        return [self.rows.get(key) for key in keys]

    def scan(self, table_id, low, high, limit):
        keys = [key for key in sorted(self.rows) if (low is None or key >= low) and (high is None or key < high)]
        return keys[:limit], []


class Fibers:
    current = None

    def __init__(self):
        self.is_busy = False
        self.waiting = []

    def run_task(self, work):
        if not self.is_busy:
            return succeed(work())
        self.waiting.append((work, Deferred()))
        return self.waiting[-1][1]

    def resume(self):
        self.is_busy = False
        for work, done in self.waiting:
            done.callback(work())

    def maybe_yield(self):
        pass


class Source:
    """The worker and the table that it reads."""

    def __init__(self, rows):
        self.rows = rows
        self.done = Deferred()
        self.last_output_s = self.now_s = 0.0
        self.requests = []
        self.read_count = self.taken = 0
        self.now_ms = 1000

    def seconds(self):
        return self.now_s

    def start(self, job, heard):
        self.tell = lambda event, **fields: heard({"event": event, "size": 0, **fields})
        return self

    def send(self, order):
        self.taken += order.get("taken", 0)
        if "ask" in order:
            self.requests.append(order)
            self.read_count += 1

    def kill(self, why):
        pass

    def change(self, number, name, at_ms):
        """Changes a row and delivers the change."""
        key, new = key_of(number), row_of(number, name)
        old, self.rows[key] = self.rows[key], new
        data = base64.b64encode(msgspec.msgpack.encode([(key, old, new)])).decode()
        at_s = self.now_s - (self.now_ms - at_ms) / 1000
        self.tell("changes", table=TABLE["id"], feed=1, at_s=at_s, size=10, data=data)

    def answer(self, limit=100):
        """Serves the pending reads in order."""
        while self.requests and limit:
            limit -= 1
            order = self.requests.pop(0)
            about = {name: order[name] for name in ("table", "feed", "is_comparison")}
            if order["ask"] == "measure":
                self.tell("measured", **about, rows=len(self.rows), last=None)
                continue
            keys = [key_of(key) for key in order["keys"]] if order["ask"] == "rows" else list(self.rows)
            told = [(key, self.rows[key]) for key in keys if key in self.rows]
            if order["ask"] == "range":
                packed = pack_rows([key for key, _ in told], [row for _, row in told])
                self.tell("rows", **about, data=base64.b64encode(packed).decode())
            else:
                if order["ask"] == "digests":
                    told = [(key, row_digest(row)) for key, row in told]
                self.tell("told", **about, data=base64.b64encode(msgspec.msgpack.encode(told)).decode())
            self.tell("answered", **about)


@pytest.fixture
def copy():
    copy = Copy()
    source = {"id": "main", "url": "rethinkdb://there", "databases": [], "only": [], "max_bytes_per_second": 0}
    copy.catalog.apply((int(Kind.PUT_SYSTEM), SOURCES, "main", {**source, "password_file": "", "tls_ca_file": ""}))
    return copy


@pytest.fixture
def fibers():
    return Fibers()


@pytest.fixture
def source():
    return Source({key_of(number): row_of(number, "same") for number in range(5)})


@pytest.fixture
def replicator(copy, source, fibers):
    document = copy.catalog.documents(SOURCES)["main"]
    replicator = Replicator(document, copy, copy.scan, fibers, source, [], lambda: source.now_ms)
    everything = {
        "all_databases": [SHOP["id"]],
        "doubtful_databases": [],
        "all_tables": [TABLE["id"]],
        "unavailable": [],
        "missing": [],
    }
    everything |= {"users": {}, "users_error": None}
    source.tell("catalog", databases=[SHOP], tables=[TABLE], **everything)
    source.tell("opened", table=TABLE["id"], feed=1, rows=5)
    source.answer()
    [table] = replicator.tables.values()
    assert table.since_ms == 1000
    assert copy.rows == source.rows
    return replicator


def test_comparison_finds_and_repairs_differences(copy, source, replicator):
    [table] = replicator.tables.values()
    copy.rows[key_of(1)] = row_of(1, "other")
    del copy.rows[key_of(2)]
    copy.rows[key_of(9)] = row_of(9, "mine")
    source.now_ms = 50_000
    while table.compared is None:
        replicator.compare([TABLE["id"]])
        source.answer()
        source.now_s += 1
        assert source.now_s < 60
    assert set(table.compared.different) == {key_of(1), key_of(2), key_of(9)}
    assert table.compared.rows == 6
    assert table.compared.is_whole
    assert replicator.failure is None
    assert copy.rows == source.rows
    assert (table.last_in_sync_ms, table.since_ms) == (1000, source.now_ms)


@pytest.mark.parametrize("answers", [0, 1])
def test_cancelled_comparison_stops_reading(source, replicator, answers):
    [table] = replicator.tables.values()
    replicator.compare([TABLE["id"]])
    source.answer(answers)
    replicator.compare([])
    source.answer()
    assert (table.comparison is None and table.compared is None) or answers == 2
    read_count = source.read_count
    replicator.compare([])
    assert source.read_count == read_count
    replicator.compare([TABLE["id"]])
    source.answer()
    assert table.compared is not None


def test_comparison_finishes_when_feed_resolves_last_mismatch(copy, source, replicator):
    [table] = replicator.tables.values()
    old, source.rows[key_of(1)] = source.rows[key_of(1)], row_of(1, "new")  # the feed delivers it later
    replicator.compare([TABLE["id"]])
    source.answer()
    assert table.compared is None
    source.rows[key_of(1)] = old
    source.change(1, "new", 1000)
    assert table.compared is not None
    assert table.compared.different == {}


def test_queued_changes_are_batched(copy, source, replicator, fibers):
    entries = copy.entries
    fibers.is_busy = True
    for number in range(5):
        source.change(number, "new", 1000)
    source.change(0, "newer", 1000)
    assert copy.entries == entries
    fibers.resume()
    assert copy.entries == entries + 2  # each version is in an entry of its own
    assert copy.rows == source.rows
    assert source.taken == 60


def test_lagging_table_is_out_of_sync(source, replicator):
    [table] = replicator.tables.values()
    source.now_ms = 100_000
    source.change(1, "on time", 99_000)
    assert table.since_ms == 1000
    source.change(1, "late", 80_000)
    assert (table.since_ms, table.last_in_sync_ms, table.feed_error) == (None, 80_000, LAGGING)
    source.tell("alive")
    assert table.since_ms is None
    source.now_ms += MAX_LAG_MS
    source.tell("alive")
    assert (table.since_ms, table.feed_error) == (source.now_ms, "")

    source.change(1, "late", 80_000)
    source.change(1, "less late", source.now_ms - MAX_LAG_MS + 1)
    assert table.since_ms is None
    source.change(1, "on time", source.now_ms)
    assert table.since_ms == source.now_ms


def test_table_does_not_become_in_sync_after_stop(source, replicator, monkeypatch):
    [table] = replicator.tables.values()
    source.tell("closed", table=TABLE["id"], feed=1, why="a failover")
    assert table.since_ms is None
    monkeypatch.setattr(replicator._writer, "drain", lambda: replicator.stop("the server stops"))  # while it waits
    source.tell("opened", table=TABLE["id"], feed=2, rows=5)
    source.answer()
    assert replicator.failure == "the server stops"
    assert table.since_ms is None


def test_wall_clock_jump_does_not_cause_lag(source, replicator):
    [table] = replicator.tables.values()
    for leap_ms in (-600_000, 86_400_000):
        source.now_ms += leap_ms
        source.change(1, f"after {leap_ms}", source.now_ms - 20)
        source.answer()
        assert (table.delay_ms, table.feed_error) == (20, "")
