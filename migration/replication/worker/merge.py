"""The rule that keeps the copy of one table right while the source changes it: which of two tellings is newer.

A table has a feed of all its changes, which tells of each row in order but maybe late. Beside it the rows are read in
ranges of keys: first their digests, or the rows themselves where the copy has nothing yet, then the rows that differ.
What is read is newer than what the feed has told so far, and the two meet here:

    unchecked   the range of a key was not read yet: the copy cannot be newer than the feed, so the feed is right
    checked     the copy may be newer: a change counts only if it begins with what the copy has; another one that does
                not end with it either makes the row doubtful, and a doubtful row is read again. A row that is not there
                looks the same before it was made and after it was deleted: one that was found missing is doubtful, too
    touched     the feed told of a key while its range was read: what was read of it is not used

Questions are asked ahead, so that neither side waits for the other. Their answers come in the same order, and no key is
in two questions at once.

One rule: a copy is in step only when all keys were checked since the feed was opened, and none is doubtful. When the
feed ends, all begins anew with another `TableMerge`. Pure: rows come and go through `LocalRows`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

RANGE_ROWS: Final = 10_000  # to open a feed costs a source as much as some hundred rows
FETCH_ROWS: Final = 200  # that differ, at once

ReadItem = tuple[bytes, bytes | None]
"""A key and what the source says of it: its row or its digest; None: it is gone."""

RowWrites = list[tuple[bytes, bytes | None]]
"""Keys and their new rows; None: to be deleted."""


class LocalRows(Protocol):
    """The rows of the table here, with all that was written so far."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]: ...
    def keys(self, after: bytes | None, upto: bytes | None) -> list[bytes]:
        """The keys after one and up to another, both maybe open, in order."""


@dataclass(frozen=True, slots=True)
class FindRangeEnd:
    """Asks where a range of so many rows after a key ends."""

    after: bytes | None
    rows: int


@dataclass(frozen=True, slots=True)
class ReadRange:
    """Asks for all rows with after < key <= upto, or for their digests."""

    after: bytes | None
    upto: bytes | None
    is_whole: bool


@dataclass(frozen=True, slots=True)
class FetchRows:
    """Asks for the rows with these keys."""

    keys: tuple[bytes, ...]


ReadRequest = FindRangeEnd | ReadRange | FetchRows


@dataclass(slots=True)
class _PendingRead:
    """A question that is not answered yet, and what was heard of its keys since it was asked."""

    request: ReadRange | FetchRows
    here: Collection[bytes]  # the keys that the copy had then; those it got since are touched
    told: set[bytes] = field(default_factory=set)  # that are there, by the answer
    seen: set[bytes] = field(default_factory=set)  # that the answer spoke of at all
    touched: set[bytes] = field(default_factory=set)

    def covers(self, key: bytes) -> bool:
        request = self.request
        return key in self.here if isinstance(request, FetchRows) else is_between(key, request.after, request.upto)


def is_between(key: bytes, after: bytes | None, upto: bytes | None) -> bool:
    """Whether a key is in a range, of which both ends may be open."""
    return (after is None or key > after) and (upto is None or key <= upto)


class TableMerge:
    """One table since its feed was opened. digest: of a row, as the source computes it."""

    def __init__(self, copy: LocalRows, digest: Callable[[bytes], bytes], range_rows: int = RANGE_ROWS) -> None:
        self.range_rows = range_rows
        self.rows_checked = 0
        self._copy = copy
        self._digest = digest
        self._requested_upto: bytes | None = None  # ranges up to there were asked for
        self._all_ranges_requested = False  # up to the end
        self._is_finding_end = False
        self._checked_upto: bytes | None = None
        self._is_scanned = False
        self._stale: set[bytes] = set()  # rows in ranges that were read, of which the copy has another version
        self._uncertain: set[bytes] = set()
        self._found_missing: set[bytes] = set()  # deleted here since reading did not find them: see `_may_be_newer`
        self._missing_before: set[bytes] = set()  # the same, until `expire_missing` is called once more
        self._reads: deque[_PendingRead] = deque()

    @property
    def is_in_sync(self) -> bool:
        """Whether the copy has all that the source told."""
        return self._is_scanned and not self._stale and not self._uncertain

    @property
    def has_read_all(self) -> bool:
        """Whether all keys were checked; some rows may still be wanted."""
        return self._is_scanned

    def doubt(self, keys: Iterable[bytes]) -> None:
        """Has rows read again that were found to differ."""
        self._uncertain.update(keys)

    def expire_missing(self) -> None:
        """To be called every ten seconds or so: who tells by then that a missing row is there speaks of a new one."""
        self._missing_before, self._found_missing = self._found_missing, set()

    @property
    def reads_in_flight(self) -> int:
        """How many questions are not answered yet."""
        return len(self._reads) + self._is_finding_end

    # -- what the feed tells

    def changed(self, changes: Sequence[tuple[bytes, bytes | None, bytes | None]]) -> RowWrites:
        """What to write for changes (key, old row, new row) of the feed: each version that is told, in order."""
        writes: RowWrites = []
        newest: dict[bytes, bytes | None] = {}
        for (key, old, new), stored in zip(changes, self._copy.get_many([key for key, _, _ in changes]), strict=True):
            for reading in self._reads:
                if reading.covers(key):
                    reading.touched.add(key)
            here = newest.get(key, stored)
            if here != new and self._may_be_newer(key, here, old):
                self._uncertain.add(key)
                continue
            self._stale.discard(key)
            self._uncertain.discard(key)
            if here != new:
                newest[key] = new
                writes.append((key, new))
        return writes

    def _may_be_newer(self, key: bytes, here: bytes | None, old: bytes | None) -> bool:
        """Whether the copy may have a later version than a change that begins with `old`."""
        is_missing = key in self._found_missing or key in self._missing_before
        return self._is_checked(key) and (here != old or is_missing)

    def _is_checked(self, key: bytes) -> bool:
        if key in self._stale:
            return False
        return self._is_range_read(key) or (bool(self._reads) and key in self._reads[0].seen)

    def _is_range_read(self, key: bytes) -> bool:
        """Whether the range of a key was read to its end."""
        return self._is_scanned or (self._checked_upto is not None and key <= self._checked_upto)

    # -- what is read

    def next_request(self) -> FindRangeEnd | FetchRows | None:
        """What to ask the source next; None if there is nothing to ask before something is answered."""
        if self._stale or self._uncertain:
            asked = {key for reading in self._reads if isinstance(reading.request, FetchRows) for key in reading.here}
            wanted = sorted(
                key for key in self._stale | self._uncertain if self._is_range_read(key) and key not in asked
            )
            if wanted:
                fetch = FetchRows(tuple(wanted[:FETCH_ROWS]))
                self._reads.append(_PendingRead(fetch, frozenset(fetch.keys)))
                return fetch
        return self._next_range_request()

    def _next_range_request(self) -> FindRangeEnd | None:
        if self._all_ranges_requested or self._is_finding_end:
            return None
        self._is_finding_end = True
        return FindRangeEnd(self._requested_upto, self.range_rows)

    def on_range_end(self, rows: int, last: bytes | None) -> list[ReadRequest]:
        """The answer to Measure: so many rows follow, the last with that key. What is to be asked for then, in turn."""
        assert self._is_finding_end
        after, upto = self._requested_upto, last if rows >= self.range_rows else None
        here = self._copy.keys(after, upto)
        asked = ReadRange(after, upto, is_whole=2 * len(here) <= rows)
        self._reads.append(_PendingRead(asked, here))
        self._is_finding_end, self._requested_upto, self._all_ranges_requested = False, upto, upto is None
        ahead = self._next_range_request() if len(self._reads) < 2 else None  # so that its answer is here in time
        return [asked] if ahead is None else [ahead, asked]

    def told(self, rows: Iterable[ReadItem]) -> RowWrites:
        """A part of the answer to the oldest ReadRange or Fetch; what to write for it."""
        reading = self._reads[0]
        latest = dict(rows)
        reading.seen.update(latest)
        reading.told.difference_update([key for key, value in latest.items() if value is None])
        found = [(key, value) for key, value in latest.items() if value is not None]
        reading.told.update([key for key, _ in found])
        is_digest = isinstance(reading.request, ReadRange) and not reading.request.is_whole
        writes: RowWrites = []
        for (key, value), here in zip(found, self._copy.get_many([key for key, _ in found]), strict=True):
            if key in reading.touched:
                continue
            if is_digest:
                if here is None or self._digest(here) != value:
                    self._stale.add(key)
                continue
            self._stale.discard(key)
            self._uncertain.discard(key)
            self._found_missing.discard(key)
            self._missing_before.discard(key)
            if here != value:
                writes.append((key, value))
        return writes

    def on_new_rows(self, keys: Sequence[bytes]) -> bool:
        """A part of the answer as for `told`, of rows. Whether the copy can have none of them: then all are to be
        written, and need not be looked for first. If it may have some, this does nothing, and `told` is to be called.
        """
        reading = self._reads[0]
        new = set(keys)
        if not (new.isdisjoint(reading.here) and new.isdisjoint(reading.touched) and new.isdisjoint(reading.seen)):
            return False
        reading.seen |= new
        reading.told |= new
        return True

    def answered(self) -> RowWrites:
        """The answer to the oldest ReadRange or Fetch is complete; what to delete, since it did not tell of it."""
        reading = self._reads.popleft()
        if isinstance(reading.request, ReadRange):
            self._checked_upto, self._is_scanned = reading.request.upto, reading.request.upto is None
            self.rows_checked += len(reading.told)
        missing = [key for key in reading.here if key not in reading.told and key not in reading.touched]
        self._stale.difference_update(missing)
        self._uncertain.difference_update(missing)
        there = self._copy.get_many(missing)
        gone = [key for key, row in zip(missing, there, strict=True) if row is not None]
        self._found_missing.update(gone)
        return [(key, None) for key in gone]
