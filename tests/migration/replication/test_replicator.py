"""The replicator with a fake worker that serves reads from a dict of rows."""

from itertools import count

import msgspec
import pytest
from twisted.internet.defer import Deferred, succeed

from rewinddb.migration.replication.documents import SOURCES, SourceDocument
from rewinddb.migration.replication.replicator import LAGGING, Replicator
from rewinddb.migration.replication.worker import messages
from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd
from rewinddb.migration.row_digests import row_digest
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, expand_packed
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.admission import WriteAdmission
from tests.commit_kit import gate_before

TABLE = messages.TableSchema("22222222-2222-4222-8222-222222222222", "shop", "users")
SHOP = "11111111-1111-4111-8111-111111111111"
SOURCE = SourceDocument(id="main", url="rethinkdb://there")


def key_of(number):
    return primary_key_bytes(number)


def row_of(number, name):
    return d.dumps({"id": number, "name": name})


class Copy:
    def __init__(self):
        self.catalog = Catalog()
        self.admission = WriteAdmission(None, None, (), list)
        self.rows = {}
        self.entries = self.applied_index = 0
        self.writing = gate_before(self).writing

    def change_catalog(self, change, query):
        effects, result = change(self.catalog, count(self.catalog.next_id).__next__)
        for effect in effects:
            self.catalog.apply(effect)
        return result

    def propose(self, effects, unpacked):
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
    """The worker, its supervisor, and the table that it reads."""

    def __init__(self, rows):
        self.rows = rows
        self.now_s = 0.0
        self.reads = []
        self.barrier = 0
        self.read_count = self.acknowledged = 0
        self.now_ms = 1000
        self.deliver = None

    def send(self, command):
        if isinstance(command, messages.Acknowledge):
            self.acknowledged += command.size
        elif isinstance(command, messages.RequestBarrier):
            self.barrier = command.number
        elif isinstance(command, messages.Read):
            self.reads.append(command)
            self.read_count += 1

    def change(self, number, name, at_ms):
        """Changes a row and delivers the change."""
        key, new = key_of(number), row_of(number, name)
        old, self.rows[key] = self.rows[key], new
        received_s = self.now_s - (self.now_ms - at_ms) / 1000
        self.deliver(messages.Changes(TABLE.id, 1, received_s, 10, msgspec.msgpack.encode([(key, old, new)])))

    def answer(self, limit=100):
        """Serves the pending reads in order, and then the barrier."""
        while self.reads and limit:
            limit -= 1
            read = self.reads.pop(0)
            header, request = (read.table, read.feed, read.is_comparison), read.request
            if isinstance(request, FindRangeEnd):
                self.deliver(messages.RangeEnd(*header, len(self.rows), None))
                continue
            if isinstance(request, FetchRows):
                items = [(key, self.rows[key]) for key in request.keys if key in self.rows]
                self.deliver(messages.ReadItems(*header, 0, msgspec.msgpack.encode(items)))
            elif request.is_whole:
                self.deliver(messages.RowBlock(*header, 0, pack_rows(list(self.rows), list(self.rows.values()))))
            else:
                items = [(key, row_digest(row)) for key, row in self.rows.items()]
                self.deliver(messages.ReadItems(*header, 0, msgspec.msgpack.encode(items)))
            self.deliver(messages.ReadComplete(*header))
        self.deliver(messages.BarrierPassed(TABLE.id, 1, self.barrier))

    def pass_seconds(self, seconds, replicator):
        for _ in range(seconds):
            self.now_s, self.now_ms = self.now_s + 1, self.now_ms + 1000
            replicator.tick()


@pytest.fixture
def copy():
    copy = Copy()
    copy.catalog.apply(SOURCES.put(copy.catalog, "main", SOURCE))
    return copy


@pytest.fixture
def fibers():
    return Fibers()


@pytest.fixture
def source():
    return Source({key_of(number): row_of(number, "same") for number in range(5)})


@pytest.fixture
def replicator(copy, source, fibers):
    """Has one table, which is in sync."""
    replicator = Replicator(
        SOURCE,
        data=copy,
        scan=copy.scan,
        fibers=fibers,
        supervisor=source,
        seconds=lambda: source.now_s,
        now_ms=lambda: source.now_ms,
        record_proofs=lambda: None,
    )
    source.deliver = replicator.on_event
    source.deliver(
        messages.SourceCatalog(databases={SHOP: "shop"}, tables=[TABLE], all_databases=[SHOP], all_tables=[TABLE.id])
    )
    source.deliver(messages.FeedOpened(TABLE.id, 1, 5))
    source.answer()
    assert (replicator.tables[TABLE.id].since_ms, copy.rows) == (1000, source.rows)
    return replicator


def test_comparison_finds_and_repairs_differences(copy, source, replicator):
    [table] = replicator.tables.values()
    copy.rows[key_of(1)] = row_of(1, "other")
    del copy.rows[key_of(2)]
    copy.rows[key_of(9)] = row_of(9, "mine")
    source.now_ms = 50_000
    while table.compared is None:
        replicator.compare([TABLE.id])
        source.answer()
        source.now_s += 1
        assert source.now_s < 60
    assert set(table.compared.different) == {key_of(1), key_of(2), key_of(9)}
    assert table.compared.rows == 6
    assert table.compared.is_whole
    assert replicator.failure is None
    assert copy.rows == source.rows
    assert (table.proofs.gap_starts, table.since_ms) == ({1000: 1000}, source.now_ms)


@pytest.mark.parametrize("answers", [0, 1])
def test_cancelled_comparison_stops_reading(source, replicator, answers):
    [table] = replicator.tables.values()
    replicator.compare([TABLE.id])
    source.answer(answers)
    replicator.compare([])
    source.answer()
    assert (table.comparison is None and table.compared is None) or answers == 2
    read_count = source.read_count
    replicator.compare([])
    assert source.read_count == read_count
    replicator.compare([TABLE.id])
    source.answer()
    assert table.compared is not None


def test_comparison_finishes_when_feed_resolves_last_mismatch(copy, source, replicator):
    [table] = replicator.tables.values()
    old, source.rows[key_of(1)] = source.rows[key_of(1)], row_of(1, "new")  # the feed delivers it later
    replicator.compare([TABLE.id])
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
    assert source.acknowledged == 60


def test_backlog_at_the_source_opens_gap_at_last_timely_proof(source, replicator):
    [table] = replicator.tables.values()
    source.pass_seconds(2, replicator)
    source.answer()
    source.change(1, "the first of many", source.now_ms)
    source.pass_seconds(5, replicator)
    assert (table.proofs.gap_starts, table.since_ms) == ({1000: 3001}, 1000)
    source.pass_seconds(8, replicator)
    assert (table.since_ms, table.feed_error) == (None, LAGGING)
    requested = source.barrier
    source.answer()
    assert (table.proofs.number, table.since_ms) == (requested, None), "a late proof serves only a backup"
    source.answer()
    assert (table.since_ms, table.feed_error) == (source.now_ms, "")


@pytest.mark.parametrize(("seconds", "gaps"), [(8, {}), (13, {1000: 1001})])
def test_late_proof_of_silent_table_is_no_gap_until_overdue(source, replicator, seconds, gaps):
    source.pass_seconds(seconds, replicator)
    source.answer()
    assert replicator.tables[TABLE.id].proofs.gap_starts == gaps


def test_stall_of_this_server_is_a_gap(source, replicator):
    source.now_s += 6
    source.change(1, "written during the stall", source.now_ms)
    replicator.tick()
    source.answer()
    assert replicator.tables[TABLE.id].proofs.gap_starts == {1000: 1001}


def test_earlier_barrier_does_not_answer_later_request(source, replicator):
    earlier = replicator.request_proofs([TABLE.id])
    is_passed = replicator.request_barrier()
    source.deliver(messages.BarrierPassed(TABLE.id, 1, earlier))
    assert not is_passed()
    source.answer()
    assert is_passed()


def test_table_does_not_become_in_sync_after_stop(copy, source, replicator):
    [table] = replicator.tables.values()
    source.deliver(messages.FeedClosed(TABLE.id, 1, "a failover"))
    assert table.since_ms is None
    source.rows[key_of(1)] = row_of(1, "new")
    copy.propose = lambda *_: lambda: replicator.end("stopped")  # while it waits for the disk

    source.deliver(messages.FeedOpened(TABLE.id, 2, 5))
    source.answer()

    assert (replicator.failure, table.since_ms) == ("stopped", None)


def test_wall_clock_jump_does_not_cause_lag(source, replicator):
    [table] = replicator.tables.values()
    for leap_ms in (-600_000, 86_400_000):
        source.now_ms += leap_ms
        source.change(1, f"after {leap_ms}", source.now_ms - 20)
        source.answer()
        assert (table.delay_ms, table.feed_error) == (20, "")
