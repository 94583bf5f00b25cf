"""The order of read requests, range estimation, pacing and failures."""

import queue
import threading
from types import SimpleNamespace

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.migration.replication.worker import range_reader
from rewinddb.migration.replication.worker.messages import (
    RangeEnd,
    Read,
    ReadComplete,
    ReadFailed,
    TableSchema,
    ThrottleChanged,
)
from rewinddb.migration.replication.worker.outbox import DocumentTooLarge
from rewinddb.migration.replication.worker.pacing import THROTTLED_BATCH_ROWS
from rewinddb.migration.replication.worker.range_reader import RETHINKDB_CPU_SHARDS, RangeReader
from rewinddb.migration.replication.worker.throttle import MIN_SAMPLES
from rewinddb.model.errors import RewindError
from rewinddb.model.values.keys import key_from_bytes
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.migration.replication.worker.kit import WAIT_S, Events, fetch, key_range, range_end

FEED = 7
COMPLETE = ReadComplete("t", FEED, is_comparison=False)


class Harness(Events):
    """A range reader on a table with these keys. Sleeping takes no time, and events with rows are dropped."""

    def __init__(self, monkeypatch, keys=range(30), is_used=None, max_bytes_per_s=0):
        super().__init__()
        self.peer, self.restarts = FakeRemoteServer(), queue.SimpleQueue()
        self.peer.sent = SimpleNamespace(total=0)
        self.peer.make_table("t", [{"key": key} for key in keys], primary_key="key")
        self.may_continue, self.failure, self.now_s = threading.Event(), None, 0.0
        self.may_continue.set()
        monkeypatch.setattr(range_reader, "read_rows", self._initial_values)
        monkeypatch.setattr(range_reader, "monotonic_seconds", lambda: self.now_s)
        monkeypatch.setattr(range_reader, "time", SimpleNamespace(sleep=self._sleep))
        if is_used is not None:
            monkeypatch.setattr(range_reader.ForeignLoad, "is_present", lambda load: is_used[0])
        table = TableSchema("t", "test", "t", "key")
        feeds = {"t": SimpleNamespace(number=FEED, table=table, query=lambda: r.table("t"), restart=self.restarts.put)}
        self.reader = RangeReader(
            self.peer, feeds, self.outbox, max_bytes_per_s=max_bytes_per_s, full_speed=not is_used
        )

    def _initial_values(self, connection, feed, options, repair):
        if self.failure is not None:
            raise self.failure
        yield [b'{"new_val":{"key":%d}}' % row["key"] for row in feed._args[0].run(connection)]
        yield [b'{"state":"ready"}']
        raise AssertionError("a real feed would block here")

    def _sleep(self, seconds):
        self.now_s += seconds

    def send(self, event):
        if hasattr(event, "data"):
            self.outbox.acknowledge(event.size)
        else:
            super().send(event)
            self.may_continue.wait(WAIT_S)

    def submit(self, request, table="t", feed=FEED, is_comparison=False):
        self.reader.submit(Read(table, feed, is_comparison, request))

    def read(self, request):
        self.submit(request)
        return self.next()

    def end_after(self, after):
        """Returns where the next five rows end, and whether the source was queried for that."""
        self.peer.queries.clear()
        return key_from_bytes(self.read(range_end(after)).last), bool(self.peer.queries)


def test_range_ends_have_priority_and_stale_reads_are_dropped(monkeypatch):
    harness = Harness(monkeypatch)
    harness.may_continue.clear()
    assert harness.read(fetch(1)) == COMPLETE

    harness.submit(key_range(upto=3), is_comparison=True)
    harness.submit(fetch(1), feed=FEED - 1)
    harness.submit(fetch(1), table="dropped")
    harness.submit(fetch(2))
    harness.submit(range_end(None), is_comparison=True)
    harness.submit(range_end(None))
    harness.may_continue.set()

    events = [harness.next() for _ in range(4)]
    assert [(type(event), event.is_comparison, event.feed) for event in events] == [
        (kind, is_comparison, FEED) for kind in (RangeEnd, ReadComplete) for is_comparison in (True, False)
    ]
    assert len(harness.peer.connections) == 1


@pytest.mark.parametrize(("gap", "end"), [(0, (24, False)), (100, (119, True))])
def test_range_ends_are_estimated_until_a_range_is_short(monkeypatch, gap, end):
    harness = Harness(monkeypatch, [*range(15), *range(15 + gap, 30 + gap)])
    assert [harness.end_after(after) for after in (None, 4, 9, 14)] == [(4, True), (9, True), (14, True), (19, False)]

    for request in (fetch(1), key_range(200), key_range(14, 19)):  # only the last one affects the estimate
        assert harness.read(request) == COMPLETE

    assert harness.end_after(19) == end


@pytest.mark.parametrize(
    ("failure", "reason", "is_persistent"),
    [
        (ReqlOpFailedError("No primary replica."), "No primary replica.", False),
        (RewindError("Dropped changes.", "A hint."), "Dropped changes.", False),
        (DocumentTooLarge("Too large.", "A hint."), "Too large. A hint.", True),
        (IndexError("unexpected"), "IndexError: unexpected", False),
    ],
)
def test_failure_restarts_feed_and_disables_estimation(monkeypatch, failure, reason, is_persistent):
    harness = Harness(monkeypatch)
    for after in (None, 4, 9):
        harness.end_after(after)
    harness.failure = failure

    event = harness.read(fetch(1))

    assert (type(event), event.feed, event.reason.split()) == (ReadFailed, FEED, reason.split())
    assert (harness.restarts.get(timeout=WAIT_S), harness.peer.open_connections) == (is_persistent, 0)
    assert harness.end_after(14) == (19, True)


def test_unreachable_source_is_reported_and_retried(monkeypatch):
    harness = Harness(monkeypatch)

    def refuse_once():
        del harness.peer.connect
        raise RewindError("Refused.")

    harness.peer.connect = refuse_once

    assert [harness.read(fetch(1)) for _ in range(2)] == [ReadFailed("t", FEED, "Refused."), COMPLETE]


@pytest.mark.parametrize(
    ("read", "key"), [(fetch(3, 4), 3), (key_range(2, 5), 5), (key_range(28), 28), (key_range(), 0)]
)
def test_probe_targets_the_shard_being_read(monkeypatch, read, key):
    harness = Harness(monkeypatch, is_used=[True])

    assert [harness.read(read), harness.next()] == [ThrottleChanged(is_throttled=True), COMPLETE]

    probes = harness.peer.queries_ending_in("get")
    assert len(probes) > MIN_SAMPLES and str(probes[-1]) == str(r.table("t").get(key))
    assert len(harness.peer.connections) == 2


def test_throttle_changes_are_reported_and_probe_reconnects(monkeypatch):
    is_used = [True]
    harness = Harness(monkeypatch, is_used=is_used)
    assert [harness.read(fetch(1)), harness.next()] == [ThrottleChanged(is_throttled=True), COMPLETE]

    harness.peer.connections[-1].close()
    assert (harness.read(fetch(1)), harness.peer.open_connections) == (COMPLETE, 2)

    is_used[0], harness.now_s = False, harness.now_s + 60
    assert [harness.read(fetch(1)), harness.next()] == [ThrottleChanged(is_throttled=False), COMPLETE]


def test_rate_limit_is_kept(monkeypatch):
    harness = Harness(monkeypatch, keys=range(10), max_bytes_per_s=len('{"new_val":{"key":0}}'))

    harness.read(key_range())

    assert harness.now_s == pytest.approx(10)


@pytest.mark.parametrize(("shards", "batches", "next_limit"), [(8, 17, 8), (4, 33, 16), (4, 32, 8)])
def test_batch_limit_accounts_for_cpu_shards(monkeypatch, shards, batches, next_limit):
    """The number of shards is inferred from the largest batch of a range that is long enough."""
    harness, limits = Harness(monkeypatch, is_used=[True]), []

    def read_rows(connection, feed, options, repair):
        limits.append(options["max_batch_rows"])
        if len(limits) == 1:
            batch = [b'{"state":"initializing"}'] * shards * limits[0]
            yield from [batch] * (batches - 1)
            yield [*batch[1:], b'{"state":"ready"}']
        yield [b'{"state":"ready"}']

    monkeypatch.setattr(range_reader, "read_rows", read_rows)

    assert harness.read(key_range()) == ThrottleChanged(is_throttled=True)
    assert harness.next() == harness.read(key_range()) == COMPLETE
    assert limits == [THROTTLED_BATCH_ROWS // RETHINKDB_CPU_SHARDS, next_limit]
