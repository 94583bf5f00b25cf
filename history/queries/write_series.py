"""Adds the records of query summaries to the groups of `rethinkdb.writes`.

A *series* is consecutive queries of one origin that are certain to share a group. Its first query is added as if it
came from the log, and the others at once. Of very many groups, those that cannot be listed are only counted.
"""

import sys
from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass, replace
from itertools import islice
from typing import Final

import numpy as np

from rewinddb.backup.recovery.reading.query_columns import (
    Column,
    QueryColumns,
    differs,
    distinct,
    query_ids,
    query_number,
    renumbered,
)
from rewinddb.history.queries.variant_records import absorb_records
from rewinddb.history.queries.write_folding import FoldingGrouper
from rewinddb.history.queries.write_groups import MAX_ACTIVE, MAX_GAP_MS, QueryForm, WriteGrouper
from rewinddb.history.queries.write_variants import StatementVariants
from rewinddb.model.log.origin import Origin, QueryEffects, QueryId

FIRST_RECORDS: Final = 4096  # are added first: most shapes are folded by then, and have longer series
MAX_RECALLED: Final = 500_000  # queries that are remembered in case they write again
RECALLED: Final = -1

Counts = Mapping[int, list[int]]


@dataclass(eq=False, repr=False)
class SeriesCounter:
    """`count` returns the rows of a query that the filter shows. With `hides`, the IDs must exclude the others."""

    groups: WriteGrouper
    variants: StatementVariants | None
    count: Callable[[QueryEffects], Counts]
    _: KW_ONLY
    is_each: bool
    hides: bool

    def __post_init__(self) -> None:
        self._step = FIRST_RECORDS if isinstance(self.groups, FoldingGrouper) else sys.maxsize
        self._begun: deque[tuple[Column, Column]] = deque()  # recent queries, and the shown rows of their first records
        self._begun_count = 0

    def add(self, columns: QueryColumns, since_index: int) -> None:
        """Adds records in log order. `since_index` is the first entry of the requested period."""
        while len(columns):
            end = int(columns.log_index.searchsorted(columns.log_index[: self._step][-1], "right"))
            self._add_entries(columns[:end], since_index)
            self.groups.trim()
            if self.variants is not None:
                self.variants.trim()
            columns, self._step = columns[end:], self._step + 7 * end

    def recall(self, query: QueryId, origin: Origin) -> None:
        """Call before each later write of a query: the groups must then know of its first, which a series may hide."""
        number = query_number(query)
        for queries, rows in islice((one for one in reversed(self._begun) if one[0][0] <= number), 1):
            at = queries.searchsorted(number, "right") - 1
            if queries[at] == number and rows[at] != RECALLED:
                if rows[at]:
                    self.groups.note_size(query, origin, query.entry, int(rows[at]))
                elif self.hides:
                    self.groups.hide(query, origin, is_first=True)
                rows[at] = RECALLED

    def _add_entries(self, columns: QueryColumns, since_index: int) -> None:
        patterns = columns.patterns
        counts = {number: self.count(patterns[number].as_part()) for number in distinct(columns.pattern)}
        sizes = {patterns[number]: sum(map(sum, tables.values())) for number, tables in counts.items()}
        shown = columns.by_pattern(sizes.__getitem__)
        self._remember(columns.query[~columns.is_continued], shown[~columns.is_continued])
        if self.variants is None:
            self._add_series(columns, shown, counts, since_index)
            return
        is_absorbed, begun = absorb_records(self.variants, columns, shown, lambda some: _sum(counts, some.tolist()))
        for statement, user in begun:  # its earlier records join its earlier groups, which then leave the list
            is_earlier = columns.has_text(statement.texts - {statement.example_text}) & columns.has_client(user)
            is_earlier &= ~is_absorbed
            self._add_series(columns[is_earlier], shown[is_earlier], counts, since_index)
            self.variants.take_groups(statement, user)
            is_absorbed |= is_earlier
        self._add_series(columns[~is_absorbed], shown[~is_absorbed], counts, since_index)

    def _add_series(self, columns: QueryColumns, shown: Column, counts: Mapping[int, Counts], since_index: int) -> None:
        groups = self.groups
        columns, shown = self._without_hidden_origins(columns, shown)
        if not len(columns):
            return
        folded = groups.folded_shapes() if isinstance(groups, FoldingGrouper) else []
        columns = self._merge_addresses(columns, columns.has_shape(folded) & (shown > 0)) if folded else columns
        order = columns.origin_order()
        columns, shown = columns[order], shown[order]
        written = columns.by_pattern(lambda pattern: pattern.rows())
        starts, is_group = self._divide(columns, shown, written, columns.has_shape(folded))
        ends = np.append(starts[1:], len(columns))
        kept = self._to_keep(columns, shown, starts, ends, is_group)
        groups.omit(len(starts) - len(kept))
        is_first = differs(columns.origin)[starts]
        follows_omitted = (np.diff(kept, prepend=-1) > 1) & ~is_first[kept]
        precedes_omitted = (np.diff(kept, append=len(starts)) > 1) & ~np.append(is_first, True)[kept + 1]
        in_log_order = order[starts[kept]].argsort()
        starts, ends = starts[kept][in_log_order], ends[kept][in_log_order]

        firsts = iter(columns[starts[shown[starts] > 0]].records())
        facts = (
            starts,
            ends,
            shown[starts],
            written[starts],
            columns.is_continued[starts],
            follows_omitted[in_log_order],
            precedes_omitted[in_log_order],
        )
        for last, start, end, rows, all_rows, is_continued, is_new_group, is_closed in zip(
            columns[ends - 1].records(), *(column.tolist() for column in facts), strict=True
        ):
            origin = last.origin
            if is_continued:
                self.recall(last.query, origin)
            if is_new_group:
                groups.close(origin)
            if rows:
                first = next(firsts)
                form = QueryForm.ALONE if self.is_each else QueryForm.MANY_ROWS if all_rows > 1 else QueryForm.ONE_ROW
                group = groups.add(first.query, origin, form, first.log_index, first.time_ms, counts[first.pattern], ())
                group.is_truncated |= first.query.entry < since_index
                if end - start > 1:
                    group.queries += end - start - 1
                    group.newest = max(group.newest, last.query)
                    group.count(
                        last.log_index, last.time_ms, _sum(counts, columns.pattern[start + 1 : end].tolist()), ()
                    )
                    if (at := start + int(shown[start:end].argmax())) > start:
                        [largest] = columns[at : at + 1].records()
                        groups.note_size(largest.query, origin, largest.log_index, int(shown[at]))
            if is_closed:  # its ID must not grow past the omitted queries
                groups.close(origin)
            if rows < all_rows and self.hides:
                groups.hide(
                    last.query, origin, is_first=is_continued and not rows and last.query.entry == last.log_index
                )

    def _remember(self, queries: Column, rows: Column) -> None:
        while self._begun and self._begun_count - len(self._begun[0][0]) >= MAX_RECALLED:
            self._begun_count -= len(self._begun.popleft()[0])
        if len(queries):
            self._begun.append((queries, rows))
            self._begun_count += len(queries)

    def _without_hidden_origins(self, columns: QueryColumns, shown: Column) -> tuple[QueryColumns, Column]:
        """Of an origin whose queries are all new and hidden, the groups need only the newest."""
        names, matters = columns.names, (shown > 0) | columns.is_continued
        if matters.all():
            return columns, shown
        is_kept = np.isin(columns.origin, columns[matters].origin)
        if self.hides:
            hidden = columns[~is_kept]
            if len(hidden) and len(names.clients) * len(names.texts) > MAX_ACTIVE:
                self.groups.hide_unnamed(next(query_ids(hidden.query.max(keepdims=True))))
                texts = map(names.texts.__getitem__, distinct(columns.text[matters]))
                hidden = hidden[hidden.has_text({*self.groups.texts(), *texts})]
            self.groups.hide_newest(hidden.newest_queries())
        return columns[is_kept], shown[is_kept]

    def _merge_addresses(self, columns: QueryColumns, is_folded: Column) -> QueryColumns:
        """Counts the addresses of the marked records, and gives all records of such a shape one of those addresses."""
        assert isinstance(self.groups, FoldingGrouper)
        names, shape = columns.names, columns.shape
        if not is_folded.any():
            return columns
        pairs = renumbered(shape[is_folded] * len(names.clients) + columns.client[is_folded])[0]
        shapes, clients = np.divmod(pairs, len(names.clients))
        starts = np.flatnonzero(differs(shapes))
        addresses = [address for _, address in names.clients]
        for number, some in zip(shapes[starts].tolist(), np.split(clients, starts[1:]), strict=True):
            self.groups.count_addresses(names.origin_of(number).shape, map(addresses.__getitem__, some.tolist()))
        distinct_shapes, numbers = renumbered(shape)
        chosen = np.full(len(distinct_shapes), -1)
        chosen[distinct_shapes.searchsorted(shapes[starts])] = clients[starts]
        chosen = chosen.take(numbers)
        return replace(columns, client=np.where(chosen < 0, columns.client, chosen).astype(columns.client.dtype))

    def _divide(
        self, columns: QueryColumns, shown: Column, written: Column, is_folded: Column
    ) -> tuple[Column, Column]:
        """Returns where each series starts in records that are sorted by origin, and whether it begins a group."""
        origin = columns.origin
        is_first, is_shown, is_irregular = differs(origin), shown > 0, columns.is_continued | (shown < written)
        begins = is_first | differs(is_shown) | differs(shown < written)
        begins |= columns.is_continued | differs(columns.is_continued)
        if self.is_each:
            begins |= is_shown
        else:
            has_paused = np.diff(columns.time_ms, prepend=0) > MAX_GAP_MS
            begins |= (has_paused | differs(written > 1)) & is_shown & ~is_folded
            # An ID that is a range covers all of its last entry, so a series that begins within one ends with it.
            begins_entry = is_first | differs(columns.log_index)
            if (is_within := begins & ~begins_entry).any():
                entries = begins_entry.cumsum()
                begins |= begins_entry & np.isin(entries - 1, entries[is_within])
                is_irregular |= is_within
        starts = np.flatnonzero(begins)
        is_regular = ~np.isin(origin[starts], origin[is_irregular])
        if self.is_each or not self.groups.may_omit(len(starts)):
            return starts, is_regular & self.is_each
        may_join = np.isin(origin[starts], columns.names.of_origins(self.groups.open_origins()))
        return starts, is_regular & ~(is_first[starts] & may_join)

    def _to_keep(self, columns: QueryColumns, rows: Column, starts: Column, ends: Column, is_group: Column) -> Column:
        """Selects the series that `WriteGrouper.trim` might keep: all but new groups that are old and rank low."""
        groups, whole = self.groups, np.flatnonzero(is_group)
        if not groups.may_omit(len(whole)):
            return np.arange(len(starts))
        rank = columns.time_ms[starts[whole]]
        if groups.is_by_size:
            sizes = np.add.reduceat(rows, starts)[whole]
            smallest = _nth_largest(sizes, groups.limit)
            rank = np.select([sizes > smallest, sizes < smallest], [rank.max() + 1, rank.min() - 1], rank)
        last_index = columns.log_index[ends - 1]
        is_kept = ~is_group | (last_index >= _nth_largest(last_index[rows[starts] > 0], MAX_ACTIVE // 2))
        is_kept[whole] |= rank >= _nth_largest(rank, groups.limit)
        return np.flatnonzero(is_kept)


def _nth_largest(values: Column, number: int) -> int:
    return int(np.partition(values, -number)[-number])


def _sum(counts: Mapping[int, Counts], patterns: list[int]) -> Counts:
    """Adds up the rows of some records, by table."""
    totals: dict[int, list[int]] = {}
    is_uniform = patterns.count(patterns[0]) == len(patterns)
    for pattern, times in ({patterns[0]: len(patterns)} if is_uniform else Counter(patterns)).items():
        for table_id, rows in counts[pattern].items():
            total = totals.setdefault(table_id, [0, 0, 0])
            for kind, count in enumerate(rows):
                total[kind] += count * times
    return totals
