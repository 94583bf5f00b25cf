"""Decodes query summaries into NumPy columns, so that a reader spends no Python code on an ordinary query.

Import this module only when there are summaries to read: NumPy costs a process 0.1 seconds and 15 MB.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from compression import zstd
from dataclasses import dataclass
from itertools import chain, count, groupby
from typing import Any, Final, NamedTuple

import numpy as np
from msgspec import Struct
from numpy.typing import NDArray

from rewinddb.backup.vaults.format.query_summaries import FIRST_PATTERN, RECORD, QuerySummary
from rewinddb.model.log.clock_steps import SkewedRange
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import Origin, QueryEffects, QueryId
from rewinddb.model.zstd_frames import decompress_frame

UNKNOWN_KEY: Final = b"\0"  # no row has it
POSITION_BITS: Final = 24
MAX_DENSE_RANGE: Final = 1 << 20  # of numbers that are counted in an array instead of being sorted

Column = NDArray[Any]


class Pattern(NamedTuple):
    """What a query did in an entry. `runs` has (kind, table ID, count) of consecutive effects."""

    new: int = 0
    runs: tuple[tuple[int, int, int], ...] = ()

    def rows(self, includes: Callable[[int], bool] = lambda table_id: True) -> int:
        return sum(count for _, table_id, count in self.runs if includes(table_id))

    def as_part(self, query: QueryId = QueryId(0), origin: Origin = Origin()) -> QueryEffects:  # noqa: B008
        """Returns effects that count like the query's own, with placeholders for keys and rows."""
        effects: list[Effect] = []
        for kind, table_id, rows in self.runs:
            effects += [(kind, table_id, UNKNOWN_KEY, b"")] * rows
        return QueryEffects(query, origin, self.new, effects)


class QueryRecord(Struct, frozen=True, gc=False):
    log_index: int
    time_ms: int
    query: QueryId
    origin: Origin
    pattern: int


class OriginNames:
    """The clients and texts that the numbers in some columns stand for. An ORM can produce 100,000 texts.

    An origin has the number `client * len(texts) + text`, and a shape that of the origin with its user's first client.
    """

    def __init__(self, client_numbers: dict[tuple[str, str], int], text_numbers: dict[str, int]) -> None:
        self.client_numbers, self.text_numbers = client_numbers, text_numbers
        self.clients, self.texts = list(client_numbers), list(text_numbers)
        self._first_clients: dict[str, int] = {}
        self.user_of = np.array([self._first_clients.setdefault(user, at) for at, (user, _) in enumerate(self.clients)])

    def origin_of(self, number: int) -> Origin:
        client, text = divmod(number, len(self.texts))
        return Origin(*self.clients[client], self.texts[text])

    def of_origins(self, origins: Iterable[Origin]) -> list[int]:
        """Returns the numbers of those that occur."""
        return self._numbers((self.client_numbers.get(origin[:2]), origin.text) for origin in origins)

    def of_shapes(self, shapes: Iterable[tuple[str, str]]) -> list[int]:
        return self._numbers((self._first_clients.get(user), text) for user, text in shapes)

    def _numbers(self, pairs: Iterable[tuple[int | None, str]]) -> list[int]:
        texts = self.text_numbers
        return [client * len(texts) + texts[text] for client, text in pairs if client is not None and text in texts]


@dataclass(frozen=True, slots=True)
class QueryColumns:
    """Records of queries. Indexing selects some of them, as it does for an array.

    Attributes:
        time_ms: corrected for clock steps.
        query: see `query_number`.
        is_continued: the query has an earlier record.
        client, text, pattern: numbers for `names` and `patterns`.
    """

    log_index: Column
    time_ms: Column
    query: Column
    is_continued: Column
    client: Column
    text: Column
    pattern: Column
    names: OriginNames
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
            self.client[chosen],
            self.text[chosen],
            self.pattern[chosen],
            self.names,
            self.patterns,
        )

    @property
    def origin(self) -> Column:
        return self.client.astype(np.int64) * len(self.names.texts) + self.text

    @property
    def shape(self) -> Column:
        shapes: Column = self.names.user_of.take(self.client) * len(self.names.texts) + self.text
        return shapes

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

    def is_among(self, log_indexes: Collection[int]) -> Column:
        """Marks the records of these entries."""
        return np.isin(self.log_index, list(log_indexes))

    def began_in(self, entries: Sequence[int]) -> Column:
        return np.isin(self.first_entry, entries)

    def has_client(self, user: str | None, address: str | None = None) -> Column:
        """None stands for any."""
        matches = [user in (None, one[0]) and address in (None, one[1]) for one in self.names.clients]
        return np.array(matches).take(self.client)

    def has_origin(self, origins: Iterable[Origin]) -> Column:
        return np.isin(self.origin, self.names.of_origins(origins))

    def has_shape(self, shapes: Iterable[tuple[str, str]]) -> Column:
        return np.isin(self.shape, self.names.of_shapes(shapes))

    def has_text(self, texts: Iterable[str]) -> Column:
        matches = np.zeros(len(self.names.texts), bool)
        matches[[number for text in texts if (number := self.names.text_numbers.get(text)) is not None]] = True
        return matches.take(self.text)

    def origin_order(self) -> Column:
        """Returns the positions by origin, and then in log order. NumPy sorts 16-bit numbers in linear time."""
        by_text = self.text.argsort(kind="stable")
        return by_text[self.client[by_text].argsort(kind="stable")]

    def by_pattern(self, value: Callable[[Pattern], int]) -> Column:
        return _looked_up(self.pattern, lambda number: value(self.patterns[number]), np.int32)

    def totals(self, kind: int, step_ms: int) -> Iterable[tuple[int, int]]:
        """Counts the effects of one kind by steps of time. Returns the start of each step, and its count."""
        values = self.by_pattern(lambda pattern: sum(count for one, _, count in pattern.runs if one == kind))
        steps = self.time_ms // step_ms
        starts = np.flatnonzero(differs(steps))
        return zip((steps[starts] * step_ms).tolist(), np.add.reduceat(values, starts).tolist(), strict=True)

    def newest_queries(self) -> dict[Origin, QueryId]:
        origins, numbers = renumbered(self.origin)
        newest = np.zeros(len(origins), np.int64)
        np.maximum.at(newest, numbers, self.query)
        return dict(zip(map(self.names.origin_of, origins.tolist()), query_ids(newest), strict=True))

    def last_of_each(self) -> QueryColumns:
        """Returns the last record of each origin and pattern, in log order."""
        pairs = self.origin * len(self.patterns) + self.pattern
        return self[np.sort(len(self) - 1 - np.unique(pairs[::-1], return_index=True)[1])]

    def records(self) -> list[QueryRecord]:
        queries = query_ids(self.query)
        origins, patterns = map(self.names.origin_of, self.origin.tolist()), self.pattern.tolist()
        return list(
            map(QueryRecord, self.log_index.tolist(), self.time_ms.tolist(), queries, origins, patterns, strict=True)
        )

    def part(self, record: QueryRecord) -> QueryEffects:
        return self.patterns[record.pattern].as_part(record.query, record.origin)


def query_number(query: QueryId) -> int:
    return query.entry << POSITION_BITS | query.position


def query_ids(numbers: Column) -> Iterator[QueryId]:
    return map(QueryId, (numbers >> POSITION_BITS).tolist(), (numbers & (1 << POSITION_BITS) - 1).tolist(), strict=True)


def distinct(numbers: Column) -> list[int]:
    found: list[int] = np.flatnonzero(np.bincount(numbers)).tolist()
    return found


def renumbered(numbers: Column) -> tuple[Column, Column]:
    """Returns the distinct numbers in order, and for each of `numbers` its position among them."""
    if (size := int(numbers.max(initial=0)) + 1) > min(MAX_DENSE_RANGE, 20 * len(numbers)):
        return np.unique(numbers, return_inverse=True)
    is_present = np.zeros(size, bool)
    is_present[numbers] = True
    return np.flatnonzero(is_present), (is_present.cumsum() - 1).take(numbers)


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
    users: Collection[str] | None = None,
) -> QueryColumns:
    """Decodes consecutive runs, each given as its first entry, its summary, and all summaries of its file.

    Unless `with_queries`, returns only the records that stand for entries, which costs much less. With `users`, the
    records of others may lack their texts. Raises ValueError or LookupError if a run is malformed.
    """
    index_steps, time_steps, client, pattern, age, first_position, text = _fields([summary for _, summary, _ in runs])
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
        names = OriginNames({("", ""): 0}, {"": 0})
        return QueryColumns(log_index[at], time_ms[at], zeros, zeros > 0, zeros, zeros, pattern[at], names, empty)

    names, patterns = _join_dictionaries(runs, client, text, pattern, users)
    rows = np.array([one.rows() for one in patterns]).take(pattern)
    rows_before = rows.cumsum() - rows
    query = log_index << POSITION_BITS | rows_before - np.maximum.accumulate(rows_before * differs(log_index))
    later = age > 0
    query[later] = log_index[later] - age[later] + 1 << POSITION_BITS | first_position[later]
    client, text = (
        client.astype(np.min_scalar_type(len(names.clients))),
        text.astype(np.min_scalar_type(len(names.texts))),
    )
    return QueryColumns(log_index, time_ms, query, later, client, text, pattern, names, patterns)


def _fields(summaries: Sequence[QuerySummary]) -> list[Column]:
    parts = []
    try:
        for summary in summaries:
            records = decompress_frame(summary.records, summary.count * RECORD.size)
            parts.append(np.frombuffer(records, np.uint8).reshape(RECORD.size // 4, 4, summary.count))
    except zstd.ZstdError as error:
        raise ValueError(error) from error
    return [np.stack(list(field), axis=1).view("<i4").ravel() for field in np.concatenate(parts, axis=2)]


def _running_totals(steps: Column, starts: Sequence[int], counts: Sequence[int]) -> Column:
    """Adds up the steps of each run, from its own start."""
    totals, firsts = steps.cumsum(dtype=np.int64), np.cumsum([0, *counts[:-1]])
    totals += np.repeat(np.array(starts, np.int64) - totals[firsts] + steps[firsts], counts)
    return totals


def _join_dictionaries(
    runs: Sequence[tuple[int, QuerySummary, Sequence[QuerySummary]]],
    client: Column,
    text: Column,
    pattern: Column,
    users: Collection[str] | None,
) -> tuple[OriginNames, list[Pattern]]:
    """Returns the clients, texts and patterns of all files, and renumbers the three columns accordingly."""
    clients, texts = defaultdict[tuple[str, str], int](count().__next__), defaultdict[str, int](count().__next__)
    no_client, no_text = clients["", ""], texts[""]
    patterns: dict[Pattern, int] = {}
    at = slice(0, 0)
    for file, of_file in groupby(runs, lambda run: run[2]):
        at = slice(at.stop, at.stop + sum(summary.count for _, summary, _ in of_file))
        defined = [one for summary in file for one in summary.patterns]
        own_clients = [one for summary in file for one in summary.clients]
        if users is None or any(user in users for user, _ in own_clients):
            own_texts = chain(*(summary.defined_texts() for summary in file))
            text[at] = np.take(list(map(texts.__getitem__, own_texts)) or [no_text], text[at])
        else:
            text[at] = no_text
        client[at] = np.take(list(map(clients.__getitem__, own_clients)) or [no_client], client[at])
        numbers = list(range(FIRST_PATTERN))
        for _, new, *items in defined:
            found = Pattern(new, tuple(zip(items[::3], items[1::3], items[2::3], strict=True)))
            if not 0 < found.rows() < 1 << POSITION_BITS or min(items) < 0:
                raise ValueError("wrong number of rows")
            numbers.append(patterns.setdefault(found, FIRST_PATTERN + len(patterns)))
        pattern[at] = np.take(numbers, pattern[at])
    clients.default_factory = texts.default_factory = None
    return OriginNames(clients, texts), [*[Pattern()] * FIRST_PATTERN, *patterns]
