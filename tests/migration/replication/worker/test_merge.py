"""The merge of scan and feed, against a simulated source with concurrent writes, delays and broken feeds."""

import random

import pytest

from rewinddb.migration.replication.worker import merge as module
from rewinddb.migration.replication.worker.merge import (
    RANGE_ROWS,
    FetchRows,
    FindRangeEnd,
    ReadRange,
    ReadRequest,
    TableMerge,
)
from tests.migration.replication.worker.merge_kit import KEYS, PARTS, Copy, Reading, Source, digest, in_range

HISTORIES = 1000
TOGETHER = 50  # histories in one test
AHEAD = 3  # reads in flight


class Simulation:
    """Simulates the server and the worker around a merge, one step at a time."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.source = Source(self.rng)
        self.copy = Copy()
        self.fetched = self.on_new_rows = 0
        self.open()

    def open(self) -> None:
        """Opens a new feed. Undelivered changes of the old one are lost."""
        self.source.feed = [[] for _ in range(PARTS)]
        self.source.reading = None
        self.measures: list[FindRangeEnd] = []
        self.requests: list[ReadRange | FetchRows] = []
        self.merge = TableMerge(self.copy, digest, range_rows=self.rng.choice((2, 5, 100)))

    def deliver(self) -> None:
        part = self.rng.choice(self.source.feed)
        number = self.rng.randint(1, 5)
        changes, part[:number] = part[:number], []
        self.copy.write(self.merge.on_changes(changes))

    def read(self) -> None:
        if self.merge.reads_in_flight < AHEAD and self.rng.random() < 0.7:
            self.enqueue(self.merge.next_request())
            return
        reading = self.source.reading
        if reading is None:
            self.answer_next()
            return
        is_over = reading.step(self.rng)
        self.respond(reading.part(self.rng.randrange(4)))
        if is_over and self.rng.random() < 0.3:
            self.respond(reading.part(None))
            self.source.reading = None
            self.copy.write(self.merge.on_read_complete())

    def respond(self, part: list[tuple[bytes, bytes | None]]) -> None:
        latest = dict(part)
        rows = [(key, row) for key, row in latest.items() if row is not None]
        self.copy.write(self.merge.on_rows([(key, None) for key, row in latest.items() if row is None]))
        reading = self.source.reading
        assert reading is not None
        if not reading.as_digest and self.merge.on_new_rows([key for key, _ in rows]):
            self.on_new_rows += len(rows)
            self.copy.write(rows)
        else:
            self.copy.write(self.merge.on_rows(rows))

    def enqueue(self, request: ReadRequest | None) -> None:
        if isinstance(request, FindRangeEnd):
            self.measures.append(request)
        elif request is not None:
            self.requests.append(request)

    def answer_next(self) -> None:
        if self.measures:
            measure = self.measures.pop(0)
            keys = sorted(key for key in self.source.rows if in_range(key, measure.after, None))[: measure.rows]
            for each in self.merge.on_range_end(len(keys), keys[-1] if keys else None):
                self.enqueue(each)
            return
        if not self.requests:
            return
        request = self.requests.pop(0)
        if isinstance(request, ReadRange):
            after, upto = request.after, request.upto
            as_digest = not request.is_whole
            self.source.reading = Reading(self.source, lambda key: in_range(key, after, upto), as_digest)
        else:
            keys = request.keys
            self.fetched += len(keys)
            self.source.reading = Reading(self.source, lambda key: key in keys, as_digest=False)

    def check(self) -> None:
        if self.merge.is_in_sync and not any(self.source.feed):
            assert self.copy.rows == self.source.rows

    def settle(self) -> None:
        """Runs without writes until the table is in sync."""
        for _ in range(10_000):
            if self.merge.is_in_sync and not any(self.source.feed):
                return
            self.rng.choice((self.deliver, self.read))()
        raise AssertionError("the table never gets in sync")


def is_subsequence(some: list[bytes | None], versions: list[bytes | None]) -> bool:
    rest = iter(versions)
    return all(row in rest for row in some)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, HISTORIES, TOGETHER))
def test_random_history_converges_with_versions_in_order(first: int) -> None:
    for seed in range(first, first + TOGETHER):
        run_history(seed)


def run_history(seed: int) -> None:
    simulation = Simulation(seed)
    rng, source = simulation.rng, simulation.source
    breaks = rng.choice((0, 0.01, 0.05))
    for _ in range(rng.randint(50, 600)):
        what = rng.choices((source.write, simulation.deliver, simulation.read, simulation.open), (1, 1, 1, breaks))[0]
        what()
        simulation.check()
    simulation.settle()
    assert simulation.copy.rows == source.rows, seed
    for key, written in simulation.copy.written.items():
        assert is_subsequence(written, source.versions[key]), (seed, key, written, source.versions[key])


def test_resync_fetches_only_differing_rows() -> None:
    simulation = Simulation(1)
    for _ in range(200):
        simulation.source.write()
    simulation.settle()
    assert simulation.on_new_rows > 0
    written = sum(map(len, simulation.copy.written.values()))
    changed = KEYS[3]
    simulation.source.rows[changed] = b"changed while nobody listened"
    simulation.open()
    simulation.fetched = 0
    simulation.settle()
    assert simulation.copy.rows == simulation.source.rows
    assert simulation.fetched == 1
    assert sum(map(len, simulation.copy.written.values())) == written + 1


def test_fast_path_accepts_only_unknown_keys() -> None:
    copy = Copy()
    copy.rows[b"k09"] = b"old"
    merge = TableMerge(copy, digest)
    merge.next_request()
    assert merge.on_range_end(3, None) == [ReadRange(None, None, is_whole=True)]
    copy.write(merge.on_changes([(b"k01", None, b"heard")]))
    assert not merge.on_new_rows([b"k00", b"k01"])
    assert not merge.on_new_rows([b"k00", b"k09"])
    assert merge.on_new_rows([b"k00", b"k02"])
    assert not merge.on_new_rows([b"k02"])
    copy.rows |= {b"k00": b"1", b"k02": b"1"}
    copy.write(merge.on_read_complete())
    assert merge.is_in_sync
    assert sorted(copy.rows) == [b"k00", b"k01", b"k02"]


def test_change_with_unexpected_old_value_is_refetched() -> None:
    copy = Copy()
    merge = TableMerge(copy, digest)
    assert merge.next_request() == FindRangeEnd(None, RANGE_ROWS)
    assert merge.on_range_end(0, None) == [ReadRange(None, None, is_whole=True)]
    copy.write(merge.on_read_complete())
    assert merge.is_in_sync
    assert merge.on_changes([(b"k01", b"a version that was never delivered", b"the next")]) == []
    assert not merge.is_in_sync
    assert merge.next_request() == FetchRows((b"k01",))
    copy.write(merge.on_rows([(b"k01", b"the next")]))
    copy.write(merge.on_read_complete())
    assert merge.is_in_sync
    assert copy.rows == {b"k01": b"the next"}


def test_row_deleted_by_scan_is_trusted_after_expiry() -> None:
    copy = Copy()
    copy.rows = {KEYS[0]: b"old", KEYS[1]: b"old"}
    merge = TableMerge(copy, digest)
    assert merge.next_request() == FindRangeEnd(None, RANGE_ROWS)
    merge.on_range_end(0, None)
    copy.write(merge.on_read_complete())
    assert merge.is_in_sync
    assert not merge.on_changes([(KEYS[0], None, b"new")]), "the change may predate the deletion"
    assert not merge.is_in_sync
    assert merge.next_request() == FetchRows((KEYS[0],))
    copy.write(merge.on_rows([(KEYS[0], b"new")]))
    copy.write(merge.on_read_complete())
    merge.expire_missing()
    merge.expire_missing()
    copy.write(merge.on_changes([(KEYS[1], None, b"new")]))
    assert merge.is_in_sync
    assert copy.rows == {KEYS[0]: b"new", KEYS[1]: b"new"}


def reading(rows: dict[bytes, bytes], there: int, last: bytes | None = None) -> tuple[Copy, TableMerge]:
    copy = Copy()
    copy.rows = dict(rows)
    merge = TableMerge(copy, digest, range_rows=there if last else RANGE_ROWS)
    merge.next_request()
    merge.on_range_end(there, last)
    return copy, merge


@pytest.mark.parametrize(("there", "is_whole"), [(0, False), (3, False), (4, True)])
def test_range_is_read_whole_if_half_is_missing(there: int, is_whole: bool) -> None:
    copy = Copy()
    copy.rows = dict.fromkeys(KEYS[:2], b"old")
    merge = TableMerge(copy, digest)
    merge.next_request()
    assert merge.on_range_end(there, KEYS[9]) == [ReadRange(None, None, is_whole)]
    items = b"new" if is_whole else digest(b"new")
    assert merge.on_rows([(KEYS[0], items)]) == ([(KEYS[0], b"new")] if is_whole else [])


def test_next_range_is_pipelined_and_rows_are_counted() -> None:
    merge = TableMerge(Copy(), digest, range_rows=2)
    assert (merge.next_request(), merge.next_request(), merge.reads_in_flight) == (FindRangeEnd(None, 2), None, 1)
    assert merge.on_range_end(2, KEYS[1]) == [FindRangeEnd(KEYS[1], 2), ReadRange(None, KEYS[1], is_whole=True)]
    assert (merge.on_range_end(2, KEYS[3]), merge.reads_in_flight) == ([ReadRange(KEYS[1], KEYS[3], is_whole=True)], 2)
    assert merge.next_request() == FindRangeEnd(KEYS[3], 2)
    assert merge.on_range_end(1, None) == [ReadRange(KEYS[3], None, is_whole=True)]
    assert (merge.next_request(), merge.reads_in_flight) == (None, 3)
    counted = []
    for keys in (KEYS[:2], KEYS[2:4], KEYS[4:5]):
        assert merge.on_new_rows(keys[:1])
        merge.on_rows([(key, b"row") for key in keys[1:]])
        merge.on_read_complete()
        counted.append((merge.rows_checked, merge.has_read_all, merge.is_in_sync))
    assert counted == [(2, False, False), (4, False, False), (5, True, True)]
    assert (merge.next_request(), merge.reads_in_flight) == (None, 0)


def test_row_deleted_during_range_read_is_deleted() -> None:
    _, merge = reading({KEYS[0]: b"old"}, there=1)
    merge.on_rows([(KEYS[0], digest(b"old"))])
    merge.on_rows([(KEYS[0], None)])
    assert merge.on_read_complete() == [(KEYS[0], None)]
    assert merge.rows_checked == 0


@pytest.mark.parametrize(("key", "is_trusted"), [(KEYS[0], False), (KEYS[1], False), (KEYS[2], True)])
def test_feed_is_trusted_for_unchecked_keys(key: bytes, is_trusted: bool) -> None:
    copy, merge = reading({}, there=2, last=KEYS[1])
    copy.write(merge.on_rows([(KEYS[0], b"read"), (KEYS[1], b"read")]))
    merge.on_read_complete()
    assert merge.on_changes([(key, b"before", b"heard")]) == ([(key, b"heard")] if is_trusted else [])
    assert merge.next_request() == (None if is_trusted else FetchRows((key,)))


def test_row_delivered_by_feed_is_not_fetched() -> None:
    _, merge = reading(dict.fromkeys(KEYS[:2], b"old"), there=2)
    merge.on_rows([(KEYS[0], digest(b"newer")), (KEYS[1], digest(b"old"))])
    merge.on_read_complete()
    merge.recheck([KEYS[1]])
    assert merge.has_read_all and not merge.is_in_sync
    writes = merge.on_changes([(KEYS[0], b"newer", b"newest"), (KEYS[1], b"old", b"newest")])
    assert writes == [(key, b"newest") for key in KEYS[:2]]
    assert merge.is_in_sync and merge.next_request() is None


def test_uncertain_rows_are_fetched_once_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FETCH_ROWS", 2)
    _, merge = reading({}, there=0)
    merge.on_read_complete()
    merge.recheck(reversed(KEYS[:3]))
    assert [merge.next_request() for _ in range(3)] == [FetchRows(tuple(KEYS[:2])), FetchRows((KEYS[2],)), None]
    merge.on_rows([(KEYS[0], b"row")])
    assert (merge.on_read_complete(), merge.is_in_sync) == ([], False)
    assert (merge.on_read_complete(), merge.is_in_sync, merge.rows_checked) == ([], True, 0)


@pytest.mark.parametrize("expiries", [0, 1])
def test_row_deleted_by_scan_is_uncertain_until_read(expiries: int) -> None:
    copy, merge = reading({KEYS[0]: b"old"}, there=0)
    copy.write(merge.on_read_complete())
    for _ in range(expiries):
        merge.expire_missing()
    assert merge.on_changes([(KEYS[0], None, b"new")]) == []
    assert merge.next_request() == FetchRows((KEYS[0],))
    copy.write(merge.on_rows([(KEYS[0], b"new")]))
    merge.on_read_complete()
    assert merge.on_changes([(KEYS[0], b"new", b"newer")]) == [(KEYS[0], b"newer")]
