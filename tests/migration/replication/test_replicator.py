"""A follower with a child that answers at once from a source's rows: what a comparison finds is told and mended."""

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
from rewinddb.server.data.read_only import WriteRestrictions

TABLE = {"id": "22222222-2222-4222-8222-222222222222", "db": "shop", "name": "users", "primary_key": "id"}
TABLE |= {"durability": "hard", "write_acks": "majority", "indexes": [], "write_hook": None, "chosen": "shop.users"}
SHOP = {"id": "11111111-1111-4111-8111-111111111111", "name": "shop"}


def key_of(number):
    return primary_key_bytes(number)


def row_of(number, name):
    return d.dumps({"id": number, "name": name})


class Copy:
    """The data here, of one table."""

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

    def go_on(self):
        self.is_busy = False
        for work, done in self.waiting:
            done.callback(work())

    def maybe_yield(self):
        """Nobody else is there."""


class Source:
    """The child process and the table that it reads, which does not change."""

    def __init__(self, rows):
        self.rows = rows
        self.done = Deferred()
        self.last_output_s = self.now_s = 0.0
        self.requests = []
        self.asked = self.taken = 0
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
            self.asked += 1

    def kill(self, why):
        """It says nothing more."""

    def change(self, number, name, at_ms):
        """The feed tells of a row that was changed."""
        key, new = key_of(number), row_of(number, name)
        old, self.rows[key] = self.rows[key], new
        data = base64.b64encode(msgspec.msgpack.encode([(key, old, new)])).decode()
        at_s = self.now_s - (self.now_ms - at_ms) / 1000
        self.tell("changes", table=TABLE["id"], feed=1, at_s=at_s, size=10, data=data)

    def answer(self, most=100):
        """One question after the other, until there are no more."""
        while self.requests and most:
            most -= 1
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
def follower(copy, source, fibers):
    """One whose table is in step."""
    document = copy.catalog.documents(SOURCES)["main"]
    follower = Replicator(document, copy, copy.scan, fibers, source, [], lambda: source.now_ms)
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
    [table] = follower.tables.values()
    assert table.since_ms == 1000
    assert copy.rows == source.rows
    return follower


def test_a_comparison_finds_what_differs_and_the_copy_becomes_right(copy, source, follower):
    [table] = follower.tables.values()
    copy.rows[key_of(1)] = row_of(1, "other")
    del copy.rows[key_of(2)]
    copy.rows[key_of(9)] = row_of(9, "mine")
    source.now_ms = 50_000
    while table.compared is None:
        follower.compare([TABLE["id"]])
        source.answer()
        source.now_s += 1
        assert source.now_s < 60
    assert set(table.compared.different) == {key_of(1), key_of(2), key_of(9)}
    assert table.compared.rows == 6
    assert table.compared.is_whole
    assert follower.failure is None
    assert copy.rows == source.rows
    assert (table.last_in_sync_ms, table.since_ms) == (1000, source.now_ms)


@pytest.mark.parametrize("answers", [0, 1])
def test_a_comparison_that_is_called_off_asks_nothing_more(source, follower, answers):
    [table] = follower.tables.values()
    follower.compare([TABLE["id"]])
    source.answer(answers)
    follower.compare([])
    source.answer()
    assert (table.comparison is None and table.compared is None) or answers == 2
    asked = source.asked
    follower.compare([])
    assert source.asked == asked
    follower.compare([TABLE["id"]])
    source.answer()
    assert table.compared is not None


def test_a_comparison_ends_when_the_feed_tells_the_last_row_that_was_in_doubt(copy, source, follower):
    [table] = follower.tables.values()
    old, source.rows[key_of(1)] = source.rows[key_of(1)], row_of(1, "new")  # which the feed tells a moment later
    follower.compare([TABLE["id"]])
    source.answer()
    assert table.compared is None
    source.rows[key_of(1)] = old
    source.change(1, "new", 1000)
    assert table.compared is not None
    assert table.compared.different == {}


def test_changes_that_have_waited_are_written_together(copy, source, follower, fibers):
    entries = copy.entries
    fibers.is_busy = True
    for number in range(5):
        source.change(number, "new", 1000)
    source.change(0, "newer", 1000)
    assert copy.entries == entries
    fibers.go_on()
    assert copy.entries == entries + 2  # each version is in an entry of its own
    assert copy.rows == source.rows
    assert source.taken == 60


def test_a_copy_that_is_written_too_late_is_not_in_step(source, follower):
    [table] = follower.tables.values()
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


def test_a_copy_does_not_come_into_step_once_following_has_ended(source, follower, monkeypatch):
    [table] = follower.tables.values()
    source.tell("closed", table=TABLE["id"], feed=1, why="a failover")
    assert table.since_ms is None
    monkeypatch.setattr(follower._writer, "drain", lambda: follower.stop("the server stops"))  # while it waits
    source.tell("opened", table=TABLE["id"], feed=2, rows=5)
    source.answer()
    assert follower.failure == "the server stops"
    assert table.since_ms is None


def test_a_clock_that_leaps_makes_no_change_late(source, follower):
    """The child and the server compare their uptimes."""
    [table] = follower.tables.values()
    for leap_ms in (-600_000, 86_400_000):
        source.now_ms += leap_ms
        source.change(1, f"after {leap_ms}", source.now_ms - 20)
        source.answer()
        assert (table.delay_ms, table.feed_error) == (20, "")
