"""The feed and the range reader together, against a running server."""

import base64
import queue
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.migration.replication.worker import feeds, outbox, range_reader
from rewinddb.migration.replication.worker.feed_barrier import BarrierRounds
from rewinddb.migration.replication.worker.feeds import SourceFeed
from rewinddb.migration.replication.worker.foreign_load import CountingTarget
from rewinddb.migration.replication.worker.outbox import CHANGES, EventOutbox, unpack_block, unpack_read_items
from rewinddb.migration.replication.worker.pacing import RATE_LIMITED_BATCHES_PER_S, THROTTLED_BATCH_ROWS
from rewinddb.migration.replication.worker.range_reader import RETHINKDB_CPU_SHARDS, RangeReader
from rewinddb.model.keys import key_from_bytes
from rewinddb.model.row_digests import row_digest
from tests.whole_server import in_thread, whole_server

ROWS = 20
TABLE = r.table("t")


class Server:
    """The server's end of the pipe, which acknowledges every event."""

    def __init__(self):
        self.events = queue.SimpleQueue()
        self.outbox = EventOutbox(self)

    def send_event(self, event, size, data="", **fields):
        self.outbox.acknowledge(size)
        if event == "rows":
            _, keys, rows = unpack_block(data)
            fields["rows"] = {key_from_bytes(key): row for key, row in zip(keys, rows, strict=True)}
        elif data:
            assert base64.b64decode(data)
            fields["told"] = unpack_read_items(data) if event == "told" else data
        self.events.put((event, fields))

    def until(self, wanted):
        """Returns the next event of a kind, and the kinds of the events before it."""
        before = []
        while True:
            event, fields = self.events.get(timeout=30)
            if event == wanted:
                return fields, before
            assert event != "unread", fields["why"]
            before.append(event)


@pytest.fixture
def source(tmp_path):
    with whole_server(tmp_path / "source") as server:
        yield server


class Harness:
    def __init__(self, source, rows=ROWS, max_bytes_per_s=0, full_speed=True):
        source.ask(r.table_create("t"), TABLE.insert(r.range(rows).map(lambda at: {"id": at, "n": at})))
        self.table = source.ask(r.db("rethinkdb").table("table_config").filter({"name": "t"}).nth(0))
        self.server, self.rounds = Server(), BarrierRounds()
        target = CountingTarget("127.0.0.1", source.port)
        self.feed = SourceFeed(target, self.table, self.server.outbox, self.rounds)
        self.reader = RangeReader(
            target, {self.table["id"]: self.feed}, self.server.outbox, max_bytes_per_s, full_speed
        )
        self.opened, _ = self.server.until("opened")

    def ask(self, name, **fields):
        question = {"ask": name, "table": self.table["id"], "feed": self.opened["feed"], "is_comparison": False}
        self.reader.ask({**question, **fields})


@in_thread
def test_barrier_follows_earlier_changes(source):
    harness = Harness(source)
    try:
        assert harness.opened["feed"] == harness.feed.number
        assert harness.opened["rows"] == ROWS + 8, "RethinkDB's estimate has one more for each hash shard"
        source.ask(TABLE.get(3).update({"n": 0}))
        harness.rounds.request(7)
        proof, before = harness.server.until("arrived")
        assert (proof["round"], proof["feed"]) == (7, harness.feed.number)
        assert CHANGES in before
    finally:
        harness.feed.stop()


@in_thread
def test_ranges_and_single_rows_are_read(source):
    harness = Harness(source)
    try:
        harness.ask("measure", after=None, rows=5)
        measured, _ = harness.server.until("measured")
        assert (measured["rows"], key_from_bytes(bytes.fromhex(measured["last"]))) == (5, 4)
        harness.ask("range", after=4, upto=7)
        found, _ = harness.server.until("rows")
        assert list(found["rows"]) == [5, 6, 7]
        harness.server.until("answered")
        harness.ask("rows", keys=[9])
        found, _ = harness.server.until("told")
        assert [(key_from_bytes(key), row.decode()) for key, row in found["told"]] == [(9, '{"id":9,"n":9}')]
        harness.server.until("answered")
    finally:
        harness.feed.stop()


@in_thread
def test_range_ends_of_uniform_keys_are_estimated(source):
    harness = Harness(source)
    try:
        found = []
        for after in (None, 4, 9, 14, 19):
            harness.ask("measure", after=after, rows=5)
            measured, _ = harness.server.until("measured")
            found.append(measured["last"] and key_from_bytes(bytes.fromhex(measured["last"])))
        assert found == [4, 9, 14, 19, 24]
        harness.ask("measure", after=17, rows=5)
        measured, _ = harness.server.until("measured")
        assert (measured["rows"], measured["last"]) == (2, None)
    finally:
        harness.feed.stop()


@in_thread
def test_invalid_request_does_not_block_later_ones(source):
    harness = Harness(source)
    try:
        harness.ask("rows", keys=[])
        unread, _ = harness.server.until("unread")
        assert unread["why"] == "IndexError: list index out of range"
        harness.opened, _ = harness.server.until("opened")
        harness.ask("rows", keys=[9])
        harness.server.until("answered")
    finally:
        harness.feed.stop()


def record_batch_sizes(monkeypatch):
    """Records the number of rows in each batch, and makes sleeping take no time."""
    found, read, now_s = [], range_reader.read_rows, [0.0]

    def read_and_note(*arguments):
        for batch in read(*arguments):
            found.append(len(batch))
            yield batch

    def rest(seconds):
        now_s[0] += seconds

    monkeypatch.setattr(range_reader, "read_rows", read_and_note)
    monkeypatch.setattr(range_reader, "time", SimpleNamespace(monotonic=lambda: now_s[0], sleep=rest))
    monkeypatch.setattr(range_reader, "monotonic_seconds", range_reader.time.monotonic)
    return found


@in_thread
def test_busy_source_is_read_in_small_batches(source, monkeypatch):
    batches = record_batch_sizes(monkeypatch)
    monkeypatch.setattr(range_reader.ForeignLoad, "is_present", lambda others: True)
    harness = Harness(source, rows=3 * RETHINKDB_CPU_SHARDS * THROTTLED_BATCH_ROWS, full_speed=False)
    try:
        for max_rows in (THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, THROTTLED_BATCH_ROWS):
            harness.ask("range", after=None, upto=None)
            _, before = harness.server.until("answered")
            assert "rows" in before
            assert max(batches) == max_rows
            assert ("pace" in before) == (max_rows < THROTTLED_BATCH_ROWS), "throttling is reported once"
            batches.clear()
    finally:
        harness.feed.stop()


@pytest.mark.parametrize("max_bytes_per_s", [0, 100 * RATE_LIMITED_BATCHES_PER_S])
@in_thread
def test_rate_limit_splits_range_into_batches(source, monkeypatch, max_bytes_per_s):
    batches = record_batch_sizes(monkeypatch)
    harness = Harness(source, 500, max_bytes_per_s)
    try:
        harness.ask("range", after=None, upto=None)
        harness.server.until("answered")
        assert sum(batches) > 500
        assert (len(batches) > 2) == (max_bytes_per_s > 0), batches
    finally:
        harness.feed.stop()


@in_thread
def test_failed_read_is_reported_and_reopens_feed(source):
    harness = Harness(source)
    try:
        harness.ask("range", after={"no": "key"}, upto=None)
        unread, _ = harness.server.until("unread")
        assert (unread["table"], unread["feed"]) == (harness.table["id"], harness.opened["feed"])
        assert unread["why"]
        closed, _ = harness.server.until("closed")
        assert closed["feed"] == harness.opened["feed"]
        assert harness.server.until("opened")[0]["feed"] > closed["feed"]
    finally:
        harness.feed.stop()


@in_thread
def test_feed_errors_are_reported(source, monkeypatch):
    source.ask(
        r.table_create("t"),
        r.db("rethinkdb").table("users").insert({"id": "eve", "password": False}),
        r.grant("eve", {"read": False}),
    )
    table = source.ask(r.db("rethinkdb").table("table_config").filter({"name": "t"}).nth(0))

    def why(table, user="admin", change=None):
        server, target = Server(), CountingTarget("127.0.0.1", source.port, user=user)
        feed = SourceFeed(target, table, server.outbox, BarrierRounds())
        try:
            if change is not None:
                server.until("opened")
                source.ask(change)
            return server.until("closed")[0]["why"]
        finally:
            feed.stop()

    assert "does not have the required `read` permission" in why(table, "eve")
    assert why({**table, "id": "another"}) == "Another table has this name by now."
    monkeypatch.setattr(outbox, "MAX_DOCUMENT_BYTES", 100)
    assert "The document with the key 7 has 1" in why(table, change=TABLE.insert({"id": 7, "text": "x" * 100}))
    assert "The source ended the feed" in why(table, change=r.table_drop("t"))


@in_thread
def test_range_digests_match_local_digests(source):
    harness = Harness(source)
    try:
        harness.ask("digests", after=4, upto=7)
        found, _ = harness.server.until("told")
        assert {key_from_bytes(key): digest for key, digest in found["told"]} == {
            at: row_digest(b'{"id":%d,"n":%d}' % (at, at)) for at in (5, 6, 7)
        }
        harness.server.until("answered")
    finally:
        harness.feed.stop()


@pytest.mark.parametrize(
    ("heard", "why"),
    [
        (b'{"error":"Changefeed cache over array size limit"}', "The source dropped changes: Changefeed cache"),
        (b"nonsense", "DecodeError"),
    ],
)
@in_thread
def test_feed_with_dropped_changes_is_reopened(source, monkeypatch, heard, why):
    read, lost = feeds.read_rows, [heard]

    def lose_one(*arguments):
        for batch in read(*arguments):
            yield [lost.pop()] if lost and b"new_val" in batch[0] else batch

    monkeypatch.setattr(feeds, "read_rows", lose_one)
    monkeypatch.setattr(feeds, "REOPEN_DELAY_S", 0.0)
    harness = Harness(source)
    try:
        source.ask(TABLE.get(3).update({"n": 0}))
        closed, before = harness.server.until("closed")
        assert why in closed["why"] and closed["feed"] == harness.opened["feed"]
        assert CHANGES not in before
        assert harness.server.until("opened")[0]["feed"] > closed["feed"]
    finally:
        harness.feed.stop()
