"""The feed and the range reader together, against a running server."""

from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from rethinkdb import r

from rewinddb.migration.replication.worker import feeds, outbox, range_reader
from rewinddb.migration.replication.worker.feed_channel import FeedWaker
from rewinddb.migration.replication.worker.foreign_load import CountingTarget
from rewinddb.migration.replication.worker.merge import FetchRows
from rewinddb.migration.replication.worker.messages import (
    BarrierPassed,
    Changes,
    Delays,
    FeedClosed,
    FeedOpened,
    RangeEnd,
    Read,
    ReadComplete,
    ReadFailed,
    ReadItems,
    RowBlock,
    ThrottleChanged,
)
from rewinddb.migration.replication.worker.outbox import unpack_read_items
from rewinddb.migration.replication.worker.pacing import RATE_LIMITED_BATCHES_PER_S, THROTTLED_BATCH_ROWS
from rewinddb.migration.replication.worker.range_reader import RETHINKDB_CPU_SHARDS, RangeReader
from rewinddb.migration.row_digests import row_digest
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.model.values.keys import key_from_bytes
from tests.migration.replication.worker.kit import Events, fetch, key_range, range_end, schema_of
from tests.whole_server import in_thread, whole_server

ROWS = 20
NUMBERS = count()


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("source") / "data") as server:
        yield server


class Harness(Events):
    """A new table with a feed and a range reader. `overrides` change what the feed believes about the table."""

    def __init__(self, source, rows=ROWS, max_bytes_per_s=0, full_speed=True, **overrides):
        super().__init__()
        config = source.ask(r.table_create(f"t{next(NUMBERS)}")["config_changes"][0]["new_val"])
        self.table, self.waker = r.table(config["name"]), FeedWaker()
        source.ask(self.table.insert(r.range(rows).map(lambda at: {"id": at, "n": at})))
        target, schema = CountingTarget("127.0.0.1", source.port), replace(schema_of(config), **overrides)
        self.feed = feeds.SourceFeed(target, schema, self.outbox, self.waker, Delays())
        self.reader = RangeReader(
            target, {schema.id: self.feed}, self.outbox, max_bytes_per_s=max_bytes_per_s, full_speed=full_speed
        )

    def __enter__(self):
        self.opened = self.until(FeedOpened)
        return self

    def __exit__(self, *_):
        self.feed.stop()

    def read(self, request, kind):
        """Returns the next event of this class."""
        self.reader.submit(Read(self.opened.table, self.opened.feed, is_comparison=False, request=request))
        return self.until(kind)

    def items(self, request):
        return {key_from_bytes(key): value for key, value in unpack_read_items(self.read(request, ReadItems).data)}


@in_thread
def test_barrier_follows_earlier_changes(source):
    with Harness(source) as harness:
        assert harness.opened.estimated_rows == ROWS + 8, "RethinkDB's estimate has one more for each hash shard"
        source.ask(harness.table.get(3).update({"n": 0}))

        harness.feed.barrier = 7
        harness.waker.wake()

        assert harness.until(BarrierPassed) == BarrierPassed(harness.opened.table, harness.feed.number, 7)
        assert Changes in harness.skipped


@in_thread
def test_ranges_digests_and_single_rows_are_read(source):
    with Harness(source) as harness:
        keys, _ = unpack_rows(harness.read(key_range(4, 7), RowBlock).data)

        assert list(map(key_from_bytes, keys)) == [5, 6, 7]
        assert harness.items(fetch(9)) == {9: b'{"id":9,"n":9}'}
        digests = {at: row_digest(b'{"id":%d,"n":%d}' % (at, at)) for at in (5, 6, 7)}
        assert harness.items(key_range(4, 7, is_whole=False)) == digests


@in_thread
def test_range_ends_of_uniform_keys_are_estimated(source):
    with Harness(source) as harness:
        ends = [harness.read(range_end(after), RangeEnd) for after in (None, 4, 9, 14, 19, 17)]

    assert [end.last and key_from_bytes(end.last) for end in ends] == [4, 9, 14, 19, 24, None]
    assert [end.rows for end in ends] == [5, 5, 5, 5, 5, 2]


def record_batch_sizes(monkeypatch):
    """Records the number of rows in each batch, and makes sleeping take no time."""
    sizes, read, now_s = [], range_reader.read_rows, [0.0]

    def read_and_record(*arguments):
        for batch in read(*arguments):
            sizes.append(len(batch))
            yield batch

    def sleep(seconds):
        now_s[0] += seconds

    monkeypatch.setattr(range_reader, "read_rows", read_and_record)
    monkeypatch.setattr(range_reader, "monotonic_seconds", lambda: now_s[0])
    monkeypatch.setattr(range_reader, "time", SimpleNamespace(sleep=sleep))
    return sizes


@pytest.mark.slow
@in_thread
def test_busy_source_is_read_in_small_batches(source, monkeypatch):
    """The first read assumes RethinkDB's CPU shards; the second has learned that this source has none."""
    batches = record_batch_sizes(monkeypatch)
    monkeypatch.setattr(range_reader.ForeignLoad, "is_present", lambda load: True)

    with Harness(source, rows=3 * RETHINKDB_CPU_SHARDS * THROTTLED_BATCH_ROWS, full_speed=False) as harness:
        for max_rows in (THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, THROTTLED_BATCH_ROWS):
            harness.read(key_range(), ReadComplete)

            assert RowBlock in harness.skipped and max(batches) == max_rows
            assert (ThrottleChanged in harness.skipped) == (max_rows < THROTTLED_BATCH_ROWS), "it is reported once"
            batches.clear()


@pytest.mark.slow
@pytest.mark.parametrize("max_bytes_per_s", [0, 100 * RATE_LIMITED_BATCHES_PER_S])
@in_thread
def test_rate_limit_splits_range_into_batches(source, monkeypatch, max_bytes_per_s):
    batches = record_batch_sizes(monkeypatch)

    with Harness(source, 500, max_bytes_per_s) as harness:
        harness.read(key_range(), ReadComplete)

    assert sum(batches) > 500
    assert (len(batches) > 2) == (max_bytes_per_s > 0), batches


@in_thread
def test_failed_read_is_reported_and_reopens_feed(source, monkeypatch):
    monkeypatch.setattr(feeds, "REOPEN_DELAY_S", 0.0)
    with Harness(source) as harness:
        failed = harness.read(FetchRows(()), ReadFailed)

        assert failed.feed == harness.until(FeedClosed).feed == harness.opened.feed
        harness.opened = harness.until(FeedOpened)
        assert harness.opened.feed > failed.feed and harness.items(fetch(9)).keys() == {9}


@pytest.mark.slow
@in_thread
def test_feed_errors_are_reported(source, monkeypatch):
    namesake = Harness(source, id="another")
    assert isinstance(namesake.next(), FeedClosed), "a table with another ID must not be opened"
    namesake.feed.stop()

    with Harness(source) as harness:
        source.ask(r.table_drop(harness.feed.table.name))
        assert harness.until(FeedClosed).reason

    monkeypatch.setattr(outbox, "MAX_DOCUMENT_BYTES", 100)
    with Harness(source) as harness:
        source.ask(harness.table.insert({"id": "large", "text": "x" * 100}))
        assert '"large"' in harness.until(FeedClosed).reason


@pytest.mark.parametrize(
    ("received", "reason"),
    [(b'{"error":"Changefeed cache over array size limit"}', "array size limit"), (b"nonsense", "DecodeError")],
)
@in_thread
def test_feed_with_dropped_changes_is_reopened(source, monkeypatch, received, reason):
    read, replacements = feeds.FeedChannel.batches, [received]

    def replace_one(*arguments):
        for batch in read(*arguments):
            yield [replacements.pop()] if replacements and b"new_val" in batch[0] else batch

    monkeypatch.setattr(feeds.FeedChannel, "batches", replace_one)
    monkeypatch.setattr(feeds, "REOPEN_DELAY_S", 0.0)
    with Harness(source) as harness:
        source.ask(harness.table.get(3).update({"n": 0}))

        closed = harness.until(FeedClosed)

        assert reason in closed.reason and closed.feed == harness.opened.feed and Changes not in harness.skipped
        assert harness.until(FeedOpened).feed > closed.feed
