"""Groups consecutive queries of one origin for `rethinkdb.writes`, and gives each group a query ID.

Invariant: an ID covers exactly the writes that its group counts. A group's queries are therefore consecutive within
their origin, and if a filter hides some of their writes, the ID carries that filter (`model.log.origin.QueryId`).

Memory is bounded: beyond the requested number of groups, the lowest-ranking ones are only counted.
"""

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import chain
from operator import attrgetter
from typing import Any, Final

from rewinddb.model.log.catalog_changes import DROPPED, CatalogChange
from rewinddb.model.log.origin import Origin, QueryId, key_digest

MAX_GAP_MS: Final = 60_000
MIN_ROWS: Final = 20  # that a query must change or delete to count as large
MIN_LOOP_ROWS: Final = 100  # the same for a loop of small queries
MAX_ACTIVE: Final = 10_000  # groups that are kept in case their queries write again
MAX_CHANGES: Final = 100  # catalog changes per group
NO_TABLE: Final = 0  # table IDs begin at 1
NO_QUERY: Final = QueryId(0)

_QUERY: Final = attrgetter("query")


class QueryForm(Enum):
    """How a query begins. Only queries of the same form share a group."""

    ONE_ROW = auto()
    MANY_ROWS = auto()
    PACKED = auto()
    ALONE = auto()  # shares its group with no other query


@dataclass(slots=True)
class WriteGroup:
    """The writes of one query, or of consecutive ones.

    Attributes:
        newest: the last of its queries.
        first_index, last_index: the entries of the first and last write that it counts.
        is_filtered: its queries also made writes that the table or key filter hides.
        is_truncated: its queries also wrote outside the requested time range.
    """

    query: QueryId
    origin: Origin
    form: QueryForm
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
        """Returns the group's query ID. `key` is the filter's key, if any."""
        return self.with_limits(self.unlimited_id, key)

    def with_limits(self, name: QueryId, key: bytes | None) -> QueryId:
        """Limits the ID of some of its queries to the writes that the group counts."""
        if self.is_filtered:
            tables = tuple(sorted(self.tables)) or (NO_TABLE,)
            name = name._replace(tables=tables, key="" if key is None else key_digest(key))
        return name._replace(entries=(self.first_index, self.last_index)) if self.is_truncated else name

    def count(
        self, log_index: int, time_ms: int, rows: Mapping[int, Sequence[int]], changes: Sequence[CatalogChange]
    ) -> None:
        """Adds what one of its queries did in an entry."""
        if log_index >= self.last_index:  # the series of a folded group overlap
            self.last_index, self.last_ms = log_index, time_ms
        for change in changes[: MAX_CHANGES - len(self.changes)]:
            self.changes[*change[:3], log_index if change.change == DROPPED else 0] = log_index, change
        for table_id, counts in rows.items():
            known = self.tables.setdefault(table_id, [0, 0, 0])
            for kind, count in enumerate(counts):
                known[kind] += count
            self.rows += sum(counts)


class WriteGrouper:
    """Builds the groups. `limit` is the number requested; `largest` ranks them by rows instead of time."""

    def __init__(self, limit: int, largest: bool) -> None:
        self.limit = limit
        self.is_by_size = largest
        self._rank: Callable[[WriteGroup], tuple[Any, ...]]
        self._rank = attrgetter("rows", "first_ms") if largest else attrgetter("first_ms", "query")
        self._by_origin: dict[Origin, list[WriteGroup]] = {}  # sorted by first query
        self._open: dict[Origin, WriteGroup] = {}  # the group that the origin's next query may join
        self._count = 0
        self._dropped = 0
        self._newest_hidden: dict[Origin, QueryId] = {}
        self._forgotten_hidden = NO_QUERY  # the newest query evicted from `_newest_hidden`
        self._unnamed_hidden = NO_QUERY  # see `hide_unnamed`
        self._uncounted: dict[QueryId, None] = {}  # recent queries that began with a hidden write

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
        """Counts what a query did in an entry, and returns the group that has its rows."""
        group = self._group_for(query, origin, form, log_index, time_ms)
        group.count(log_index, time_ms, rows, changes)
        return group

    def _group_for(self, query: QueryId, origin: Origin, form: QueryForm, log_index: int, time_ms: int) -> WriteGroup:
        """Returns the group that counts a write, creating it if necessary."""
        is_uncounted = self._uncounted.pop(query, True) is None
        group = self._covering(query, origin)
        if group is not None:
            group.queries += query > group.newest or is_uncounted
            group.newest = max(group.newest, query)
            return group
        group = self._open.get(origin)
        if group is not None and query > group.newest and group.form == form and time_ms - group.last_ms <= MAX_GAP_MS:
            group.newest = query
            group.queries += 1
        else:
            group = self._begin(WriteGroup(query, origin, form, time_ms, log_index, query))
            # Its earlier writes may be on a dropped group.
            group.is_truncated = bool(self._dropped) and query.entry < log_index
        group.is_filtered |= max(self._newest_hidden.get(origin, NO_QUERY), self._forgotten_hidden) >= group.query
        return group

    def hide(self, query: QueryId, origin: Origin, is_first: bool) -> None:
        """Records a write that the filter hides. `is_first` means that the query's whole first entry is hidden."""
        if (group := self._covering(query, origin)) is not None:
            group.is_filtered = True
        self.hide_newest({origin: max(self._newest_hidden.get(origin, NO_QUERY), query)})
        if is_first:
            if len(self._uncounted) >= MAX_ACTIVE:
                self._uncounted.clear()
            self._uncounted[query] = None

    def hide_newest(self, queries: Mapping[Origin, QueryId]) -> None:
        """Records the newest query of some origins that has hidden writes."""
        if len(self._newest_hidden) >= MAX_ACTIVE:
            self._forgotten_hidden = max(self._forgotten_hidden, *self._newest_hidden.values())
            self._newest_hidden.clear()
        self._newest_hidden.update(queries)

    def hide_unnamed(self, newest: QueryId) -> None:
        """Like `hide_newest` for origins whose texts have no group yet, which may be too many to list.

        They matter only to a later group whose first query began before that group, which is rare.
        """
        self._unnamed_hidden = max(self._unnamed_hidden, newest)

    def texts(self) -> set[str]:
        """Returns the texts that have a group."""
        return {origin.text for origin in self._by_origin}

    def open_origins(self) -> Collection[Origin]:
        """Returns the origins whose next query may join a group."""
        return self._open.keys()

    def note_size(self, query: QueryId, origin: Origin, log_index: int, rows: int) -> None:
        """Records how many rows a query has written up to an entry. Only folding needs that."""

    def close(self, origin: Origin) -> None:
        """Lets the origin's next query begin a group."""
        self._open.pop(origin, None)

    def may_omit(self, groups: int) -> bool:
        """Whether so many new groups need not all be added, because `trim` would drop most."""
        return groups > 2 * self.limit + MAX_ACTIVE

    def omit(self, groups: int) -> None:
        """Counts groups that are not listed. The order of the others must not depend on which these were."""
        self._dropped += groups
        if groups and self.is_by_size:
            self._rank = attrgetter("rows", "first_ms", "query")

    def truncate(self, query: QueryId, origin: Origin) -> None:
        """Records a write after the requested time range."""
        if (group := self._covering(query, origin)) is not None:
            group.is_truncated = True

    def truncate_all(self) -> None:
        """Records that any query may have written after the requested time range."""
        for group in chain(*self._by_origin.values()):
            group.is_truncated = True

    def trim(self) -> None:
        """Drops groups if there are too many. To be called between entries."""
        if self._count > 2 * self.limit + MAX_ACTIVE:
            self._drop_groups()

    def _drop_groups(self) -> None:
        groups = list(chain(*self._by_origin.values()))
        self.omit(self._count)
        active = sorted(groups, key=attrgetter("last_index"), reverse=True)[: MAX_ACTIVE // 2]
        self._keep_only(set(map(id, (*self._listed(groups), *active))))
        self._dropped -= self._count

    def _keep_only(self, kept: Collection[int]) -> None:
        """`kept` has the `id` of each group."""
        remaining = (
            [group for group in origin_groups if id(group) in kept] for origin_groups in self._by_origin.values()
        )
        self._by_origin = {origin_groups[0].origin: origin_groups for origin_groups in remaining if origin_groups}
        self._open = {origin: group for origin, group in self._open.items() if id(group) in kept}
        self._count = len(kept)

    def ranked(self) -> tuple[list[WriteGroup], int]:
        """Returns the requested groups and the number of further ones."""
        groups = list(chain(*self._by_origin.values()))
        listed = self._listed(groups)
        for group in listed:
            group.is_filtered |= group.query.entry < group.first_index and group.query <= self._unnamed_hidden
        return listed, self._dropped + len(groups) - len(listed)

    def _listed(self, groups: Iterable[WriteGroup]) -> list[WriteGroup]:
        return sorted(groups, key=self._rank, reverse=True)[: self.limit]

    def _covering(self, query: QueryId, origin: Origin) -> WriteGroup | None:
        groups = self._by_origin.get(origin)
        if not groups or query.entry > groups[-1].newest.entry:
            return None
        at = bisect_right(groups, query, key=_QUERY)
        return groups[at - 1] if at and groups[at - 1].unlimited_id.covers(query) else None

    def _begin(self, group: WriteGroup) -> WriteGroup:
        groups = self._by_origin.setdefault(group.origin, [])
        at = bisect_right(groups, group.query, key=_QUERY)
        groups.insert(at, group)
        self._count += 1
        if at == len(groups) - 1:
            self._open.pop(group.origin, None)
            if group.form != QueryForm.ALONE and group.query.entry == group.first_index:
                self._open[group.origin] = group
        return group
