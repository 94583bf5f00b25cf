"""Groups consecutive queries of one origin into the lines of `rethinkdb.writes`, and gives each line a query ID.

Invariant: an ID covers exactly the writes that its line counts. A line's queries are therefore consecutive within their
origin, and if a filter hides some of their writes, the ID carries that filter (`model.origin.QueryId`).

Memory is bounded: beyond the requested number of lines, the lowest-ranking ones are only counted.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from rewinddb.model.catalog_changes import DROPPED, CatalogChange
from rewinddb.model.origin import Origin, QueryId, key_digest

MAX_GAP_MS: Final = 60_000
MAX_ACTIVE: Final = 10_000  # lines that are kept in case their queries write again
MAX_CHANGES: Final = 100  # catalog changes per line
NO_TABLE: Final = 0  # table IDs begin at 1
NO_QUERY: Final = QueryId(0)

_QUERY: Final = attrgetter("query")


class QueryShape(Enum):
    """How a query begins. Only queries of the same form share a line."""

    ONE_ROW = auto()
    MANY_ROWS = auto()
    PACKED = auto()
    ALONE = auto()  # shares its line with no other query


@dataclass(slots=True)
class WriteGroup:
    """The writes of one query, or of consecutive ones.

    Attributes:
        newest: the last of its queries.
        first_index, last_index: the entries of the first and last write that it counts.
        is_filtered: its queries also made writes that the table or key filter hides.
        is_cut: its queries also wrote outside the requested time range.
    """

    query: QueryId
    origin: Origin
    form: QueryShape
    first_ms: int
    first_index: int
    newest: QueryId
    last_ms: int = 0
    last_index: int = 0
    queries: int = 1
    rows: int = 0
    is_filtered: bool = False
    is_truncated: bool = False
    tables: dict[int, list[int]] = field(default_factory=dict)  # table_id -> rows inserted, changed, deleted
    changes: dict[tuple[Any, ...], tuple[int, CatalogChange]] = field(default_factory=dict)  # with their log indexes

    @property
    def unlimited_id(self) -> QueryId:
        return self.query if self.newest == self.query else self.query._replace(last=self.newest.entry)

    def query_id(self, key: bytes | None) -> QueryId:
        """Returns the line's query ID. `key` is the filter's key, if any."""
        name = self.unlimited_id
        if self.is_filtered:
            tables = tuple(sorted(self.tables)) or (NO_TABLE,)
            name = name._replace(tables=tables, key="" if key is None else key_digest(key))
        return name._replace(entries=(self.first_index, self.last_index)) if self.is_truncated else name

    def count(
        self, log_index: int, time_ms: int, rows: Mapping[int, Sequence[int]], changes: Sequence[CatalogChange]
    ) -> None:
        """Adds what one of its queries did in an entry."""
        self.last_index, self.last_ms = log_index, time_ms
        for change in changes[: MAX_CHANGES - len(self.changes)]:
            self.changes[*change[:3], log_index if change.change == DROPPED else 0] = log_index, change
        for table_id, counts in rows.items():
            known = self.tables.setdefault(table_id, [0, 0, 0])
            for kind, count in enumerate(counts):
                known[kind] += count
            self.rows += sum(counts)


class WriteGrouper:
    """Builds the lines. `limit` is the number requested; `largest` ranks them by rows instead of time."""

    def __init__(self, limit: int, largest: bool) -> None:
        self._limit = limit
        self._rank = attrgetter("rows", "first_ms") if largest else attrgetter("first_ms", "query")
        self._by_origin: dict[Origin, list[WriteGroup]] = {}  # sorted by first query
        self._open: dict[Origin, WriteGroup] = {}  # the line that the origin's next query may join
        self._count = 0
        self._dropped = 0
        self._newest_hidden: dict[Origin, QueryId] = {}
        self._forgotten_hidden = NO_QUERY  # the newest query evicted from `_newest_hidden`
        self._uncounted: dict[QueryId, None] = {}  # recent queries that began with a hidden write

    def group_for(self, query: QueryId, origin: Origin, form: QueryShape, log_index: int, time_ms: int) -> WriteGroup:
        """Returns the line that counts a write, creating it if necessary."""
        is_uncounted = self._uncounted.pop(query, True) is None
        line = self._covering(query, origin)
        if line is not None:
            line.queries += query > line.newest or is_uncounted
            line.newest = max(line.newest, query)
            return line
        line = self._open.get(origin)
        if line is not None and query > line.newest and line.form == form and time_ms - line.last_ms <= MAX_GAP_MS:
            line.newest = query
            line.queries += 1
        else:
            line = self._begin(WriteGroup(query, origin, form, time_ms, log_index, query))
            line.is_truncated = (
                bool(self._dropped) and query.entry < log_index
            )  # its earlier writes may be on a dropped line
        line.is_filtered |= max(self._newest_hidden.get(origin, NO_QUERY), self._forgotten_hidden) >= line.query
        return line

    def hide(self, query: QueryId, origin: Origin, is_first: bool) -> None:
        """Records a write that the filter hides. `is_first` means that the query's whole first entry is hidden."""
        if (line := self._covering(query, origin)) is not None:
            line.is_filtered = True
        if len(self._newest_hidden) >= MAX_ACTIVE:
            self._forgotten_hidden = max(self._forgotten_hidden, *self._newest_hidden.values())
            self._newest_hidden.clear()
        self._newest_hidden[origin] = max(self._newest_hidden.get(origin, NO_QUERY), query)
        if is_first:
            if len(self._uncounted) >= MAX_ACTIVE:
                self._uncounted.clear()
            self._uncounted[query] = None

    def truncate(self, query: QueryId, origin: Origin) -> None:
        """Records a write after the requested time range."""
        if (line := self._covering(query, origin)) is not None:
            line.is_truncated = True

    def truncate_all(self) -> None:
        """Records that any query may have written after the requested time range."""
        for line in chain(*self._by_origin.values()):
            line.is_truncated = True

    def trim(self) -> None:
        """Drops lines if there are too many. To be called between entries."""
        if self._count <= 2 * self._limit + MAX_ACTIVE:
            return
        lines = list(chain(*self._by_origin.values()))
        active = sorted(lines, key=attrgetter("last_index"), reverse=True)[: MAX_ACTIVE // 2]
        kept = set(map(id, (*sorted(lines, key=self._rank, reverse=True)[: self._limit], *active)))
        remaining = ([line for line in of_origin if id(line) in kept] for of_origin in self._by_origin.values())
        self._by_origin = {of_origin[0].origin: of_origin for of_origin in remaining if of_origin}
        self._open = {origin: line for origin, line in self._open.items() if id(line) in kept}
        self._dropped += self._count - len(kept)
        self._count = len(kept)

    def ranked(self) -> tuple[list[WriteGroup], int]:
        """Returns the requested lines and the number of further ones."""
        lines = sorted(chain(*self._by_origin.values()), key=self._rank, reverse=True)
        return lines[: self._limit], self._dropped + max(len(lines) - self._limit, 0)

    def _covering(self, query: QueryId, origin: Origin) -> WriteGroup | None:
        lines = self._by_origin.get(origin)
        if not lines or query.entry > lines[-1].newest.entry:
            return None
        at = bisect_right(lines, query, key=_QUERY)
        return lines[at - 1] if at and lines[at - 1].unlimited_id.covers(query) else None

    def _begin(self, line: WriteGroup) -> WriteGroup:
        lines = self._by_origin.setdefault(line.origin, [])
        at = bisect_right(lines, line.query, key=_QUERY)
        lines.insert(at, line)
        self._count += 1
        if at == len(lines) - 1:
            self._open.pop(line.origin, None)
            if line.form != QueryShape.ALONE and line.query.entry == line.first_index:
                self._open[line.origin] = line
        return line
