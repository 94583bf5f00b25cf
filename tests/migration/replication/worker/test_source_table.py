"""What a child hears of one table of a running source: its feed, and the answers to the server's questions."""

import base64
import queue
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.migration.replication.worker import feeds, outbox, range_reader
from rewinddb.migration.replication.worker.feed_barrier import BarrierRounds
from rewinddb.migration.replication.worker.feeds import MAX_CONCURRENT_OPENS, SourceFeed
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
    """The other end of the pipe: takes everything, and waits for what it wants to hear."""

    def __init__(self):
        self.events = queue.SimpleQueue()
        self.outbox = EventOutbox(self)

    def send_event(self, event, size, data="", **fields):
        self.outbox.taken(size)
        if event == "rows":
            _, keys, rows = unpack_block(data)
            fields["rows"] = {key_from_bytes(key): row for key, row in zip(keys, rows, strict=True)}
        elif data:
            assert base64.b64decode(data)
            fields["told"] = unpack_read_items(data) if event == "told" else data
        self.events.put((event, fields))

    def until(self, wanted):
        """The first event of that kind, and the kinds of those before it."""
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


class Following:
    """A table that is followed."""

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
def test_a_feed_proves_that_it_has_told_all_that_was_written_before(source):
    following = Following(source)
    try:
        assert following.opened["feed"] == following.feed.number
        assert following.opened["rows"] == ROWS + 8, "RethinkDB's estimate has one more for each hash shard"
        source.ask(TABLE.get(3).update({"n": 0}))
        following.rounds.ask(7)
        proof, before = following.server.until("arrived")
        assert (proof["round"], proof["feed"]) == (7, following.feed.number)
        assert CHANGES in before
    finally:
        following.feed.stop()


@in_thread
def test_ranges_and_single_rows_are_read(source):
    following = Following(source)
    try:
        following.ask("measure", after=None, rows=5)
        measured, _ = following.server.until("measured")
        assert (measured["rows"], key_from_bytes(bytes.fromhex(measured["last"]))) == (5, 4)
        following.ask("range", after=4, upto=7)
        found, _ = following.server.until("rows")
        assert list(found["rows"]) == [5, 6, 7]
        following.server.until("answered")
        following.ask("rows", keys=[9])
        found, _ = following.server.until("told")
        assert [(key_from_bytes(key), row.decode()) for key, row in found["told"]] == [(9, '{"id":9,"n":9}')]
        following.server.until("answered")
    finally:
        following.feed.stop()


@in_thread
def test_where_ranges_of_evenly_spread_keys_end_is_soon_known_without_a_look(source):
    """Also where they go on behind the last row. A table that ends is measured otherwise."""
    following = Following(source)
    try:
        found = []
        for after in (None, 4, 9, 14, 19):
            following.ask("measure", after=after, rows=5)
            measured, _ = following.server.until("measured")
            found.append(measured["last"] and key_from_bytes(bytes.fromhex(measured["last"])))
        assert found == [4, 9, 14, 19, 24]
        following.ask("measure", after=17, rows=5)
        measured, _ = following.server.until("measured")
        assert (measured["rows"], measured["last"]) == (2, None)
    finally:
        following.feed.stop()


@in_thread
def test_a_question_that_makes_no_sense_stops_no_other(source):
    following = Following(source)
    try:
        following.ask("rows", keys=[])
        unread, _ = following.server.until("unread")
        assert unread["why"] == "IndexError: list index out of range"
        following.opened, _ = following.server.until("opened")
        following.ask("rows", keys=[9])
        following.server.until("answered")
    finally:
        following.feed.stop()


def sizes_of_answers(monkeypatch):
    """How many rows each answer of the source brings. A rest takes no time."""
    found, read, now_s = [], range_reader.read_rows, [0.0]

    def read_and_note(*arguments):
        for batch in read(*arguments):
            found.append(len(batch))
            yield batch

    def rest(seconds):
        now_s[0] += seconds

    monkeypatch.setattr(range_reader, "read_rows", read_and_note)
    monkeypatch.setattr(range_reader, "time", SimpleNamespace(monotonic=lambda: now_s[0], sleep=rest))
    return found


@in_thread
def test_a_source_that_others_use_is_asked_for_few_rows_at_once(source, monkeypatch):
    """RethinkDB's answers have a share of each part of a table. Where there are no parts, that is soon noticed."""
    answers = sizes_of_answers(monkeypatch)
    monkeypatch.setattr(range_reader.ForeignLoad, "is_present", lambda others: True)
    following = Following(source, rows=3 * RETHINKDB_CPU_SHARDS * THROTTLED_BATCH_ROWS, full_speed=False)
    try:
        for most_rows in (THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, THROTTLED_BATCH_ROWS):
            following.ask("range", after=None, upto=None)
            _, before = following.server.until("answered")
            assert "rows" in before
            assert max(answers) == most_rows
            assert ("pace" in before) == (most_rows < THROTTLED_BATCH_ROWS), "that the copy is held back is told once"
            answers.clear()
    finally:
        following.feed.stop()


@pytest.mark.parametrize("max_bytes_per_s", [0, 100 * RATE_LIMITED_BATCHES_PER_S])
@in_thread
def test_where_a_rate_is_stated_rows_come_in_many_answers(source, monkeypatch, max_bytes_per_s):
    answers = sizes_of_answers(monkeypatch)
    following = Following(source, 500, max_bytes_per_s)
    try:
        following.ask("range", after=None, upto=None)
        following.server.until("answered")
        assert sum(answers) > 500
        assert (len(answers) > 2) == (max_bytes_per_s > 0), answers
    finally:
        following.feed.stop()


@in_thread
def test_what_cannot_be_read_is_told_and_the_feed_begins_anew(source):
    following = Following(source)
    try:
        following.ask("range", after={"no": "key"}, upto=None)
        unread, _ = following.server.until("unread")
        assert (unread["table"], unread["feed"]) == (following.table["id"], following.opened["feed"])
        assert unread["why"]
        closed, _ = following.server.until("closed")
        assert closed["feed"] == following.opened["feed"]
        assert following.server.until("opened")[0]["feed"] > closed["feed"]
    finally:
        following.feed.stop()


@in_thread
def test_why_a_table_cannot_be_followed_is_told(source, monkeypatch):
    """It is opened once more when that may have changed; the test does not wait for it."""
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
def test_more_tables_than_are_opened_at_once_are_all_followed(source):
    names = [f"t{number}" for number in range(MAX_CONCURRENT_OPENS + 3)]
    source.ask(*(r.table_create(name) for name in names))
    tables = source.ask(r.db("rethinkdb").table("table_config").coerce_to("array"))
    server, rounds, target = Server(), BarrierRounds(), CountingTarget("127.0.0.1", source.port)
    feeds = [SourceFeed(target, table, server.outbox, rounds) for table in tables]
    try:
        opened = {server.until("opened")[0]["table"] for _ in feeds}
        assert opened == {table["id"] for table in tables}
    finally:
        for feed in feeds:
            feed.stop()


@in_thread
def test_what_the_copy_may_have_already_is_told_by_digests(source):
    following = Following(source)
    try:
        following.ask("digests", after=4, upto=7)
        found, _ = following.server.until("told")
        assert {key_from_bytes(key): digest for key, digest in found["told"]} == {
            at: row_digest(b'{"id":%d,"n":%d}' % (at, at)) for at in (5, 6, 7)
        }
        following.server.until("answered")
    finally:
        following.feed.stop()


@pytest.mark.parametrize(
    ("heard", "why"),
    [
        (b'{"error":"Changefeed cache over array size limit"}', "The source dropped changes: Changefeed cache"),
        (b"nonsense", "DecodeError"),
    ],
)
@in_thread
def test_a_feed_that_lacks_changes_is_opened_anew(source, monkeypatch, heard, why):
    """Else the copy would lack them, and be taken for whole."""
    read, lost = feeds.read_rows, [heard]

    def lose_one(*arguments):
        for batch in read(*arguments):
            yield [lost.pop()] if lost and b"new_val" in batch[0] else batch

    monkeypatch.setattr(feeds, "read_rows", lose_one)
    monkeypatch.setattr(feeds, "REOPEN_DELAY_S", 0.0)
    following = Following(source)
    try:
        source.ask(TABLE.get(3).update({"n": 0}))
        closed, before = following.server.until("closed")
        assert why in closed["why"] and closed["feed"] == following.opened["feed"]
        assert CHANGES not in before
        assert following.server.until("opened")[0]["feed"] > closed["feed"]
    finally:
        following.feed.stop()
