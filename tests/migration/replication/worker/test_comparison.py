"""A comparison reports every row that differs, and none whose change is still in flight."""

import random

import pytest

from rewinddb.migration.replication.worker import comparison
from rewinddb.migration.replication.worker.comparison import RECHECK_INTERVAL_S, STABLE_S, TableComparison
from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd, ReadRange
from tests.migration.replication.worker.merge_kit import KEYS, Copy, Reading, Source, digest, in_range

HISTORIES = 200
STEP_S = 0.02


class Simulation:
    """Simulates a replica that receives changes in order but late, and has some corrupted rows."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.source = Source(self.rng)
        for _ in range(self.rng.randint(0, 100)):
            self.source.write()
        self.source.feed = [[] for _ in self.source.feed]
        self.copy = Copy()
        self.copy.rows = dict(self.source.rows)
        self.now_s = 0.0
        self.corrupted: set[bytes] = set()
        range_rows = self.rng.choice((2, 5, 100))
        self.comparison = TableComparison(self.copy, digest, lambda: self.now_s, range_rows)

    def corrupt(self, key: bytes) -> None:
        if key in self.copy.rows and self.rng.random() < 0.5:
            del self.copy.rows[key]
        else:
            self.copy.rows[key] = b"wrong"
        self.corrupted.add(key)

    def deliver(self) -> None:
        part = self.rng.choice(self.source.feed)
        number = self.rng.randint(1, 5)
        changes, part[:number] = part[:number], []
        self.comparison.on_changes(changes)
        for key, _, new in changes:
            self.copy.rows.pop(key, None)
            if new is not None:
                self.copy.rows[key] = new

    def read(self) -> None:
        reading = self.source.reading
        if reading is None:
            self.start_read()
            return
        is_over = reading.step(self.rng)
        self.comparison.on_rows(reading.part(self.rng.randrange(4)))
        if is_over and self.rng.random() < 0.3:
            self.comparison.on_rows(reading.part(None))
            self.source.reading = None
            self.comparison.on_read_complete()

    def start_read(self) -> None:
        request = self.comparison.next_request()
        if isinstance(request, FindRangeEnd):
            keys = sorted(key for key in self.source.rows if in_range(key, request.after, None))[: request.rows]
            assert self.comparison.next_request() is None, "only one read may be pending"
            request = self.comparison.on_range_end(len(keys), keys[-1] if keys else None)
        assert self.comparison.next_request() is None or request is None
        if isinstance(request, ReadRange):
            after, upto = request.after, request.upto
            self.source.reading = Reading(self.source, lambda key: in_range(key, after, upto), as_digest=True)
        elif isinstance(request, FetchRows):
            keys = request.keys
            self.source.reading = Reading(self.source, lambda key: key in keys, as_digest=False)

    def run(self, writes: float) -> None:
        for _ in range(100_000):
            if self.comparison.is_finished:
                return
            self.now_s += STEP_S
            self.rng.choices((self.source.write, self.deliver, self.read), (writes, 1, 1))[0]()
        raise AssertionError("the comparison does not end")


@pytest.mark.parametrize("seed", range(HISTORIES))
def test_exactly_the_real_differences_are_reported(seed: int) -> None:
    simulation = Simulation(seed)
    for key in simulation.rng.sample(KEYS, simulation.rng.choice((0, 0, 1, 5))):
        simulation.corrupt(key)
    simulation.run(writes=simulation.rng.choice((0, 0.1, 1)))
    while any(simulation.source.feed):
        simulation.deliver()
    rows, copy = simulation.source.rows, simulation.copy.rows
    still = {key for key in simulation.corrupted if rows.get(key) != copy.get(key)}
    assert still <= set(simulation.comparison.different) <= simulation.corrupted
    for key in still:
        there, here = simulation.comparison.different[key]
        assert there == (digest(rows[key]) if key in rows else None)
        assert here == (digest(copy[key]) if key in copy else None)


def test_difference_is_reported_only_when_stable() -> None:
    simulation = Simulation(1)
    simulation.corrupt(KEYS[3])
    simulation.run(writes=0)
    assert list(simulation.comparison.different) == [KEYS[3]]
    assert simulation.comparison.rows == len(simulation.source.rows.keys() | simulation.copy.rows.keys())
    assert simulation.now_s >= STABLE_S


def test_comparison_stops_at_max_differences(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "MAX_DIFFERENCES", 4)
    simulation = Simulation(2)
    for key in KEYS:
        simulation.corrupt(key)
    simulation.comparison = TableComparison(simulation.copy, digest, lambda: simulation.now_s, range_rows=2)
    simulation.run(writes=0)
    assert simulation.comparison.is_truncated
    assert 4 <= len(simulation.comparison.different) < 8
    assert simulation.comparison.next_request() is None


class OneMismatch:
    """A comparison with one mismatching row."""

    def __init__(self) -> None:
        self.copy, self.now_s = Copy(), 0.0
        self.copy.rows[KEYS[0]] = b"here"
        self.comparison = TableComparison(self.copy, digest, lambda: self.now_s)
        self.comparison.next_request()
        self.comparison.on_range_end(1, None)
        self.comparison.on_rows([(KEYS[0], digest(b"there"))])
        self.comparison.on_read_complete()

    def recheck(self, there: bytes | None, delivered: tuple[bytes | None, bytes | None] | None = None) -> None:
        self.now_s += RECHECK_INTERVAL_S / 2
        assert self.comparison.next_request() is None
        self.now_s += RECHECK_INTERVAL_S / 2
        assert self.comparison.next_request() == FetchRows((KEYS[0],))
        if delivered is not None:
            self.comparison.on_changes([(KEYS[0], *delivered)])
        self.comparison.on_rows([] if there is None else [(KEYS[0], there)])
        assert not self.comparison.is_finished
        self.comparison.on_read_complete()


@pytest.mark.parametrize("side", ["there", "here"])
def test_change_on_either_side_restarts_stability_period(side: str) -> None:
    mismatch, rows = OneMismatch(), {"there": b"there", "here": b"here"}
    mismatch.recheck(b"there")
    rows[side] = b"changed"
    mismatch.copy.rows[KEYS[0]] = rows["here"]
    while not mismatch.comparison.is_finished:
        mismatch.recheck(rows["there"])
    assert mismatch.now_s == 2 * RECHECK_INTERVAL_S + STABLE_S
    assert mismatch.comparison.different == {KEYS[0]: (digest(rows["there"]), digest(rows["here"]))}
    assert (mismatch.comparison.rows, mismatch.comparison.is_truncated) == (1, False)


@pytest.mark.parametrize(
    ("there", "delivered", "is_settled"),
    [
        (b"here", None, True),
        (b"later", (b"later", b"latest"), True),
        (b"later", (b"earlier", b"later"), True),
        (None, (b"earlier", None), True),
        (b"later", (b"earlier", b"other"), False),
        (None, None, False),
    ],
)
def test_mismatch_resolves_on_recheck(there, delivered, is_settled) -> None:
    mismatch = OneMismatch()
    mismatch.recheck(there, delivered)
    assert (mismatch.comparison.is_finished, mismatch.comparison.different) == (is_settled, {})


@pytest.mark.parametrize(
    ("old", "new", "is_settled"), [(b"a", b"there", True), (b"there", b"b", True), (b"a", b"b", False)]
)
def test_mismatch_resolves_when_feed_delivers_read_version(old, new, is_settled) -> None:
    comparison = OneMismatch().comparison
    comparison.on_changes([(KEYS[1], None, b"there"), (KEYS[0], old, new)])
    assert comparison.is_finished == is_settled


def test_change_during_range_read_is_no_difference() -> None:
    now_s = 0.0
    compared = TableComparison(Copy(), digest, lambda: now_s, range_rows=2)
    for after, keys, upto in ((None, KEYS[:2], KEYS[1]), (KEYS[1], KEYS[2:3], None)):
        assert (compared.next_request(), compared.has_pending_read) == (FindRangeEnd(after, 2), True)
        assert compared.on_range_end(len(keys), keys[-1]) == ReadRange(after, upto, is_whole=False)
        compared.on_changes([(key, None, b"new") for key in keys])
        compared.on_rows([(key, digest(b"new")) for key in keys])
        compared.on_read_complete()
    assert (compared.is_finished, compared.has_pending_read, compared.rows, compared.next_request()) == (
        True,
        False,
        3,
        None,
    )


def test_stopped_comparison_issues_no_reads() -> None:
    mismatch = OneMismatch()
    mismatch.now_s += RECHECK_INTERVAL_S
    mismatch.comparison.stop()
    assert mismatch.comparison.next_request() is None


def test_complete_scan_is_not_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "MAX_DIFFERENCES", 1)
    assert not OneMismatch().comparison.is_truncated
