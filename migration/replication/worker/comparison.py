"""Compares a copy with its table row by row, by digests, while both sides go on.

Each row of the source is read at a moment of its own, and the feed may tell of that version before or after. So where
the two sides differ, the row is read again until one of these is sure:

    equal       both have the same version, or the feed told of the version that was read
    different   both keep their versions for STABLE_S, and the feed tells nothing of the row

One rule: nothing is left out. A row that is on one side only differs, too. Pure: `merge.LocalRows` has the rows here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from rewinddb.migration.replication.worker.merge import (
    FETCH_ROWS,
    FetchRows,
    FindRangeEnd,
    LocalRows,
    ReadItem,
    ReadRange,
    ReadRequest,
)
from rewinddb.model.row_digests import Digest, differing

STABLE_S: Final = 10.0
RECHECK_INTERVAL_S: Final = 2.0
MAX_DIFFERENCES: Final = 10_000  # with more rows that differ, the rest of the table is not read


@dataclass(slots=True)
class _Mismatch:
    """A row that differed when it was looked at last."""

    there: Digest
    here: Digest
    since_s: float
    next_s: float


@dataclass(slots=True)
class _PendingRead:
    """What is known of a question that is not answered yet."""

    request: ReadRange | FetchRows
    told: set[bytes] = field(default_factory=set)
    heard: dict[bytes, set[Digest]] = field(default_factory=dict)  # versions that the feed told of since it was asked

    def covers(self, key: bytes) -> bool:
        request = self.request
        if isinstance(request, FetchRows):
            return key in request.keys
        return (request.after is None or key > request.after) and (request.upto is None or key <= request.upto)


class TableComparison:
    """One table, of which the feed is open. digest: of a row, as the source computes it. now_s: a monotonic clock."""

    def __init__(
        self, copy: LocalRows, digest: Callable[[bytes], bytes], now_s: Callable[[], float], range_rows: int = 2000
    ) -> None:
        self.rows = 0  # compared so far
        self.is_stopped = False
        self.different: dict[bytes, tuple[Digest, Digest]] = {}  # (there, here)
        self._copy = copy
        self._digest = digest
        self._now_s = now_s
        self._range_rows = range_rows
        self._upto: bytes | None = None
        self._is_scanned = False
        self._is_finding_end = False
        self._read: _PendingRead | None = None
        self._mismatches: dict[bytes, _Mismatch] = {}

    @property
    def has_pending_read(self) -> bool:
        """Whether an answer is awaited."""
        return self._is_finding_end or self._read is not None

    @property
    def is_finished(self) -> bool:
        """Whether all that is to be compared was, and every difference is sure."""
        return not self._mismatches and self._read is None and (self._is_scanned or self.is_truncated)

    @property
    def is_truncated(self) -> bool:
        """Whether so much differs that the rest was not compared."""
        return not self._is_scanned and len(self.different) + len(self._mismatches) >= MAX_DIFFERENCES

    # -- what the feed tells

    def changed(self, changes: Sequence[tuple[bytes, bytes | None, bytes | None]]) -> None:
        """Changes (key, old row, new row) of the feed, before they are written."""
        answer = self._read
        for key, old, new in changes:
            is_asked = answer is not None and answer.covers(key)
            doubt = self._mismatches.get(key)
            if not is_asked and doubt is None:
                continue
            versions = {self._version(old), self._version(new)}
            if is_asked:
                assert answer is not None
                answer.heard.setdefault(key, set()).update(versions)
            if doubt is not None and doubt.there in versions:
                del self._mismatches[key]

    # -- what is read

    def next_request(self) -> ReadRequest | None:
        """What to ask the source next; None while an answer is awaited, and while rows that differ are given time."""
        if self.has_pending_read or self.is_stopped:
            return None
        now_s = self._now_s()
        if due := [key for key, doubt in self._mismatches.items() if doubt.next_s <= now_s]:
            fetch = FetchRows(tuple(sorted(due)[:FETCH_ROWS]))
            self._read = _PendingRead(fetch)
            return fetch
        if self._is_scanned or self.is_truncated:
            return None
        self._is_finding_end = True
        return FindRangeEnd(self._upto, self._range_rows)

    def stop(self) -> None:
        """Nothing more is asked. Whoever has it waits for the answer that is under way, and drops it."""
        self.is_stopped = True

    def on_range_end(self, rows: int, last: bytes | None) -> ReadRange:
        """The answer to Measure: so many rows follow, the last with that key. What is to be asked for then."""
        asked = ReadRange(self._upto, last if rows >= self._range_rows else None, is_whole=False)
        self._is_finding_end, self._read = False, _PendingRead(asked)
        return asked

    def told(self, rows: Iterable[ReadItem]) -> None:
        """A part of the answer to ReadRange or Fetch: digests or rows."""
        answer = self._read
        assert answer is not None
        latest = dict(rows)
        answer.told.update(latest)
        is_row = isinstance(answer.request, FetchRows)
        there = {key: self._version(value) if is_row else value for key, value in latest.items()}
        self._compare(answer, there)

    def answered(self) -> None:
        """The answer is complete: what it did not tell of is not there."""
        answer = self._read
        assert answer is not None
        request = answer.request
        if isinstance(request, ReadRange):
            keys: Sequence[bytes] = self._copy.keys(request.after, request.upto)
            self._upto, self._is_scanned = request.upto, request.upto is None
            self.rows += len(answer.told.union(keys))
        else:
            keys = request.keys
        self._compare(answer, {key: None for key in keys if key not in answer.told})
        self._read = None

    # -- inside

    def _version(self, row: bytes | None) -> Digest:
        return None if row is None else self._digest(row)

    def _compare(self, answer: _PendingRead, there: dict[bytes, Digest]) -> None:
        now_s = self._now_s()
        rows = self._copy.get_many(list(there))
        here = {key: self._version(row) for key, row in zip(there, rows, strict=True)}
        settled = self._mismatches.keys() & there.keys()  # equal by now, or the feed told of the version that was read
        for key, theirs, ours in differing(there, here):
            if theirs in answer.heard.get(key, ()):
                continue
            settled.discard(key)
            doubt = self._mismatches.get(key)
            if doubt is None or (doubt.there, doubt.here) != (theirs, ours):
                self._mismatches[key] = _Mismatch(theirs, ours, now_s, now_s + RECHECK_INTERVAL_S)
            elif now_s - doubt.since_s < STABLE_S:
                doubt.next_s = now_s + RECHECK_INTERVAL_S
            else:
                del self._mismatches[key]
                self.different[key] = theirs, ours
        for key in settled:
            del self._mismatches[key]
