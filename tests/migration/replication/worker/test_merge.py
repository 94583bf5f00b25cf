"""The merge rule against a source that changes all the while, told late, and with feeds that break."""

from __future__ import annotations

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

KEYS = [b"k%02d" % number for number in range(30)]
HISTORIES = 1000
TOGETHER = 50  # histories in one test
AHEAD = 3  # questions
PARTS = 4  # of the feed; each tells its keys in order, and the parts are told in any order


class Copy:
    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.written: dict[bytes, list[bytes | None]] = {key: [] for key in KEYS}

    def get_many(self, keys):
        return [self.rows.get(key) for key in keys]

    def keys(self, after, upto):
        return sorted(key for key in self.rows if in_range(key, after, upto))

    def write(self, writes) -> None:
        for key, row in writes:
            assert self.rows.get(key) != row, "nothing is written that is there"
            self.written[key].append(row)
            if row is None:
                del self.rows[key]
            else:
                self.rows[key] = row


def in_range(key, after, upto) -> bool:
    return (after is None or key > after) and (upto is None or key <= upto)


def digest(row: bytes) -> bytes:
    return b"digest of " + row


class Reading:
    """A feed with initial values on some keys: each row is seen at a moment of its own, then its changes are told.

    What it says comes late and in parts, and it is over with the last initial value: later changes are never told.
    """

    def __init__(self, source: Source, wanted, as_digest: bool) -> None:
        self._source = source
        self.wanted = wanted
        self.as_digest = as_digest
        self._unseen = [key for key in KEYS if wanted(key)]
        self._unsent: list[tuple[bytes, bytes | None]] = []
        self._needed = 0  # of them: up to the last initial value

    def step(self, dice: random.Random) -> bool:
        """Sees one more row; whether all are seen."""
        if self._unseen:
            key = self._unseen.pop(dice.randrange(len(self._unseen)))
            if key in self._source.rows:
                self._say(key)
                self._needed = len(self._unsent)
        return not self._unseen

    def part(self, most: int | None) -> list[tuple[bytes, bytes | None]]:
        """The next few things it says; None: all up to its end."""
        number = self._needed if most is None else most
        told, self._unsent = self._unsent[:number], self._unsent[number:]
        self._needed = max(self._needed - number, 0)
        return told

    def changed(self, key: bytes) -> None:
        if self.wanted(key) and key not in self._unseen:
            self._say(key)

    def _say(self, key: bytes) -> None:
        row = self._source.rows.get(key)
        self._unsent.append((key, None if row is None else digest(row) if self.as_digest else row))


class Source:
    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.rows: dict[bytes, bytes] = {}
        self.versions: dict[bytes, list[bytes | None]] = {key: [None] for key in KEYS}
        self.feed: list[list[tuple[bytes, bytes | None, bytes | None]]] = [[] for _ in range(PARTS)]
        self.reading: Reading | None = None
        self._number = 0

    def write(self) -> None:
        key = self.dice.choice(KEYS)
        old = self.rows.get(key)
        self._number += 1
        new = None if old is not None and self.dice.random() < 0.3 else b"%d" % self._number
        if new is None:
            del self.rows[key]
        else:
            self.rows[key] = new
        self.versions[key].append(new)
        self.feed[KEYS.index(key) % PARTS].append((key, old, new))
        if self.reading is not None:
            self.reading.changed(key)


class Following:
    """What server and child do around a merge, one step at a time."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.source = Source(self.dice)
        self.copy = Copy()
        self.fetched = self.on_new_rows = 0
        self.open()

    def open(self) -> None:
        """A new feed: what the old one had not told yet is lost."""
        self.source.feed = [[] for _ in range(PARTS)]
        self.source.reading = None
        self.measures: list[FindRangeEnd] = []
        self.questions: list[ReadRange | FetchRows] = []
        self.merge = TableMerge(self.copy, digest, range_rows=self.dice.choice((2, 5, 100)))

    def hear(self) -> None:
        """Some changes of one part of the feed."""
        part = self.dice.choice(self.source.feed)
        number = self.dice.randint(1, 5)
        changes, part[:number] = part[:number], []
        self.copy.write(self.merge.changed(changes))

    def read(self) -> None:
        """One step of asking and answering."""
        if self.merge.reads_in_flight < AHEAD and self.dice.random() < 0.7:
            self.ask(self.merge.next_request())
            return
        reading = self.source.reading
        if reading is None:
            self.answer_next()
            return
        is_over = reading.step(self.dice)
        self.tell(reading.part(self.dice.randrange(4)))
        if is_over and self.dice.random() < 0.3:
            self.tell(reading.part(None))
            self.source.reading = None
            self.copy.write(self.merge.answered())

    def tell(self, part: list[tuple[bytes, bytes | None]]) -> None:
        """A part of an answer: rows that are new to the copy are written without a look at it."""
        latest = dict(part)
        rows = [(key, row) for key, row in latest.items() if row is not None]
        self.copy.write(self.merge.told([(key, None) for key, row in latest.items() if row is None]))
        reading = self.source.reading
        assert reading is not None
        if not reading.as_digest and self.merge.on_new_rows([key for key, _ in rows]):
            self.on_new_rows += len(rows)
            self.copy.write(rows)
        else:
            self.copy.write(self.merge.told(rows))

    def ask(self, question: ReadRequest | None) -> None:
        if isinstance(question, FindRangeEnd):
            self.measures.append(question)
        elif question is not None:
            self.questions.append(question)

    def answer_next(self) -> None:
        """The source begins to answer; measuring comes first."""
        if self.measures:
            measure = self.measures.pop(0)
            keys = sorted(key for key in self.source.rows if in_range(key, measure.after, None))[: measure.rows]
            for each in self.merge.on_range_end(len(keys), keys[-1] if keys else None):
                self.ask(each)
            return
        if not self.questions:
            return
        question = self.questions.pop(0)
        if isinstance(question, ReadRange):
            after, upto = question.after, question.upto
            as_digest = not question.is_whole
            self.source.reading = Reading(self.source, lambda key: in_range(key, after, upto), as_digest)
        else:
            keys = question.keys
            self.fetched += len(keys)
            self.source.reading = Reading(self.source, lambda key: key in keys, False)

    def check(self) -> None:
        """Whoever is told that the copy is in step finds what the source had when the feed was at that place."""
        if self.merge.is_in_sync and not any(self.source.feed):
            assert self.copy.rows == self.source.rows

    def settle(self) -> None:
        """The source is quiet, and everything is heard."""
        for _ in range(10_000):
            if self.merge.is_in_sync and not any(self.source.feed):
                return
            self.dice.choice((self.hear, self.read))()
        raise AssertionError("the copy does not come into step")


def is_subsequence(some: list[bytes | None], versions: list[bytes | None]) -> bool:
    rest = iter(versions)
    return all(row in rest for row in some)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, HISTORIES, TOGETHER))
def test_any_history_ends_with_an_equal_copy_and_versions_in_order(first: int) -> None:
    for seed in range(first, first + TOGETHER):
        follow_a_history(seed)


def follow_a_history(seed: int) -> None:
    following = Following(seed)
    dice, source = following.dice, following.source
    breaks = dice.choice((0, 0.01, 0.05))
    for _ in range(dice.randint(50, 600)):
        what = dice.choices((source.write, following.hear, following.read, following.open), (1, 1, 1, breaks))[0]
        what()
        following.check()
    following.settle()
    assert following.copy.rows == source.rows, seed
    for key, written in following.copy.written.items():
        assert is_subsequence(written, source.versions[key]), (seed, key, written, source.versions[key])


def test_after_a_lost_feed_only_what_differs_is_fetched_and_written() -> None:
    following = Following(1)
    for _ in range(200):
        following.source.write()
    following.settle()
    assert following.on_new_rows > 0
    written = sum(map(len, following.copy.written.values()))
    changed = KEYS[3]
    following.source.rows[changed] = b"changed while nobody listened"
    following.open()
    following.fetched = 0
    following.settle()
    assert following.copy.rows == following.source.rows
    assert following.fetched == 1
    assert sum(map(len, following.copy.written.values())) == written + 1


def test_only_rows_that_the_copy_cannot_have_are_written_without_a_look_at_it() -> None:
    copy = Copy()
    copy.rows[b"k09"] = b"old"
    merge = TableMerge(copy, digest)
    merge.next_request()
    assert merge.on_range_end(3, None) == [ReadRange(None, None, is_whole=True)]
    copy.write(merge.changed([(b"k01", None, b"heard")]))
    assert not merge.on_new_rows([b"k00", b"k01"])
    assert not merge.on_new_rows([b"k00", b"k09"])
    assert merge.on_new_rows([b"k00", b"k02"])
    assert not merge.on_new_rows([b"k02"])
    copy.rows |= {b"k00": b"1", b"k02": b"1"}
    copy.write(merge.answered())
    assert merge.is_in_sync
    assert sorted(copy.rows) == [b"k00", b"k01", b"k02"]


def test_a_change_that_does_not_begin_with_what_is_here_is_looked_at_again() -> None:
    copy = Copy()
    merge = TableMerge(copy, digest)
    assert merge.next_request() == FindRangeEnd(None, RANGE_ROWS)
    assert merge.on_range_end(0, None) == [ReadRange(None, None, is_whole=True)]
    copy.write(merge.answered())
    assert merge.is_in_sync
    assert merge.changed([(b"k01", b"a version that was never told", b"the next")]) == []
    assert not merge.is_in_sync
    assert merge.next_request() == FetchRows((b"k01",))
    copy.write(merge.told([(b"k01", b"the next")]))
    copy.write(merge.answered())
    assert merge.is_in_sync
    assert copy.rows == {b"k01": b"the next"}


def test_a_row_that_was_missing_is_believed_to_be_new_after_a_while() -> None:
    copy = Copy()
    copy.rows = {KEYS[0]: b"old", KEYS[1]: b"old"}
    merge = TableMerge(copy, digest)
    assert merge.next_request() == FindRangeEnd(None, RANGE_ROWS)
    merge.on_range_end(0, None)
    copy.write(merge.answered())
    assert merge.is_in_sync
    assert not merge.changed([(KEYS[0], None, b"new")]), "it may have been told before it was deleted"
    assert not merge.is_in_sync
    assert merge.next_request() == FetchRows((KEYS[0],))
    copy.write(merge.told([(KEYS[0], b"new")]))
    copy.write(merge.answered())
    merge.expire_missing()
    merge.expire_missing()
    copy.write(merge.changed([(KEYS[1], None, b"new")]))
    assert merge.is_in_sync
    assert copy.rows == {KEYS[0]: b"new", KEYS[1]: b"new"}


def reading(rows: dict[bytes, bytes], there: int, last: bytes | None = None) -> tuple[Copy, TableMerge]:
    """A copy with these rows whose first range is asked for, in which the source has so many."""
    copy = Copy()
    copy.rows = dict(rows)
    merge = TableMerge(copy, digest, range_rows=there if last else RANGE_ROWS)
    merge.next_request()
    merge.on_range_end(there, last)
    return copy, merge


@pytest.mark.parametrize(("there", "is_whole"), [(0, False), (3, False), (4, True)])
def test_a_range_is_read_whole_where_the_copy_has_half_of_it_at_most(there: int, is_whole: bool) -> None:
    copy = Copy()
    copy.rows = dict.fromkeys(KEYS[:2], b"old")
    merge = TableMerge(copy, digest)
    merge.next_request()
    assert merge.on_range_end(there, KEYS[9]) == [ReadRange(None, None, is_whole)]
    told = b"new" if is_whole else digest(b"new")
    assert merge.told([(KEYS[0], told)]) == ([(KEYS[0], b"new")] if is_whole else [])


def test_one_range_is_measured_ahead_and_all_rows_that_were_read_are_counted() -> None:
    merge = TableMerge(Copy(), digest, range_rows=2)
    assert (merge.next_request(), merge.next_request(), merge.reads_in_flight) == (FindRangeEnd(None, 2), None, 1)
    assert merge.on_range_end(2, KEYS[1]) == [FindRangeEnd(KEYS[1], 2), ReadRange(None, KEYS[1], True)]
    assert (merge.on_range_end(2, KEYS[3]), merge.reads_in_flight) == ([ReadRange(KEYS[1], KEYS[3], True)], 2)
    assert merge.next_request() == FindRangeEnd(KEYS[3], 2)
    assert merge.on_range_end(1, None) == [ReadRange(KEYS[3], None, True)]
    assert (merge.next_request(), merge.reads_in_flight) == (None, 3)
    counted = []
    for keys in (KEYS[:2], KEYS[2:4], KEYS[4:5]):
        assert merge.on_new_rows(keys[:1])
        merge.told([(key, b"row") for key in keys[1:]])
        merge.answered()
        counted.append((merge.rows_checked, merge.has_read_all, merge.is_in_sync))
    assert counted == [(2, False, False), (4, False, False), (5, True, True)]
    assert (merge.next_request(), merge.reads_in_flight) == (None, 0)


def test_a_row_that_is_deleted_while_its_range_is_read_is_deleted_here() -> None:
    _, merge = reading({KEYS[0]: b"old"}, there=1)
    merge.told([(KEYS[0], digest(b"old"))])
    merge.told([(KEYS[0], None)])
    assert merge.answered() == [(KEYS[0], None)]
    assert merge.rows_checked == 0


@pytest.mark.parametrize(("key", "is_believed"), [(KEYS[0], False), (KEYS[1], False), (KEYS[2], True)])
def test_the_feed_is_believed_whatever_it_begins_with_where_nothing_was_read_yet(key: bytes, is_believed: bool) -> None:
    """The range that was read has its last key, too."""
    copy, merge = reading({}, there=2, last=KEYS[1])
    copy.write(merge.told([(KEYS[0], b"read"), (KEYS[1], b"read")]))
    merge.answered()
    assert merge.changed([(key, b"before", b"heard")]) == ([(key, b"heard")] if is_believed else [])
    assert merge.next_request() == (None if is_believed else FetchRows((key,)))


def test_a_row_that_the_feed_has_brought_since_is_not_fetched() -> None:
    _, merge = reading(dict.fromkeys(KEYS[:2], b"old"), there=2)
    merge.told([(KEYS[0], digest(b"newer")), (KEYS[1], digest(b"old"))])
    merge.answered()
    merge.doubt([KEYS[1]])
    assert merge.has_read_all and not merge.is_in_sync
    writes = merge.changed([(KEYS[0], b"newer", b"newest"), (KEYS[1], b"old", b"newest")])
    assert writes == [(key, b"newest") for key in KEYS[:2]]
    assert merge.is_in_sync and merge.next_request() is None


def test_rows_in_doubt_are_fetched_some_at_a_time_and_each_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FETCH_ROWS", 2)
    _, merge = reading({}, there=0)
    merge.answered()
    merge.doubt(reversed(KEYS[:3]))
    assert [merge.next_request() for _ in range(3)] == [FetchRows(tuple(KEYS[:2])), FetchRows((KEYS[2],)), None]
    merge.told([(KEYS[0], b"row")])
    assert (merge.answered(), merge.is_in_sync) == ([], False)
    assert (merge.answered(), merge.is_in_sync, merge.rows_checked) == ([], True, 0)


@pytest.mark.parametrize("forgotten", [0, 1])
def test_a_row_that_was_missing_is_in_doubt_for_a_whole_while_or_until_it_is_read(forgotten: int) -> None:
    copy, merge = reading({KEYS[0]: b"old"}, there=0)
    copy.write(merge.answered())
    for _ in range(forgotten):
        merge.expire_missing()
    assert merge.changed([(KEYS[0], None, b"new")]) == []
    assert merge.next_request() == FetchRows((KEYS[0],))
    copy.write(merge.told([(KEYS[0], b"new")]))
    merge.answered()
    assert merge.changed([(KEYS[0], b"new", b"newer")]) == [(KEYS[0], b"newer")]
