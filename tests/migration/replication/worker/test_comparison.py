"""A comparison tells of every row that differs, and of none that is only on its way."""

from __future__ import annotations

import random

import pytest

from rewinddb.migration.replication.worker import comparison
from rewinddb.migration.replication.worker.comparison import RECHECK_INTERVAL_S, STABLE_S, TableComparison
from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd, ReadRange
from tests.migration.replication.worker.test_merge import KEYS, Copy, Reading, Source, digest, in_range

HISTORIES = 200
STEP_S = 0.02


class Comparing:
    """A copy that hears of each change in order, some time later, and rows in it that nobody told."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.source = Source(self.dice)
        for _ in range(self.dice.randint(0, 100)):
            self.source.write()
        self.source.feed = [[] for _ in self.source.feed]
        self.copy = Copy()
        self.copy.rows = dict(self.source.rows)
        self.now_s = 0.0
        self.planted: set[bytes] = set()
        range_rows = self.dice.choice((2, 5, 100))
        self.comparison = TableComparison(self.copy, digest, lambda: self.now_s, range_rows)

    def plant(self, key: bytes) -> None:
        """Makes a row of the copy another one."""
        if key in self.copy.rows and self.dice.random() < 0.5:
            del self.copy.rows[key]
        else:
            self.copy.rows[key] = b"wrong"
        self.planted.add(key)

    def hear(self) -> None:
        part = self.dice.choice(self.source.feed)
        number = self.dice.randint(1, 5)
        changes, part[:number] = part[:number], []
        self.comparison.changed(changes)
        for key, _, new in changes:
            self.copy.rows.pop(key, None)
            if new is not None:
                self.copy.rows[key] = new

    def read(self) -> None:
        reading = self.source.reading
        if reading is None:
            self.ask()
            return
        is_over = reading.step(self.dice)
        self.comparison.told(reading.part(self.dice.randrange(4)))
        if is_over and self.dice.random() < 0.3:
            self.comparison.told(reading.part(None))
            self.source.reading = None
            self.comparison.answered()

    def ask(self) -> None:
        question = self.comparison.next_request()
        if isinstance(question, FindRangeEnd):
            keys = sorted(key for key in self.source.rows if in_range(key, question.after, None))[: question.rows]
            assert self.comparison.next_request() is None, "one answer is awaited at a time"
            question = self.comparison.on_range_end(len(keys), keys[-1] if keys else None)
        assert self.comparison.next_request() is None or question is None
        if isinstance(question, ReadRange):
            after, upto = question.after, question.upto
            self.source.reading = Reading(self.source, lambda key: in_range(key, after, upto), True)
        elif isinstance(question, FetchRows):
            keys = question.keys
            self.source.reading = Reading(self.source, lambda key: key in keys, False)

    def run(self, writes: float) -> None:
        """To the end, while the source is written to."""
        for _ in range(100_000):
            if self.comparison.is_finished:
                return
            self.now_s += STEP_S
            self.dice.choices((self.source.write, self.hear, self.read), (writes, 1, 1))[0]()
        raise AssertionError("the comparison does not end")


@pytest.mark.parametrize("seed", range(HISTORIES))
def test_all_that_differs_is_told_and_nothing_else(seed: int) -> None:
    comparing = Comparing(seed)
    for key in comparing.dice.sample(KEYS, comparing.dice.choice((0, 0, 1, 5))):
        comparing.plant(key)
    comparing.run(writes=comparing.dice.choice((0, 0.1, 1)))
    while any(comparing.source.feed):
        comparing.hear()
    rows, copy = comparing.source.rows, comparing.copy.rows
    still = {key for key in comparing.planted if rows.get(key) != copy.get(key)}
    assert still <= set(comparing.comparison.different) <= comparing.planted
    for key in still:
        there, here = comparing.comparison.different[key]
        assert there == (digest(rows[key]) if key in rows else None)
        assert here == (digest(copy[key]) if key in copy else None)


def test_a_difference_is_told_only_once_it_has_lasted() -> None:
    comparing = Comparing(1)
    comparing.plant(KEYS[3])
    comparing.run(writes=0)
    assert list(comparing.comparison.different) == [KEYS[3]]
    assert comparing.comparison.rows == len(comparing.source.rows.keys() | comparing.copy.rows.keys())
    assert comparing.now_s >= STABLE_S


def test_two_quite_different_tables_are_not_read_to_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "MAX_DIFFERENCES", 4)
    comparing = Comparing(2)
    for key in KEYS:
        comparing.plant(key)
    comparing.comparison = TableComparison(comparing.copy, digest, lambda: comparing.now_s, range_rows=2)
    comparing.run(writes=0)
    assert comparing.comparison.is_truncated
    assert 4 <= len(comparing.comparison.different) < 8
    assert comparing.comparison.next_request() is None


class Looking:
    """A comparison of a copy with one row, of which the source has told another version."""

    def __init__(self) -> None:
        self.copy, self.now_s = Copy(), 0.0
        self.copy.rows[KEYS[0]] = b"here"
        self.comparison = TableComparison(self.copy, digest, lambda: self.now_s)
        self.comparison.next_request()
        self.comparison.on_range_end(1, None)
        self.comparison.told([(KEYS[0], digest(b"there"))])
        self.comparison.answered()

    def look(self, there: bytes | None, heard: tuple[bytes | None, bytes | None] | None = None) -> None:
        """The row is read again when it is time, and not before; meanwhile the feed may tell of it."""
        self.now_s += RECHECK_INTERVAL_S / 2
        assert self.comparison.next_request() is None
        self.now_s += RECHECK_INTERVAL_S / 2
        assert self.comparison.next_request() == FetchRows((KEYS[0],))
        if heard is not None:
            self.comparison.changed([(KEYS[0], *heard)])
        self.comparison.told([] if there is None else [(KEYS[0], there)])
        assert not self.comparison.is_finished
        self.comparison.answered()


@pytest.mark.parametrize("side", ["there", "here"])
def test_a_difference_has_to_last_anew_when_one_side_changes(side: str) -> None:
    looking, rows = Looking(), {"there": b"there", "here": b"here"}
    looking.look(b"there")
    rows[side] = b"changed"
    looking.copy.rows[KEYS[0]] = rows["here"]
    while not looking.comparison.is_finished:
        looking.look(rows["there"])
    assert looking.now_s == 2 * RECHECK_INTERVAL_S + STABLE_S
    assert looking.comparison.different == {KEYS[0]: (digest(rows["there"]), digest(rows["here"]))}
    assert (looking.comparison.rows, looking.comparison.is_truncated) == (1, False)


@pytest.mark.parametrize(
    ("there", "heard", "is_settled"),
    [
        (b"here", None, True),
        (b"later", (b"later", b"latest"), True),
        (b"later", (b"earlier", b"later"), True),
        (None, (b"earlier", None), True),
        (b"later", (b"earlier", b"other"), False),
        (None, None, False),
    ],
)
def test_a_doubt_ends_when_both_are_equal_or_the_feed_tells_of_what_was_read(there, heard, is_settled) -> None:
    looking = Looking()
    looking.look(there, heard)
    assert (looking.comparison.is_finished, looking.comparison.different) == (is_settled, {})


@pytest.mark.parametrize(
    ("old", "new", "is_settled"), [(b"a", b"there", True), (b"there", b"b", True), (b"a", b"b", False)]
)
def test_a_doubt_ends_between_two_looks_when_the_feed_tells_of_what_was_read(old, new, is_settled) -> None:
    comparison = Looking().comparison
    comparison.changed([(KEYS[1], None, b"there"), (KEYS[0], old, new)])
    assert comparison.is_finished == is_settled


def test_a_range_has_its_last_key_and_what_the_feed_tells_of_it_meanwhile_is_no_difference() -> None:
    now_s = 0.0
    asked = TableComparison(Copy(), digest, lambda: now_s, range_rows=2)
    for after, keys, upto in ((None, KEYS[:2], KEYS[1]), (KEYS[1], KEYS[2:3], None)):
        assert (asked.next_request(), asked.has_pending_read) == (FindRangeEnd(after, 2), True)
        assert asked.on_range_end(len(keys), keys[-1]) == ReadRange(after, upto, is_whole=False)
        asked.changed([(key, None, b"new") for key in keys])
        asked.told([(key, digest(b"new")) for key in keys])
        asked.answered()
    assert (asked.is_finished, asked.has_pending_read, asked.rows, asked.next_request()) == (True, False, 3, None)


def test_a_comparison_that_is_stopped_asks_nothing_more() -> None:
    looking = Looking()
    looking.now_s += RECHECK_INTERVAL_S
    looking.comparison.stop()
    assert looking.comparison.next_request() is None


def test_a_table_that_was_read_to_its_end_is_not_called_cut(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparison, "MAX_DIFFERENCES", 1)
    assert not Looking().comparison.is_truncated
