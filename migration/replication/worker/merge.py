"""Reconciles the initial scan of a table with its changefeed. No I/O.

The feed delivers the changes of each row in order, but possibly late. Concurrently the table is scanned in key ranges:
first the digests (or whole rows, if few exist locally), then the rows that differ. A scanned row can be newer than what
the feed has delivered, so each key is in one of three states:

    unchecked   Its range has not been read. The local row cannot be newer than the feed, so changes are applied.
    checked     The local row may be newer. A change is applied only if its old value equals the local row. If
                neither of its values does, the row is uncertain and is read again. A row that the scan deleted is
                also uncertain, because "not created yet" and "already deleted" look the same.
    touched     The feed delivered a change while the key was being read. The value that was read is discarded.

Reads are pipelined. Responses arrive in request order, and no key is in two reads at once.

Invariant: a table is in sync only if every key has been checked since the feed was opened and none is uncertain. A new
feed needs a new `TableMerge`.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

from msgspec import Struct

RANGE_ROWS: Final = 10_000  # opening a feed costs the source as much as reading several hundred rows
FETCH_ROWS: Final = 200  # per FetchRows

ReadItem = tuple[bytes, bytes | None]
"""A key and its row or digest at the source, or None if it was deleted."""

RowWrites = list[tuple[bytes, bytes | None]]
"""Keys and their new rows; None deletes the row."""


class LocalRows(Protocol):
    """The local table, including writes that are not applied yet."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]: ...
    def keys(self, after: bytes | None, upto: bytes | None) -> list[bytes]:
        """Returns the keys in (after, upto] in order. None means unbounded."""


class FindRangeEnd(Struct, tag=True, frozen=True):
    """Requests the key of the `rows`-th row after `after`."""

    after: bytes | None
    rows: int


class ReadRange(Struct, tag=True, frozen=True):
    """Requests the rows with keys in (after, upto], or only their digests unless `is_whole`."""

    after: bytes | None
    upto: bytes | None
    is_whole: bool


class FetchRows(Struct, tag=True, frozen=True):
    """Requests the rows with these keys."""

    keys: tuple[bytes, ...]


ReadRequest = FindRangeEnd | ReadRange | FetchRows


@dataclass(slots=True)
class _PendingRead:
    """A read request whose response is incomplete, and what is known about its keys since it was sent."""

    request: ReadRange | FetchRows
    local: Collection[bytes]  # the local keys when the request was sent; later ones are in `touched`
    returned: set[bytes] = field(default_factory=set)  # exist at the source
    seen: set[bytes] = field(default_factory=set)  # mentioned in the response, also as deleted
    touched: set[bytes] = field(default_factory=set)

    def covers(self, key: bytes) -> bool:
        request = self.request
        return key in self.local if isinstance(request, FetchRows) else is_between(key, request.after, request.upto)


def is_between(key: bytes, after: bytes | None, upto: bytes | None) -> bool:
    """Whether a key is in (after, upto]. None means unbounded."""
    return (after is None or key > after) and (upto is None or key <= upto)


class TableMerge:
    """The state of one table since its feed was opened. `digest` computes a row's digest as the source does."""

    def __init__(self, copy: LocalRows, digest: Callable[[bytes], bytes], range_rows: int = RANGE_ROWS) -> None:
        self.range_rows = range_rows
        self.rows_checked = 0
        self._copy = copy
        self._digest = digest
        self._requested_upto: bytes | None = None  # the end of the last requested range
        self._all_ranges_requested = False
        self._is_finding_end = False
        self._checked_upto: bytes | None = None
        self._is_scanned = False
        self._stale: set[bytes] = set()  # scanned rows whose digest differs from the local row's
        self._uncertain: set[bytes] = set()
        self._found_missing: set[bytes] = set()  # deleted because the scan did not find them
        self._missing_before: set[bytes] = set()  # the previous generation, see `expire_missing`
        self._reads: deque[_PendingRead] = deque()

    @property
    def is_in_sync(self) -> bool:
        """Whether the local table has everything that the source has delivered."""
        return self._is_scanned and not self._stale and not self._uncertain

    @property
    def has_read_all(self) -> bool:
        """Whether every range has been read. Single rows may still need fetching."""
        return self._is_scanned

    def recheck(self, keys: Iterable[bytes]) -> None:
        self._uncertain.update(keys)

    def expire_missing(self) -> None:
        """Call about every ten seconds. After two calls, a change to a row that the scan deleted is trusted again."""
        self._missing_before, self._found_missing = self._found_missing, set()

    @property
    def reads_in_flight(self) -> int:
        return len(self._reads) + self._is_finding_end

    # -- changefeed

    def on_changes(self, changes: Sequence[tuple[bytes, bytes | None, bytes | None]]) -> RowWrites:
        """Returns the writes for feed changes (key, old row, new row): every delivered version, in order."""
        writes: RowWrites = []
        newest: dict[bytes, bytes | None] = {}
        for (key, old, new), stored in zip(changes, self._copy.get_many([key for key, _, _ in changes]), strict=True):
            for read in self._reads:
                if read.covers(key):
                    read.touched.add(key)
            local = newest.get(key, stored)
            if local != new and self._may_be_newer(key, local, old):
                self._uncertain.add(key)
                continue
            self._stale.discard(key)
            self._uncertain.discard(key)
            if local != new:
                newest[key] = new
                writes.append((key, new))
        return writes

    def _may_be_newer(self, key: bytes, local: bytes | None, old: bytes | None) -> bool:
        """Whether the local row may be newer than a change whose old value is `old`."""
        is_missing = key in self._found_missing or key in self._missing_before
        return self._is_checked(key) and (local != old or is_missing)

    def _is_checked(self, key: bytes) -> bool:
        if key in self._stale:
            return False
        return self._is_range_read(key) or (bool(self._reads) and key in self._reads[0].seen)

    def _is_range_read(self, key: bytes) -> bool:
        """Whether the range that contains the key has been read completely."""
        return self._is_scanned or (self._checked_upto is not None and key <= self._checked_upto)

    # -- reads

    def next_request(self) -> FindRangeEnd | FetchRows | None:
        """Returns the next read, or None if there is none until a response arrives."""
        if self._stale or self._uncertain:
            requested = {key for read in self._reads if isinstance(read.request, FetchRows) for key in read.local}
            due = sorted(
                key for key in self._stale | self._uncertain if self._is_range_read(key) and key not in requested
            )
            if due:
                fetch = FetchRows(tuple(due[:FETCH_ROWS]))
                self._reads.append(_PendingRead(fetch, frozenset(fetch.keys)))
                return fetch
        return self._next_range_request()

    def _next_range_request(self) -> FindRangeEnd | None:
        if self._all_ranges_requested or self._is_finding_end:
            return None
        self._is_finding_end = True
        return FindRangeEnd(self._requested_upto, self.range_rows)

    def on_range_end(self, rows: int, last: bytes | None) -> list[ReadRequest]:
        """Takes the response to FindRangeEnd (a row count and the last key), and returns the next reads in order."""
        assert self._is_finding_end
        after, upto = self._requested_upto, last if rows >= self.range_rows else None
        local = self._copy.keys(after, upto)
        request = ReadRange(after, upto, is_whole=2 * len(local) <= rows)
        self._reads.append(_PendingRead(request, local))
        self._is_finding_end, self._requested_upto, self._all_ranges_requested = False, upto, upto is None
        ahead = self._next_range_request() if len(self._reads) < 2 else None  # keeps the pipeline full
        return [request] if ahead is None else [ahead, request]

    def on_rows(self, rows: Iterable[ReadItem]) -> RowWrites:
        """Returns the writes for one chunk of the response to the oldest ReadRange or FetchRows."""
        read = self._reads[0]
        latest = dict(rows)
        read.seen.update(latest)
        read.returned.difference_update([key for key, value in latest.items() if value is None])
        found = [(key, value) for key, value in latest.items() if value is not None]
        read.returned.update([key for key, _ in found])
        is_digest = isinstance(read.request, ReadRange) and not read.request.is_whole
        writes: RowWrites = []
        for (key, value), local in zip(found, self._copy.get_many([key for key, _ in found]), strict=True):
            if key in read.touched:
                continue
            if is_digest:
                if local is None or self._digest(local) != value:
                    self._stale.add(key)
                continue
            self._stale.discard(key)
            self._uncertain.discard(key)
            self._found_missing.discard(key)
            self._missing_before.discard(key)
            if local != value:
                writes.append((key, value))
        return writes

    def on_new_rows(self, keys: Sequence[bytes]) -> bool:
        """Fast path of `on_rows` for whole rows.

        Returns True if none of the keys can exist locally; the caller then writes all rows without a lookup. Otherwise
        nothing is changed, and the caller must use `on_rows`.
        """
        read = self._reads[0]
        new = set(keys)
        if not (new.isdisjoint(read.local) and new.isdisjoint(read.touched) and new.isdisjoint(read.seen)):
            return False
        read.seen |= new
        read.returned |= new
        return True

    def on_read_complete(self) -> RowWrites:
        """Ends the oldest ReadRange or FetchRows, and returns deletions for the local keys that it did not return."""
        read = self._reads.popleft()
        if isinstance(read.request, ReadRange):
            self._checked_upto, self._is_scanned = read.request.upto, read.request.upto is None
            self.rows_checked += len(read.returned)
        missing = [key for key in read.local if key not in read.returned and key not in read.touched]
        self._stale.difference_update(missing)
        self._uncertain.difference_update(missing)
        stored = self._copy.get_many(missing)
        deleted = [key for key, row in zip(missing, stored, strict=True) if row is not None]
        self._found_missing.update(deleted)
        return [(key, None) for key in deleted]
