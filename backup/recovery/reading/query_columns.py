"""Decodes query summaries into NumPy columns, so that a reader spends no Python code on an ordinary query.

Import this module only when there are summaries to read: NumPy costs a process 0.1 seconds and 15 MB.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import groupby
from typing import Any, Final, NamedTuple

import numpy as np
import zstandard
from msgspec import Struct
from numpy.typing import NDArray

from rewinddb.backup.vaults.format.query_summaries import FIRST_PATTERN, RECORD, QuerySummary
from rewinddb.model.clock_steps import SkewedRange
from rewinddb.model.effect import Effect
from rewinddb.model.origin import Origin, QueryEffects, QueryId

UNKNOWN_KEY: Final = b"\0"  # no row has it
POSITION_BITS: Final = 24

Column = NDArray[Any]


class Pattern(NamedTuple):
    """What a query did in an entry. `runs` has (kind, table ID, count) of consecutive effects."""

    text: str = ""
    new: int = 0
    runs: tuple[tuple[int, int, int], ...] = ()

    def rows(self, includes: Callable[[int], bool] = lambda table_id: True) -> int:
        return sum(count for _, table_id, count in self.runs if includes(table_id))

    def as_part(self, query: QueryId = QueryId(0), origin: Origin = Origin()) -> QueryEffects:  # noqa: B008
        """Returns effects that count like the query's own, with placeholders for keys and rows."""
        effects: list[Effect] = []
        for kind, table_id, count in self.runs:
            effects += [(kind, table_id, UNKNOWN_KEY, b"")] * count
        return QueryEffects(query, origin, self.new, effects)


class QueryRecord(Struct, frozen=True, gc=False):
    log_index: int
    time_ms: int
    query: QueryId
    origin: Origin
    pattern: int


@dataclass(frozen=True, slots=True)
class QueryColumns:
    """Records of queries. Indexing selects some of them, as it does for an array.

    Attributes:
        time_ms: corrected for clock steps.
        query: see `query_number`.
        is_continued: the query has an earlier record.
        origin, pattern: numbers for `origin_of` and `patterns`.
    """

    log_index: Column
    time_ms: Column
    query: Column
    is_continued: Column
    origin: Column
    pattern: Column
    origin_of: Callable[[int], Origin]
    patterns: Sequence[Pattern]

    def __len__(self) -> int:
        return len(self.log_index)

    def __getitem__(self, chosen: Column | slice) -> QueryColumns:
        if not isinstance(chosen, slice) and chosen.dtype == bool and chosen.all():
            return self
        return QueryColumns(
            self.log_index[chosen],
            self.time_ms[chosen],
            self.query[chosen],
            self.is_continued[chosen],
            self.origin[chosen],
            self.pattern[chosen],
            self.origin_of,
            self.patterns,
        )

    @property
    def first_entry(self) -> Column:
        """The entry in which each record's query began."""
        return self.query >> POSITION_BITS

    @property
    def is_query(self) -> Column:
        """False for a record that only stands for an entry."""
        return self.pattern >= FIRST_PATTERN

    def between(self, first_index: int, last_index: int) -> QueryColumns:
        return self[slice(*self.log_index.searchsorted([first_index, last_index + 1]))]

    def during(self, from_ms: int, to_ms: int) -> Column:
        return (self.time_ms >= from_ms) & (self.time_ms <= to_ms)

    def began_in(self, entries: Sequence[int]) -> Column:
        return np.isin(self.first_entry, entries)

    def has_origin(self, matches: Callable[[Origin], bool]) -> Column:
        return _looked_up(self.origin, lambda number: matches(self.origin_of(number)), bool)

    def by_pattern(self, value: Callable[[Pattern], int]) -> Column:
        return _looked_up(self.pattern, lambda number: value(self.patterns[number]), np.int32)

    def totals(self, kind: int, step_ms: int) -> Iterable[tuple[int, int]]:
        """Counts the effects of one kind by steps of time. Returns the start of each step, and its count."""
        values = self.by_pattern(lambda pattern: sum(count for one, _, count in pattern.runs if one == kind))
        steps = self.time_ms // step_ms
        starts = np.flatnonzero(differs(steps))
        return zip((steps[starts] * step_ms).tolist(), np.add.reduceat(values, starts).tolist(), strict=True)

    def shapes(self) -> set[tuple[str, str]]:
        return {self.origin_of(number).shape for number in distinct(self.origin)}

    def merge_origins(self, key: Callable[[Origin], Hashable]) -> QueryColumns:
        """Replaces origins that have the same key by one of them."""
        chosen: dict[Hashable, int] = {}
        origin = _looked_up(
            self.origin, lambda one: chosen.setdefault(key(self.origin_of(one)), one), self.origin.dtype.type
        )
        return replace(self, origin=origin)

    def newest_queries(self) -> dict[Origin, QueryId]:
        newest = np.zeros(int(self.origin.max(initial=0)) + 1, np.int64)
        np.maximum.at(newest, self.origin, self.query)
        present = np.flatnonzero(newest)
        return dict(zip(map(self.origin_of, present.tolist()), _query_ids(newest[present]), strict=True))

    def last_of_each(self) -> QueryColumns:
        """Returns the last record of each origin and pattern, in log order."""
        pairs = self.origin.astype(np.int64) * len(self.patterns) + self.pattern
        return self[np.sort(len(self) - 1 - np.unique(pairs[::-1], return_index=True)[1])]

    def records(self) -> list[QueryRecord]:
        queries = _query_ids(self.query)
        origins, patterns = map(self.origin_of, self.origin.tolist()), self.pattern.tolist()
        return list(map(QueryRecord, self.log_index.tolist(), self.time_ms.tolist(), queries, origins, patterns))

    def part(self, record: QueryRecord) -> QueryEffects:
        return self.patterns[record.pattern].as_part(record.query, record.origin)


def query_number(query: QueryId) -> int:
    return query.entry << POSITION_BITS | query.position


def _query_ids(numbers: Column) -> Iterator[QueryId]:
    return map(QueryId, (numbers >> POSITION_BITS).tolist(), (numbers & (1 << POSITION_BITS) - 1).tolist())


def distinct(numbers: Column) -> list[int]:
    found: list[int] = np.flatnonzero(np.bincount(numbers)).tolist()
    return found


def differs(column: Column) -> Column:
    """Whether each value differs from the one before it. The first does."""
    return np.append(True, column[1:] != column[:-1])


def _looked_up(numbers: Column, value: Callable[[int], int], dtype: type) -> Column:
    """Maps a column, with one call for each distinct number."""
    present = distinct(numbers)
    values: Column = np.zeros(max(present, default=0) + 1, dtype)
    values[present] = list(map(value, present))
    return values.take(numbers)


def decode_summaries(
    runs: Sequence[tuple[int, QuerySummary, Sequence[QuerySummary]]],
    corrections: Sequence[SkewedRange],
    *,
    with_queries: bool,
) -> QueryColumns:
    """Decodes consecutive runs, each given as its first entry, its summary, and all summaries of its file.

    Unless `with_queries`, returns only the records that stand for entries, which costs much less. Raises ValueError or
    LookupError if a run is malformed.
    """
    index_steps, time_steps, client, pattern, age, first_position = _fields([summary for _, summary, _ in runs])
    counts = [summary.count for _, summary, _ in runs]
    log_index = _running_totals(index_steps, [first_index for first_index, _, _ in runs], counts)
    written_ms = _running_totals(time_steps, [summary.start_ms for _, summary, _ in runs], counts)
    time_ms = written_ms.copy() if corrections else written_ms
    for skewed in reversed(corrections):  # the first that covers an entry applies
        wrong = slice(*log_index.searchsorted([skewed.first_index, skewed.last_index + 1]))
        time_ms[wrong] = written_ms[wrong] - skewed.ahead_ms
    if not with_queries:
        at = np.flatnonzero(pattern < FIRST_PATTERN)
        zeros, empty = np.zeros(len(at), np.int64), [Pattern()] * FIRST_PATTERN
        return QueryColumns(log_index[at], time_ms[at], zeros, zeros > 0, zeros, pattern[at], lambda _: Origin(), empty)

    clients, patterns = _join_dictionaries(runs, client, pattern)
    text_numbers = {text: number for number, text in enumerate(dict.fromkeys(one.text for one in patterns))}
    texts = list(text_numbers)
    origin = client * len(texts) + np.array([text_numbers[one.text] for one in patterns]).take(pattern)
    pairs: Sequence[int] = range(len(clients) * len(texts))
    if len(pairs) > 1 << 16:  # small numbers are sorted in linear time
        present, origin = np.unique(origin, return_inverse=True)
        pairs = present.tolist()

    @cache
    def origin_of(number: int) -> Origin:
        return Origin(*clients[pairs[number] // len(texts)], texts[pairs[number] % len(texts)])

    rows = np.array([one.rows() for one in patterns]).take(pattern)
    rows_before = rows.cumsum() - rows
    query = log_index << POSITION_BITS | rows_before - np.maximum.accumulate(rows_before * differs(log_index))
    later = age > 0
    query[later] = log_index[later] - age[later] + 1 << POSITION_BITS | first_position[later]
    origin = origin.astype(np.min_scalar_type(len(pairs)))
    return QueryColumns(log_index, time_ms, query, later, origin, pattern, origin_of, patterns)


def _fields(summaries: Sequence[QuerySummary]) -> list[Column]:
    """Returns each field of the records as a column."""
    decompress, parts = zstandard.ZstdDecompressor().decompress, []
    try:
        for summary in summaries:
            if zstandard.frame_content_size(summary.records) != summary.count * RECORD.size:
                raise ValueError("wrong number of records")
            parts.append(np.frombuffer(decompress(summary.records), np.uint8).reshape(-1, 4, summary.count))
    except zstandard.ZstdError as error:
        raise ValueError(error) from error
    return [np.stack(list(field), axis=1).view("<i4").ravel() for field in np.concatenate(parts, axis=2)]


def _running_totals(steps: Column, starts: Sequence[int], counts: Sequence[int]) -> Column:
    """Adds up the steps of each run, from its own start."""
    totals, firsts = steps.cumsum(dtype=np.int64), np.cumsum([0, *counts[:-1]])
    totals += np.repeat(np.array(starts, np.int64) - totals[firsts] + steps[firsts], counts)
    return totals


def _join_dictionaries(
    runs: Sequence[tuple[int, QuerySummary, Sequence[QuerySummary]]], client: Column, pattern: Column
) -> tuple[list[tuple[str, str]], list[Pattern]]:
    """Returns the clients and patterns of all files, and renumbers the two columns accordingly."""
    clients: dict[tuple[str, str], int] = {("", ""): 0}
    patterns: dict[Pattern, int] = {}
    at = slice(0, 0)
    for file, of_file in groupby(runs, lambda run: run[2]):
        at = slice(at.stop, at.stop + sum(summary.count for _, summary, _ in of_file))
        texts = [text for summary in file for text in summary.texts]
        numbers = [clients.setdefault(one, len(clients)) for summary in file for one in summary.clients]
        client[at] = np.take(numbers or [0], client[at])
        numbers = list(range(FIRST_PATTERN))
        for text, new, *items in (one for summary in file for one in summary.patterns):
            found = Pattern(texts[text], new, tuple(zip(items[::3], items[1::3], items[2::3], strict=True)))
            if not 0 < found.rows() < 1 << POSITION_BITS or min(items) < 0:
                raise ValueError("wrong number of rows")
            numbers.append(patterns.setdefault(found, FIRST_PATTERN + len(patterns)))
        pattern[at] = np.take(numbers, pattern[at])
    return list(clients), [*[Pattern()] * FIRST_PATTERN, *patterns]
