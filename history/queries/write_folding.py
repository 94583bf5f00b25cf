"""Shortens the list of `rewinddb writes`, so that an unusual query stands out among an application's routine ones.

Each line of that list is a group of writes. An application runs the same few *shapes* (user and query text) all day,
which would fill the list. So once a shape has more than MAX_GROUPS groups, they are *folded* into one, and its later
writes are added to that one directly. This needs no second pass over the log.

Invariant: a folded group has all row writes of its shape in its range, because an undo of its ID selects all of them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from heapq import nlargest
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import Final

from rewinddb.backup.recovery.reading.query_scan import total_rows
from rewinddb.history.queries.write_groups import (
    MIN_LOOP_ROWS,
    MIN_ROWS,
    NO_QUERY,
    QueryForm,
    WriteGroup,
    WriteGrouper,
)
from rewinddb.model.log.catalog_changes import DATABASE, DROPPED, INDEX, TABLE, CatalogChange
from rewinddb.model.log.origin import Origin, QueryId

MAX_GROUPS: Final = 3
MIN_LARGEST_ROWS: Final = 20  # a folded group names its largest query from this size on
MAX_RECENT_QUERIES: Final = 20_000  # whose row counts are kept, in case they write again
MAX_ADDRESSES: Final = 100_000  # that are counted, in all shapes together
MAX_OLDER_DROPS: Final = 100  # that are listed beyond the limit
MAX_OLDER_LARGE: Final = 20
MAX_LOOP_MS: Final = 600_000  # a longer group is ordinary traffic
ANY_ADDRESS: Final = "*"  # in the origin of a folded group

FOLDABLE: Final = (QueryForm.ONE_ROW, QueryForm.MANY_ROWS)


@dataclass(slots=True)
class ShapeTotals:
    """The addresses of a shape, and the query that wrote the most rows."""

    addresses: set[str] = field(default_factory=set)
    largest: QueryId = NO_QUERY
    largest_rows: int = 0
    largest_index: int = 0  # the entry in which it reached that size


@dataclass(slots=True)
class FoldedGroup(WriteGroup):
    """The single group that stands for all writes of a shape, from any address."""

    totals: ShapeTotals = field(default_factory=ShapeTotals)

    @property
    def unlimited_id(self) -> QueryId:
        return self.query._replace(last=self.newest.entry, has_all_addresses=len(self.totals.addresses) > 1)


@dataclass(slots=True)
class _Shape:
    """The state of one shape while the log is read.

    At first, `groups` collects its ordinary groups by their first query. Folding replaces them with `folded`, and sets
    `groups` to None. Both are None for a shape that cannot be folded.
    """

    groups: dict[QueryId, WriteGroup] | None = field(default_factory=dict)
    folded: FoldedGroup | None = None
    totals: ShapeTotals = field(default_factory=ShapeTotals)


class FoldingGrouper(WriteGrouper):
    """Groups writes, folds repeated shapes, and ranks the groups by time.

    Catalog changes, packed rows and writes of unknown origin are never folded.
    """

    def __init__(self, limit: int) -> None:
        super().__init__(limit, largest=False)
        self._shapes: dict[tuple[str, str], _Shape] = {}
        self._recent_rows: dict[QueryId, int] = {}
        self._forgotten_index = 0  # queries that began up to this entry may be missing from `_recent_rows`
        self._addresses = 0

    def add(
        self,
        query: QueryId,
        origin: Origin,
        form: QueryForm,
        log_index: int,
        time_ms: int,
        rows: Mapping[int, Sequence[int]],
        changes: Sequence[CatalogChange],
    ) -> WriteGroup:
        shape = self._shapes.get(origin.shape) or self._shapes.setdefault(origin.shape, _Shape())
        folded, earlier_rows = shape.folded, self._recent_rows.get(query, 0)
        if folded is None:
            group = super().add(query, origin, form, log_index, time_ms, rows, changes)
            if shape.groups is None or form not in FOLDABLE or not origin.user or not origin.text:
                shape.groups = None
                return group
            self._record_query(shape.totals, query, origin, log_index, earlier_rows + sum(map(sum, rows.values())))
            shape.groups[group.query] = group
            return self._fold(shape) if len(shape.groups) > MAX_GROUPS else group
        if changes:
            group = super().add(query, origin, QueryForm.ALONE, log_index, time_ms, {}, changes)
            group.is_filtered = True  # any rows of its query are in the folded group
            if not rows:
                return group
        if query > folded.newest:
            folded.newest = query
            folded.queries += 1
        elif query < folded.query:
            folded.query = query
            folded.queries += 1
            folded.is_truncated |= bool(self._dropped)  # its earlier writes may be on a dropped group
        elif not earlier_rows and (query.entry > self._forgotten_index or query.entry == log_index):
            folded.queries += 1
        counted = folded.rows
        folded.count(log_index, time_ms, rows, ())
        self._record_query(shape.totals, query, origin, log_index, earlier_rows + folded.rows - counted)
        return folded

    def note_size(self, query: QueryId, origin: Origin, log_index: int, rows: int) -> None:
        if (shape := self._shapes.get(origin.shape)) is not None:
            self._record_query(shape.totals, query, origin, log_index, rows)

    def folded_shapes(self) -> list[tuple[str, str]]:
        return [key for key, shape in self._shapes.items() if shape.folded is not None]

    def count_addresses(self, shape: tuple[str, str], addresses: Iterable[str]) -> None:
        """Records addresses from which a folded shape has written."""
        known = self._shapes[shape].totals.addresses
        self._addresses -= len(known)
        known.update(islice(addresses, max(MAX_ADDRESSES - self._addresses, 2)))
        self._addresses += len(known)

    def remove(self, matches: Callable[[tuple[str, str]], bool]) -> list[WriteGroup]:
        """Takes out the groups of some shapes, except those that have catalog changes or packed rows."""
        shapes = {key for key, shape in self._shapes.items() if (shape.groups or shape.folded) and matches(key)}
        groups = list(chain(*self._by_origin.values()))
        removed = [group for group in groups if group.origin.shape in shapes and not group.changes]
        self._keep_only({*map(id, groups)} - {*map(id, removed)})
        for key in shapes:
            self._shapes[key] = _Shape()
        return removed

    def adopt(self, other: FoldingGrouper) -> None:
        """Adds the finished groups of a search for other shapes."""
        groups, more = other.ranked()
        self._shapes |= other._shapes
        self._dropped += more
        for group in groups:
            self._begin(group)

    def _listed(self, groups: Iterable[WriteGroup]) -> list[WriteGroup]:
        """Beyond the limit, the list still has the drops and the largest writes."""
        ranked = sorted(groups, key=self._rank, reverse=True)
        older = ranked[self.limit :]
        drops = [group for group in older if any(_is_drop(change) for _, change in group.changes.values())]
        sizes = [(size, -at, id(group)) for at, group in enumerate(older) if (size := self._accident_size(group))]
        extra = {*map(id, drops[:MAX_OLDER_DROPS]), *(one[2] for one in nlargest(MAX_OLDER_LARGE, sizes))}
        return ranked[: self.limit] + [group for group in older if id(group) in extra]

    def _accident_size(self, group: WriteGroup) -> int:
        """Returns about the rows that its largest query or its loop has changed or deleted, or 0 if those are few."""
        if group.rows < MIN_ROWS:
            return 0
        _, changed, deleted = total_rows(group.tables.values())
        rows = changed + deleted
        if rows >= MIN_LOOP_ROWS and group.last_ms - group.first_ms <= MAX_LOOP_MS:
            return rows
        totals, largest = self._shapes[group.origin.shape].totals, rows // group.queries
        if group.unlimited_id.covers(totals.largest):
            largest = max(largest, min(totals.largest_rows, rows))
        return largest if largest >= MIN_ROWS else 0

    def may_omit(self, groups: int) -> bool:
        return False

    def truncate(self, query: QueryId, origin: Origin) -> None:
        super().truncate(query, origin)
        super().truncate(query, origin._replace(address=ANY_ADDRESS))

    def ranked(self) -> tuple[list[WriteGroup], int]:
        groups, more = super().ranked()
        hidden = {origin.shape: query for origin, query in sorted(self._newest_hidden.items(), key=itemgetter(1))}
        for group in groups:
            if isinstance(group, FoldedGroup):
                group.is_filtered |= (
                    max(hidden.get(group.origin.shape, NO_QUERY), self._forgotten_hidden) >= group.query
                )
        return groups, more

    def _record_query(self, totals: ShapeTotals, query: QueryId, origin: Origin, log_index: int, rows: int) -> None:
        """Updates a shape's addresses and largest query. `rows` counts all that the query has written so far."""
        if len(self._recent_rows) >= MAX_RECENT_QUERIES:
            self._recent_rows = dict(nlargest(MAX_RECENT_QUERIES // 20, self._recent_rows.items(), key=itemgetter(1)))
            self._forgotten_index = max(self._forgotten_index, log_index)
        self._recent_rows[query] = rows
        if (-rows, log_index, query) < (-totals.largest_rows, totals.largest_index, totals.largest):
            totals.largest, totals.largest_rows, totals.largest_index = query, rows, log_index
        if origin.address not in totals.addresses and (self._addresses < MAX_ADDRESSES or len(totals.addresses) < 2):
            totals.addresses.add(origin.address)
            self._addresses += 1

    def _fold(self, shape: _Shape) -> FoldedGroup:
        """Replaces the groups of a shape with one folded group."""
        assert shape.groups is not None
        groups = sorted(shape.groups.values(), key=attrgetter("last_index"))
        first = min(groups, key=attrgetter("first_index"))
        folded = FoldedGroup(
            min(shape.groups),
            first.origin._replace(address=ANY_ADDRESS),
            QueryForm.ALONE,
            first.first_ms,
            first.first_index,
            newest=max(group.newest for group in groups),
            queries=sum(group.queries for group in groups),
            is_truncated=any(group.is_truncated for group in groups),
            totals=shape.totals,
        )
        for group in groups:
            folded.count(group.last_index, group.last_ms, group.tables, ())
            self._by_origin.pop(group.origin, None)
            self._open.pop(group.origin, None)
        self._count -= len(groups)
        self._begin(folded)
        shape.groups, shape.folded = None, folded
        return folded

    def _drop_groups(self) -> None:
        """Drops groups to bound memory.

        Shapes are folded first, because one that had lost a group could no longer get an exact ID.
        """
        for shape in self._shapes.values():
            if shape.groups is not None and len(shape.groups) > 1:
                self._fold(shape)
        super()._drop_groups()
        self._shapes = {origin.shape: self._shapes[origin.shape] for origin in self._by_origin}
        for shape in self._shapes.values():
            if shape.folded is not None and shape.folded.origin not in self._by_origin:
                shape.folded = None  # only its catalog changes are left
        self._addresses = sum(len(shape.totals.addresses) for shape in self._shapes.values())


def _is_drop(change: CatalogChange) -> bool:
    return change.change == DROPPED and change.what in (DATABASE, TABLE, INDEX)
