"""The order of read requests, range estimation, pacing and failures."""

import queue
import threading
from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.migration.replication.worker import outbox, range_reader
from rewinddb.migration.replication.worker.feeds import PERSISTENT_ERROR_DELAY_S, REOPEN_DELAY_S
from rewinddb.migration.replication.worker.outbox import EventOutbox
from rewinddb.migration.replication.worker.pacing import THROTTLED_BATCH_ROWS
from rewinddb.migration.replication.worker.range_reader import RETHINKDB_CPU_SHARDS, RangeReader
from rewinddb.migration.replication.worker.throttle import MIN_SAMPLES
from rewinddb.model.errors import RewindError
from rewinddb.model.keys import key_from_bytes
from tests.backup.small_peer import SmallPeer

FEED = 7
WAIT_S = 20


class Harness:
    """A range reader on a table with these keys, and its server. Sleeping takes no time."""

    def __init__(self, monkeypatch, keys=range(30), is_used=None, max_bytes_per_s=0):
        self.peer, self.events, self.restarts, self.kept = SmallPeer(), queue.SimpleQueue(), queue.SimpleQueue(), []
        self.peer.sent = SimpleNamespace(total=0)
        self.peer.make_table("t", [{"key": key} for key in keys], primary_key="key")
        self.listens, self.failure, self.now_s = threading.Event(), None, 0.0
        self.listens.set()
        monkeypatch.setattr(range_reader, "enable_keepalive", self.kept.append)
        monkeypatch.setattr(range_reader, "read_rows", self._initial_values)
        monkeypatch.setattr(range_reader, "time", SimpleNamespace(monotonic=lambda: self.now_s, sleep=self._sleep))
        monkeypatch.setattr(range_reader, "monotonic_seconds", range_reader.time.monotonic)
        if is_used is not None:
            monkeypatch.setattr(range_reader.ForeignLoad, "is_present", lambda others: is_used[0])
        table = {"primary_key": "key"}
        feed = SimpleNamespace(number=FEED, table=table, query=lambda: r.table("t"), restart=self.restarts.put)
        self.outbox = EventOutbox(self)
        self.reader = RangeReader(self.peer, {"t": feed}, self.outbox, max_bytes_per_s, full_speed=is_used is None)

    def _initial_values(self, connection, feed, options):
        if self.failure is not None:
            raise self.failure
        yield [b'{"new_val":{"key":%d}}' % row["key"] for row in feed._args[0].run(connection)]
        yield [b'{"state":"ready"}']
        raise AssertionError("a real feed would block here")

    def _sleep(self, seconds):
        self.now_s += seconds

    def send_event(self, event, size, data=None, **fields):
        self.outbox.acknowledge(size)
        if data is None:
            self.events.put({"event": event, **fields})
            self.listens.wait(WAIT_S)

    def ask(self, name, **fields):
        self.reader.ask({"ask": name, "table": "t", "feed": FEED, "is_comparison": False, **fields})

    def next_event(self):
        return self.events.get(timeout=WAIT_S)

    def answer(self, name, **fields):
        self.ask(name, **fields)
        return self.next_event()

    def end_after(self, after):
        """Returns where the next five rows end, and whether the source was queried for that."""
        self.peer.asked.clear()
        last = self.answer("measure", after=after, rows=5)["last"]
        return key_from_bytes(bytes.fromhex(last)), bool(self.peer.asked)


def test_range_ends_have_priority_and_stale_reads_are_dropped(monkeypatch):
    harness = Harness(monkeypatch)
    harness.listens.clear()
    assert harness.answer("rows", keys=[1]) == {"event": "answered", "table": "t", "feed": FEED, "is_comparison": False}
    harness.ask("range", after=None, upto=3, is_comparison=True)
    harness.ask("rows", keys=[1], feed=FEED - 1)
    harness.ask("rows", keys=[1], table="dropped")
    harness.ask("rows", keys=[2])
    harness.ask("measure", after=None, rows=5, is_comparison=True)
    harness.ask("measure", after=None, rows=5)
    harness.listens.set()
    next_event = [harness.next_event() for _ in range(4)]
    assert [(told["event"], told["is_comparison"], told["feed"]) for told in next_event] == [
        (event, is_comparison, FEED) for event in ("measured", "answered") for is_comparison in (True, False)
    ]
    assert harness.kept == harness.peer.connections and len(harness.kept) == 1


@pytest.mark.parametrize(("gap", "ends"), [(0, (24, False)), (100, (119, True))])
def test_range_ends_are_estimated_until_a_range_is_short(monkeypatch, gap, ends):
    harness = Harness(monkeypatch, [*range(15), *range(15 + gap, 30 + gap)])
    assert [harness.end_after(after) for after in (None, 4, 9, 14)] == [(4, True), (9, True), (14, True), (19, False)]
    for name, fields in (
        ("rows", {"keys": [1]}),
        ("range", {"after": 200, "upto": None}),
    ):  # these do not affect the estimate
        assert harness.answer(name, **fields)["event"] == "answered"
    harness.answer("range", after=14, upto=19)
    assert harness.end_after(19) == ends


@pytest.mark.parametrize(
    ("failure", "why", "pause_s"),
    [
        (ReqlOpFailedError("The primary replica is away."), "The primary replica is away.", REOPEN_DELAY_S),
        (RewindError("It dropped changes.", "No hint."), "It dropped changes.", REOPEN_DELAY_S),
        (
            outbox.DocumentTooLarge("It is large.", "Make it smaller."),
            "It is large. Make it smaller.",
            PERSISTENT_ERROR_DELAY_S,
        ),
    ],
)
def test_failure_restarts_feed_and_disables_estimation(monkeypatch, failure, why, pause_s):
    harness = Harness(monkeypatch)
    for after in (None, 4, 9):
        harness.end_after(after)
    harness.failure = failure
    told = harness.answer("rows", keys=[1])
    assert {**told, "why": " ".join(told["why"].split())} == {"event": "unread", "table": "t", "feed": FEED, "why": why}
    assert (harness.restarts.get(timeout=WAIT_S), harness.peer.open_connections) == (pause_s, 0)
    assert harness.end_after(14) == (19, True)


def test_unreachable_source_is_reported_and_retried(monkeypatch):
    harness = Harness(monkeypatch)

    def refuse_once():
        del harness.peer.connect
        raise RewindError("It does not answer.")

    harness.peer.connect = refuse_once
    assert harness.answer("rows", keys=[1])["why"] == "It does not answer."
    assert harness.answer("rows", keys=[1])["event"] == "answered"


@pytest.mark.parametrize(
    ("question", "key"),
    [
        ({"ask": "rows", "keys": [3, 4]}, 3),
        ({"ask": "range", "after": 2, "upto": 5}, 5),
        ({"ask": "range", "after": 28, "upto": None}, 28),
        ({"ask": "range", "after": None, "upto": None}, 0),
    ],
)
def test_probe_targets_the_shard_being_read(monkeypatch, question, key):
    harness = Harness(monkeypatch, is_used=[True])
    assert harness.answer(question["ask"], **question) == {"event": "pace", "is_held_back": True}
    assert harness.next_event()["event"] == "answered"
    probes = harness.peer.asked_of("get")
    assert len(probes) > MIN_SAMPLES and str(probes[-1]) == str(r.table("t").get(key))
    assert harness.kept == harness.peer.connections and len(harness.kept) == 2


def test_throttle_changes_are_reported_and_probe_reconnects(monkeypatch):
    is_used = [True]
    harness = Harness(monkeypatch, is_used=is_used)
    assert [harness.answer("rows", keys=[1])["event"], harness.next_event()["event"]] == ["pace", "answered"]
    harness.peer.connections[-1].close()
    assert harness.answer("rows", keys=[1])["event"] == "answered"
    assert harness.peer.open_connections == 2
    is_used[0], harness.now_s = False, harness.now_s + 60
    assert harness.answer("rows", keys=[1]) == {"event": "pace", "is_held_back": False}
    assert harness.next_event()["event"] == "answered"


def test_rate_limit_is_kept(monkeypatch):
    harness = Harness(monkeypatch, keys=range(10), max_bytes_per_s=len('{"new_val":{"key":0}}'))
    harness.answer("range", after=None, upto=None)
    assert harness.now_s == pytest.approx(10)


@pytest.mark.parametrize(("parts", "answers", "asked_next"), [(8, 17, 8), (4, 33, 16), (4, 32, 8)])
def test_batch_limit_accounts_for_cpu_shards(monkeypatch, parts, answers, asked_next):
    harness, asked = Harness(monkeypatch, is_used=[True]), []

    def read_rows(connection, feed, options):
        asked.append(options["max_batch_rows"])
        if len(asked) == 1:
            batch = [b'{"state":"initializing"}'] * parts * asked[0]
            yield from [batch] * (answers - 1)
            yield [*batch[1:], b'{"state":"ready"}']
        yield [b'{"state":"ready"}']

    monkeypatch.setattr(range_reader, "read_rows", read_rows)
    assert harness.answer("range", after=None, upto=None)["event"] == "pace"
    assert harness.next_event()["event"] == harness.answer("range", after=None, upto=None)["event"] == "answered"
    assert asked == [THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, asked_next]
