"""In which order the server's questions are answered, which are not, and what a failure and a gap change."""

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


class Asking:
    """A reader of a table with these keys, and the server that it answers. A rest takes no time."""

    def __init__(self, monkeypatch, keys=range(30), is_used=None, max_bytes_per_s=0):
        self.peer, self.events, self.restarts, self.kept = SmallPeer(), queue.SimpleQueue(), queue.SimpleQueue(), []
        self.peer.sent = SimpleNamespace(total=0)
        self.peer.make_table("t", [{"key": key} for key in keys], primary_key="key")
        self.listens, self.failure, self.now_s = threading.Event(), None, 0.0
        self.listens.set()
        monkeypatch.setattr(range_reader, "enable_keepalive", self.kept.append)
        monkeypatch.setattr(range_reader, "read_rows", self._initial_values)
        monkeypatch.setattr(range_reader, "time", SimpleNamespace(monotonic=lambda: self.now_s, sleep=self._rest))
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
        raise AssertionError("a feed has no end: whoever reads on waits for ever")

    def _rest(self, seconds):
        self.now_s += seconds

    def send_event(self, event, size, data=None, **fields):
        self.outbox.taken(size)
        if data is None:
            self.events.put({"event": event, **fields})
            self.listens.wait(WAIT_S)

    def ask(self, name, **fields):
        self.reader.ask({"ask": name, "table": "t", "feed": FEED, "is_comparison": False, **fields})

    def heard(self):
        return self.events.get(timeout=WAIT_S)

    def answer(self, name, **fields):
        self.ask(name, **fields)
        return self.heard()

    def end_after(self, after):
        """Where five rows end, and whether the source was asked for that."""
        self.peer.asked.clear()
        last = self.answer("measure", after=after, rows=5)["last"]
        return key_from_bytes(bytes.fromhex(last)), bool(self.peer.asked)


def test_answers_come_in_turn_but_measures_first_and_none_about_a_feed_that_has_ended(monkeypatch):
    asking = Asking(monkeypatch)
    asking.listens.clear()
    assert asking.answer("rows", keys=[1]) == {"event": "answered", "table": "t", "feed": FEED, "is_comparison": False}
    asking.ask("range", after=None, upto=3, is_comparison=True)
    asking.ask("rows", keys=[1], feed=FEED - 1)
    asking.ask("rows", keys=[1], table="dropped")
    asking.ask("rows", keys=[2])
    asking.ask("measure", after=None, rows=5, is_comparison=True)
    asking.ask("measure", after=None, rows=5)
    asking.listens.set()
    heard = [asking.heard() for _ in range(4)]
    assert [(told["event"], told["is_comparison"], told["feed"]) for told in heard] == [
        (event, is_comparison, FEED) for event in ("measured", "answered") for is_comparison in (True, False)
    ]
    assert asking.kept == asking.peer.connections and len(asking.kept) == 1


@pytest.mark.parametrize(("gap", "ends"), [(0, (24, False)), (100, (119, True))])
def test_ends_are_guessed_until_a_range_holds_too_few_rows(monkeypatch, gap, ends):
    asking = Asking(monkeypatch, [*range(15), *range(15 + gap, 30 + gap)])
    assert [asking.end_after(after) for after in (None, 4, 9, 14)] == [(4, True), (9, True), (14, True), (19, False)]
    for name, fields in (("rows", {"keys": [1]}), ("range", {"after": 200, "upto": None})):  # these say nothing of it
        assert asking.answer(name, **fields)["event"] == "answered"
    asking.answer("range", after=14, upto=19)
    assert asking.end_after(19) == ends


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
def test_after_a_failure_the_feed_and_the_connection_are_new_and_nothing_is_guessed(monkeypatch, failure, why, pause_s):
    asking = Asking(monkeypatch)
    for after in (None, 4, 9):
        asking.end_after(after)
    asking.failure = failure
    told = asking.answer("rows", keys=[1])
    assert {**told, "why": " ".join(told["why"].split())} == {"event": "unread", "table": "t", "feed": FEED, "why": why}
    assert (asking.restarts.get(timeout=WAIT_S), asking.peer.open_connections) == (pause_s, 0)
    assert asking.end_after(14) == (19, True)


def test_a_source_that_cannot_be_reached_is_told_and_asked_again(monkeypatch):
    asking = Asking(monkeypatch)

    def refuse_once():
        del asking.peer.connect
        raise RewindError("It does not answer.")

    asking.peer.connect = refuse_once
    assert asking.answer("rows", keys=[1])["why"] == "It does not answer."
    assert asking.answer("rows", keys=[1])["event"] == "answered"


@pytest.mark.parametrize(
    ("question", "key"),
    [
        ({"ask": "rows", "keys": [3, 4]}, 3),
        ({"ask": "range", "after": 2, "upto": 5}, 5),
        ({"ask": "range", "after": 28, "upto": None}, 28),
        ({"ask": "range", "after": None, "upto": None}, 0),
    ],
)
def test_how_a_used_source_is_is_asked_of_the_server_that_has_the_rows(monkeypatch, question, key):
    asking = Asking(monkeypatch, is_used=[True])
    assert asking.answer(question["ask"], **question) == {"event": "pace", "is_held_back": True}
    assert asking.heard()["event"] == "answered"
    probes = asking.peer.asked_of("get")
    assert len(probes) > MIN_SAMPLES and str(probes[-1]) == str(r.table("t").get(key))
    assert asking.kept == asking.peer.connections and len(asking.kept) == 2


def test_the_server_hears_when_others_have_left_and_a_lost_connection_for_probes_is_made_anew(monkeypatch):
    is_used = [True]
    asking = Asking(monkeypatch, is_used=is_used)
    assert [asking.answer("rows", keys=[1])["event"], asking.heard()["event"]] == ["pace", "answered"]
    asking.peer.connections[-1].close()
    assert asking.answer("rows", keys=[1])["event"] == "answered"
    assert asking.peer.open_connections == 2
    is_used[0], asking.now_s = False, asking.now_s + 60
    assert asking.answer("rows", keys=[1]) == {"event": "pace", "is_held_back": False}
    assert asking.heard()["event"] == "answered"


def test_reading_takes_as_long_as_a_stated_rate_says(monkeypatch):
    asking = Asking(monkeypatch, keys=range(10), max_bytes_per_s=len('{"new_val":{"key":0}}'))
    asking.answer("range", after=None, upto=None)
    assert asking.now_s == pytest.approx(10)


@pytest.mark.parametrize(("parts", "answers", "asked_next"), [(8, 17, 8), (4, 33, 16), (4, 32, 8)])
def test_an_answer_made_of_several_parts_still_brings_few_rows(monkeypatch, parts, answers, asked_next):
    """How many parts there are is learnt from the largest answer of a range that is long enough."""
    asking, asked = Asking(monkeypatch, is_used=[True]), []

    def read_rows(connection, feed, options):
        asked.append(options["max_batch_rows"])
        if len(asked) == 1:
            batch = [b'{"state":"initializing"}'] * parts * asked[0]
            yield from [batch] * (answers - 1)
            yield [*batch[1:], b'{"state":"ready"}']
        yield [b'{"state":"ready"}']

    monkeypatch.setattr(range_reader, "read_rows", read_rows)
    assert asking.answer("range", after=None, upto=None)["event"] == "pace"
    assert asking.heard()["event"] == asking.answer("range", after=None, upto=None)["event"] == "answered"
    assert asked == [THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, asked_next]
