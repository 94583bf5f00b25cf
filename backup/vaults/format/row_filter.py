"""Decides by their key filters which runs of log entries a reader can skip.

A skipped run is replaced by its outline, so a reader always sees every effect that is not a row write, the last entry,
and the last timestamp. Only the row writes that it did not ask for are missing, and with them whole entries.
"""

import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import accumulate
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.key_hashes import key_hash
from rewinddb.model.log.origin import ENTRY_BYTES, WINDOW_BYTES

MAX_HASHES: Final = 20_000  # with more keys, few runs could be skipped that the tables alone do not rule out
MAX_SEARCHED_KEYS: Final = 100  # with more, decoding a payload is faster than searching it


class SearchedKeys(NamedTuple):
    """Some keys as they appear in a payload, and their `key_hash` in each of some tables."""

    pattern: re.Pattern[bytes]
    hashes: Collection[int]


@dataclass(frozen=True, slots=True)
class RowFilter:
    """Describes the row writes that a reader needs. It may get any others too.

    Attributes:
        needs: whether a run has to be read. It is called in log order, and only for runs that can be skipped. After
            true, it may be called again for parts of the run.
        with_origins: the reader also needs the origins of those writes.
        within: the reader needs nothing at all outside these entries.
        keys: it needs only the writes of these few keys.
    """

    needs: Callable[[KeyFilter], bool]
    with_origins: bool = False
    within: IndexRanges | None = None
    keys: SearchedKeys | None = None


NO_ROWS: Final = RowFilter(lambda run: False)


def rows_of(
    table_ids: Collection[int], keys: Collection[bytes] | None = None, within: IndexRanges | None = None
) -> RowFilter:
    """Selects the writes to some tables, or to some keys in them."""
    tables = frozenset(table_ids)
    if keys is None or len(keys) * len(tables) > MAX_HASHES:
        return RowFilter(lambda run: not tables.isdisjoint(run.tables), within=within)
    hashes = {key_hash(table_id, key) for table_id in tables for key in keys}
    searched = SearchedKeys(_key_pattern(keys), hashes) if 0 < len(keys) <= MAX_SEARCHED_KEYS else None
    return replace(hashed_rows_of(tables, hashes), within=within, keys=searched)


def hashed_rows_of(table_ids: Collection[int], hashes: Collection[int]) -> RowFilter:
    """Selects the writes to some tables whose `key_hash` is one of these."""
    tables = frozenset(table_ids)
    return RowFilter(lambda run: not tables.isdisjoint(run.tables) and run.has_any(hashes))


def payload_test(keys: Collection[bytes] | None, *, with_erased: bool = False) -> Callable[[bytes], object]:
    """Returns a quick test of whether a payload may write one of the keys, other than in packed rows. None is any."""
    if keys is None or len(keys) > MAX_SEARCHED_KEYS:
        return bool
    keys = [*keys, HIDDEN_KEY] if with_erased else keys
    return _key_pattern(keys).search if keys else lambda payload: False


def _key_pattern(keys: Iterable[bytes]) -> re.Pattern[bytes]:
    return re.compile(b"|".join(re.escape(msgspec.msgpack.encode(key)) for key in keys))


@dataclass(slots=True)
class EntryRun[T]:
    """Consecutive entries to be read from `location`.

    Attributes:
        filter: describes at least these entries.
        divide: returns the same entries as shorter runs, if these have filters of their own.
    """

    first_index: int
    last_index: int
    filter: KeyFilter | None
    location: T
    divide: Callable[[], Iterable[EntryRun[T]]] | None = None


def skip_runs[T](
    runs: Iterable[EntryRun[T]], only: RowFilter, until_ms: int | None
) -> Iterator[EntryRun[T] | list[LogEntry]]:
    """Yields in order the runs that have to be read, and the outlines of the others."""
    skipped = _SkippedRuns(only.with_origins)
    is_past_target = False

    def visit(some: Iterable[EntryRun[T]]) -> Iterator[EntryRun[T] | list[LogEntry]]:
        nonlocal is_past_target
        for run in some:
            found = run.filter
            has_target = found is not None and until_ms is not None and found.max_ms > until_ms
            is_whole = found is not None and found.last_index == run.last_index and not (has_target or is_past_target)
            if found is not None and is_whole and not only.needs(found):
                if outline := skipped.add(run.first_index, found):
                    yield outline
            elif run.divide is not None:
                yield from visit(run.divide())
            else:
                is_past_target = is_past_target or has_target
                yield from skipped.drain()
                yield run

    yield from visit(runs)
    yield from skipped.drain()


def origin_window(filters: Sequence[KeyFilter]) -> Sequence[KeyFilter]:
    """Returns the last of consecutive filters, as many as may define the origins that later entries use."""
    sizes = accumulate(map(_window_bytes, reversed(filters)))
    return filters[-1 - sum(size < WINDOW_BYTES for size in sizes) :]


def _window_bytes(found: KeyFilter) -> int:
    return found.size + ENTRY_BYTES * (found.last_index - found.first_index + 1)


class _SkippedRuns:
    """Holds back the newest skipped runs, which may define the origins that the next run uses."""

    def __init__(self, with_origins: bool) -> None:
        self._with_origins = with_origins
        self._window_bytes = WINDOW_BYTES if with_origins else 1
        self._runs: deque[tuple[int, KeyFilter, int]] = deque()  # (first entry to yield, filter, its share of `_bytes`)
        self._bytes = 0

    def add(self, first_index: int, found: KeyFilter) -> list[LogEntry]:
        """Returns the outlines of the runs that are no longer held back."""
        runs, size = self._runs, _window_bytes(found)
        runs.append((first_index, found, size))
        self._bytes += size
        outline: list[LogEntry] = []
        while self._bytes - runs[0][2] >= self._window_bytes:
            first, oldest, size = runs.popleft()
            self._bytes -= size
            outline += [
                entry for entry in oldest.outline if (entry.payload or not found.max_ms) and entry.log_index >= first
            ]
        return outline

    def drain(self) -> Iterator[list[LogEntry]]:
        while self._runs:
            first, found, _ = self._runs.popleft()
            outline = found.outline_with_origins() if self._with_origins else found.outline
            yield [entry for entry in outline if entry.log_index >= first]
        self._bytes = 0
