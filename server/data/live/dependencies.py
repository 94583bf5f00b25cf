"""Finds the live queries that a change of a row concerns, at a cost that does not grow with the other queries."""

from collections.abc import Hashable, Iterable
from enum import Enum
from typing import Final, NamedTuple

from rewinddb.model.index_function import Decode
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.compilation.index_functions import row_decoder
from rewinddb.reql.feeds.routing import RangeSet, equality_prefix
from rewinddb.reql.feeds.shared_change import RowChange
from rewinddb.reql.planner.conditions import FieldPath
from rewinddb.reql.planner.key_sets import Equalities
from rewinddb.server.data.attempt import Conflict
from rewinddb.server.data.overlay import PRIMARY, EntriesOf


class Whole(int, Enum):
    """A dependency on a whole table."""

    COUNT = 1
    ROWS = 2


class Values(NamedTuple):
    """The rows whose fields have these values, which are encoded as by `equality_prefix`."""

    paths: tuple[FieldPath, ...] = ()
    encoded: bytes = b""

    @classmethod
    def of(cls, equalities: Equalities) -> Values:
        paths = tuple(sorted(equalities))
        return cls(paths, b"".join([equalities[path] for path in paths]))


ANY_ROW: Final = Values()


class EntryRange(NamedTuple):
    """The rows that have an entry in a range of an index, and certain values."""

    index_id: int
    keys: Range
    values: Values


Dependency = bytes | EntryRange | Whole
"""What was read of a table: the row with a primary key, a range of the entries of an index, or more."""


class TableDependencies[Q: Hashable]:
    """The queries that depend on one table, by what they have read.

    A change removes the dependencies that it matches, so further writes cost nothing until their queries have run.
    """

    def __init__(self, entries_of: EntriesOf) -> None:
        self._entries_of = entries_of
        self._queries: dict[Dependency, set[Q]] = {}
        self._ranges: dict[tuple[FieldPath, ...], dict[bytes, dict[int, RangeSet]]] = {}  # by `Values` and index ID
        self._decode: Decode | None = None  # of the fields in `_ranges`

    def add(self, query: Q, dependencies: Iterable[Dependency]) -> None:
        known = self._queries
        for dependency in dependencies:
            if dependency in known:
                known[dependency].add(query)
                continue
            known[dependency] = {query}
            if isinstance(dependency, EntryRange):
                index_id, keys, (paths, encoded) = dependency
                if paths not in self._ranges:
                    self._ranges[paths], self._decode = {}, None
                by_index = self._ranges[paths].setdefault(encoded, {})
                if index_id not in by_index:
                    by_index[index_id] = RangeSet()
                by_index[index_id].add(keys)

    def discard(self, query: Q, dependencies: Iterable[Dependency]) -> None:
        for dependency in dependencies:
            if (queries := self._queries.get(dependency)) is not None:
                queries.discard(query)
                if not queries:
                    self._remove(dependency)

    def take_concerned(self, change: RowChange) -> list[Q]:
        """Returns the queries that have read the old row, or would have read the new one."""
        matches: list[Dependency] = [change.key, Whole.ROWS]
        if change.old is None or change.new is None:
            matches.append(Whole.COUNT)
        for text in (change.old, change.new) if self._ranges else ():
            if text is not None:
                matches += self._ranges_of(change.key, text)
        return [query for match in matches if match in self._queries for query in self._remove(match)]

    def _ranges_of(self, key: bytes, text: bytes) -> list[EntryRange]:
        """Returns the ranges that contain a row."""
        found = []
        row = None
        entries = {PRIMARY: [key]}
        for paths, by_values in self._ranges.items():
            if paths and row is None:
                if self._decode is None:
                    self._decode = row_decoder(frozenset(path[0] for known in self._ranges for path in known))
                [row] = self._decode([text])
            encoded = equality_prefix(row, paths)
            if encoded is None or encoded not in by_values:
                continue
            for index_id, ranges in by_values[encoded].items():
                if index_id not in entries:
                    entries[index_id] = self._entries(index_id, key, text)
                for entry in entries[index_id]:
                    found += [EntryRange(index_id, keys, Values(paths, encoded)) for keys in ranges.containing(entry)]
        return found

    def _entries(self, index_id: int, key: bytes, text: bytes) -> list[bytes]:
        try:
            return self._entries_of(index_id, key, text)
        except Conflict:  # the index was dropped, which makes all queries of the table stale
            return []

    def _remove(self, dependency: Dependency) -> set[Q]:
        if isinstance(dependency, EntryRange):
            index_id, keys, (paths, encoded) = dependency
            by_values = self._ranges[paths]
            ranges = by_values[encoded][index_id]
            ranges.remove(keys)
            if ranges.is_empty:
                del by_values[encoded][index_id]
                if not by_values[encoded]:
                    del by_values[encoded]
                if not by_values:
                    del self._ranges[paths]
        return self._queries.pop(dependency)
