"""Compares a replicated table with its source by row digests, while both are being written. No I/O.

Each source row is read at a different time, and the feed may deliver that version before or after the read. A
mismatching row is therefore read again until one of these holds:

    equal       both sides have the same version, or the feed delivered the version that was read
    different   both sides keep their versions for STABLE_S, and the feed delivers nothing for the row

A row that exists on only one side is a difference too.
"""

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
from rewinddb.migration.row_digests import Digest, differing
from rewinddb.model.clocks import MonotonicClock

STABLE_S: Final = 10.0
RECHECK_INTERVAL_S: Final = 2.0
MAX_DIFFERENCES: Final = 10_000  # the scan stops at this many mismatches


@dataclass(slots=True)
class _Mismatch:
    """A row that differed when it was last read."""

    source: Digest
    local: Digest
    since_s: float
    next_s: float


@dataclass(slots=True)
class _PendingRead:
    """A read request whose response is incomplete."""

    request: ReadRange | FetchRows
    returned: set[bytes] = field(default_factory=set)
    feed_versions: dict[bytes, set[Digest]] = field(default_factory=dict)  # delivered by the feed since the request

    def covers(self, key: bytes) -> bool:
        request = self.request
        if isinstance(request, FetchRows):
            return key in request.keys
        return (request.after is None or key > request.after) and (request.upto is None or key <= request.upto)


class TableComparison:
    """The comparison of one table whose feed is open.

    Args:
        copy: The local rows.
        digest: Computes a row's digest as the source does.
        range_rows: The number of rows per range.
    """

    def __init__(
        self, copy: LocalRows, digest: Callable[[bytes], bytes], now_s: MonotonicClock, range_rows: int = 2000
    ) -> None:
        self.rows = 0  # compared so far
        self.is_stopped = False
        self.different: dict[bytes, tuple[Digest, Digest]] = {}  # (source, local)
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
        return self._is_finding_end or self._read is not None

    @property
    def is_finished(self) -> bool:
        """Whether the scan has ended and every mismatch is resolved."""
        return not self._mismatches and self._read is None and (self._is_scanned or self.is_truncated)

    @property
    def is_truncated(self) -> bool:
        """Whether the scan stopped early because too many rows differ."""
        return not self._is_scanned and len(self.different) + len(self._mismatches) >= MAX_DIFFERENCES

    # -- changefeed

    def on_changes(self, changes: Sequence[tuple[bytes, bytes | None, bytes | None]]) -> None:
        """Takes feed changes (key, old row, new row) before they are written."""
        read = self._read
        for key, old, new in changes:
            is_being_read = read is not None and read.covers(key)
            mismatch = self._mismatches.get(key)
            if not is_being_read and mismatch is None:
                continue
            versions = {self._version(old), self._version(new)}
            if is_being_read:
                assert read is not None
                read.feed_versions.setdefault(key, set()).update(versions)
            if mismatch is not None and mismatch.source in versions:
                del self._mismatches[key]

    # -- reads

    def next_request(self) -> ReadRequest | None:
        """Returns the next read, or None while a read is pending or no mismatch is due."""
        if self.has_pending_read or self.is_stopped:
            return None
        now_s = self._now_s()
        if due := [key for key, mismatch in self._mismatches.items() if mismatch.next_s <= now_s]:
            fetch = FetchRows(tuple(sorted(due)[:FETCH_ROWS]))
            self._read = _PendingRead(fetch)
            return fetch
        if self._is_scanned or self.is_truncated:
            return None
        self._is_finding_end = True
        return FindRangeEnd(self._upto, self._range_rows)

    def stop(self) -> None:
        """Stops issuing reads. The caller must still wait for a pending response, and discard it."""
        self.is_stopped = True

    def on_range_end(self, rows: int, last: bytes | None) -> ReadRange:
        """Takes the response to FindRangeEnd (a row count and the last key), and returns the read of that range."""
        request = ReadRange(self._upto, last if rows >= self._range_rows else None, is_whole=False)
        self._is_finding_end, self._read = False, _PendingRead(request)
        return request

    def on_rows(self, rows: Iterable[ReadItem]) -> None:
        """Takes one chunk of the response to ReadRange or FetchRows: digests or rows."""
        read = self._read
        assert read is not None
        latest = dict(rows)
        read.returned.update(latest)
        is_row = isinstance(read.request, FetchRows)
        source = {key: self._version(value) if is_row else value for key, value in latest.items()}
        self._compare(read, source)

    def on_read_complete(self) -> None:
        """Ends the pending read. Keys that it did not return do not exist at the source."""
        read = self._read
        assert read is not None
        request = read.request
        if isinstance(request, ReadRange):
            keys: Sequence[bytes] = self._copy.keys(request.after, request.upto)
            self._upto, self._is_scanned = request.upto, request.upto is None
            self.rows += len(read.returned.union(keys))
        else:
            keys = request.keys
        self._compare(read, {key: None for key in keys if key not in read.returned})
        self._read = None

    # -- comparing

    def _version(self, row: bytes | None) -> Digest:
        return None if row is None else self._digest(row)

    def _compare(self, read: _PendingRead, source: dict[bytes, Digest]) -> None:
        now_s = self._now_s()
        rows = self._copy.get_many(list(source))
        local = {key: self._version(row) for key, row in zip(source, rows, strict=True)}
        resolved = self._mismatches.keys() & source.keys()  # equal now, or the feed delivered the version that was read
        for key, source_digest, local_digest in differing(source, local):
            if source_digest in read.feed_versions.get(key, ()):
                continue
            resolved.discard(key)
            mismatch = self._mismatches.get(key)
            if mismatch is None or (mismatch.source, mismatch.local) != (source_digest, local_digest):
                self._mismatches[key] = _Mismatch(source_digest, local_digest, now_s, now_s + RECHECK_INTERVAL_S)
            elif now_s - mismatch.since_s < STABLE_S:
                mismatch.next_s = now_s + RECHECK_INTERVAL_S
            else:
                del self._mismatches[key]
                self.different[key] = source_digest, local_digest
        for key in resolved:
            del self._mismatches[key]
