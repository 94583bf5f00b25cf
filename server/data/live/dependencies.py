"""Finds the live queries that a change of a row concerns, at a cost that does not grow with the other queries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable
from enum import Enum
from typing import Generic, TypeVar

from rewinddb.model.key_splits import Range
from rewinddb.reql.feeds.routing import RangeSet
from rewinddb.reql.feeds.shared_change import RowChange
from rewinddb.server.data.attempt import Conflict
from rewinddb.server.data.overlay import PRIMARY, EntriesOf

_Q = TypeVar("_Q", bound=Hashable)


class Whole(int, Enum):
    """A dependency on a whole table."""

    COUNT = 1
    ROWS = 2


Dependency = bytes | tuple[int, Range] | Whole
"""What was read of a table: the row with a primary key, a range of the entries of an index, or more."""


class TableDependencies(Generic[_Q]):
    """The queries that depend on one table, by what they have read.

    A change removes the dependencies that it matches, so further writes cost nothing until their queries have run.
    """

    def __init__(self, entries_of: EntriesOf) -> None:
        self._entries_of = entries_of
        self._queries: dict[Dependency, set[_Q]] = {}
        self._ranges: dict[int, RangeSet] = {}  # by index ID
        self._range_counts: Counter[int] = Counter()

    def add(self, query: _Q, dependencies: Iterable[Dependency]) -> None:
        known = self._queries
        for dependency in dependencies:
            if dependency in known:
                known[dependency].add(query)
                continue
            known[dependency] = {query}
            if isinstance(dependency, tuple):
                index_id, keys = dependency
                if index_id not in self._ranges:
                    self._ranges[index_id] = RangeSet()
                self._ranges[index_id].add(keys)
                self._range_counts[index_id] += 1

    def discard(self, query: _Q, dependencies: Iterable[Dependency]) -> None:
        for dependency in dependencies:
            if (queries := self._queries.get(dependency)) is not None:
                queries.discard(query)
                if not queries:
                    self._remove(dependency)

    def take_concerned(self, change: RowChange) -> list[_Q]:
        """Returns the queries that have read the old row, or would have read the new one."""
        matches: list[Dependency] = [change.key, Whole.ROWS]
        if change.old is None or change.new is None:
            matches.append(Whole.COUNT)
        for index_id, ranges in self._ranges.items():
            for entry in self._entries(index_id, change):
                for keys in ranges.containing(entry):
                    matches.append((index_id, keys))
        return [query for match in matches if match in self._queries for query in self._remove(match)]

    def _entries(self, index_id: int, change: RowChange) -> set[bytes]:
        if index_id == PRIMARY:
            return {change.key}
        entries: set[bytes] = set()
        try:
            for row in filter(None, (change.old, change.new)):
                entries.update(self._entries_of(index_id, change.key, row))
        except Conflict:  # the index was dropped, which makes all queries of the table stale
            return set()
        return entries

    def _remove(self, dependency: Dependency) -> set[_Q]:
        if isinstance(dependency, tuple):
            index_id, keys = dependency
            self._ranges[index_id].remove(keys)
            self._range_counts[index_id] -= 1
            if not self._range_counts[index_id]:
                del self._ranges[index_id], self._range_counts[index_id]
        return self._queries.pop(dependency)
