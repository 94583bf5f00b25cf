"""Finds the rows that can be among the first of a sort, through an index on the first sort key.

Invariant: sorting the rows that are found gives the same first rows as sorting all that pass the filters. The sort is
stable, so ties are in primary key order in both directions, whereas a descending index scan reverses them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, Final

from rewinddb.model.errors import ReqlError, ReqlOpFailedError
from rewinddb.model.index_function import OMITTED_OTHER
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import TIME_KEY, after_prefix, key_end, prefix_range
from rewinddb.reql.compilation.index_functions import row_decoder
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import field_path
from rewinddb.reql.planner.estimates import Estimates, max_sorted_lookups
from rewinddb.reql.planner.index_state import IndexState, omitted_range
from rewinddb.reql.planner.key_sets import NULL_KEY
from rewinddb.reql.planner.plan import Plan, RowFilter, ScannedTable
from rewinddb.reql.planner.reads import MAX_HELD_BYTES, RowList, other_plans
from rewinddb.reql.streams.stream_base import MIN_ROWS_FOR_PARTIAL_DECODING

FIRST_PROBE: Final = 64  # entries of a filter's index, below which its rows are sorted instead
PROBED_PER_ROW: Final = 4  # and for each row that was read in order

Rivals = Callable[[], list[Plan]]
"""Returns the plans that find the same rows by the filters alone."""


class _TooCostly(Exception):
    """Another plan, or the scan, is cheaper."""


def first_rows(env: Env, source: ScannedTable, plans: list[Plan], rivals: Rivals | None) -> RowList | None:
    """Returns the rows of the first plan that can be read, or None if the scan or a rival is cheaper."""
    for plan in plans:
        with closing(IndexState(env, source)) as state:
            try:
                rows = _SortedRead(env, source, state, plan).read(rivals)
            except ReqlOpFailedError:  # its index was dropped, or its omitted rows are unknown
                continue
            except _TooCostly:
                return None
        plan.report(env, source)
        return rows
    return None


class _SortedRead:
    def __init__(self, env: Env, source: ScannedTable, state: IndexState, plan: Plan) -> None:
        self._plan = plan
        [self._path] = plan.paths
        assert plan.order is not None and self._path.index is not None
        self._env, self._source, self._state = env, source, state
        self._index, self._order = self._path.index, plan.order
        self._filters = [one for one in plan.filters if not one.is_implied_by(self._path.fixed)]
        self._are_ties_ordered = not plan.order.has_more_keys and not self._path.has_suffix
        self._budget = max_sorted_lookups(env, source)
        self._lookups = self._bytes = 0
        self._found: dict[bytes, bytes] = {}
        self._entries: dict[bytes, bytes] = {}  # of all rows that were read, by primary key
        self._needs_sort = not self._are_ties_ordered

    def read(self, rivals: Rivals | None) -> RowList:
        path, order = self._path, self._order
        if order.limit > self._budget:
            raise _TooCostly
        last, (low, high) = self._read_range(path.ranges[0], order.limit, order.is_descending, rivals)
        tie = last and last[: key_end(last, len(path.prefix))]
        if tie and (order.is_descending or not self._are_ties_ordered):
            self._read_tie((max(low, tie), min(high, after_prefix(tie))), self._are_ties_ordered)
        omitted = self._omitted_before(tie[len(path.prefix) :])
        if omitted and self._state.entries(self._index, omitted_range(omitted), 1)[0]:
            self._needs_sort = True  # and the filters that the prefix implies for the other rows
            for key in omitted:
                self._read_tie(prefix_range(key), self._are_ties_ordered and not path.prefix and key != OMITTED_OTHER)
        return RowList(self._source, self._found, None if self._needs_sort else self._in_order())

    def _in_order(self) -> list[bytes]:
        """The first rows, by their entries alone."""
        keys, at = list(self._found), len(self._path.prefix)
        if self._order.is_descending:
            ties = {key: entry[: key_end(entry, at)] for key, entry in self._entries.items()}
            keys = sorted(sorted(keys), key=ties.__getitem__, reverse=True)
        return [self._found[key] for key in keys[: self._order.limit]]

    def _omitted_before(self, last_key: bytes) -> Sequence[bytes]:
        """The OMITTED keys whose rows may precede the last needed row, or make the sort fail."""
        path = self._path
        if not self._order.is_descending or path.has_suffix or last_key < NULL_KEY:
            return path.omitted
        if last_key >= TIME_KEY and len(field_path(self._order.subject) or ()) == 1:
            return ()
        return [key for key in path.omitted if key == OMITTED_OTHER]

    def _read_tie(self, keys: Range, is_ordered: bool) -> None:
        """Reads entries in ascending order: only the first, if that is their order in the result."""
        self._read_range(keys, self._order.limit if is_ordered else self._budget + 1, False, None)

    def _read_range(self, keys: Range, count: int, reverse: bool, rivals: Rivals | None) -> tuple[bytes, Range]:
        """Reads until `count` rows pass. Returns the entry of the last, if there are so many, and the unread range."""
        low, high = keys
        size = self._order.limit + reverse  # one more shows whether the tie goes on
        next_probe = size if self._path.fixed else 0  # a narrowed range probably needs only one chunk
        while low < high:
            if rivals is not None and self._lookups >= next_probe:
                self._compare(rivals, max(FIRST_PROBE, PROBED_PER_ROW * (self._lookups + size)))
                next_probe = PROBED_PER_ROW * self._lookups + FIRST_PROBE // 2
            size = min(size, self._source.traffic.chunk_rows, self._budget - self._lookups + 1)
            entries, primary_keys = self._state.entries(self._index, (low, high), size, reverse)
            if len(entries) < size:
                low = high
            elif reverse:
                high = entries[-1]
            else:
                low = entries[-1] + b"\0"
            self._entries.update(zip(primary_keys, entries, strict=True))
            kept = self._keep(primary_keys)
            if len(kept) >= count:
                return entries[primary_keys.index(kept[count - 1])], (low, high)
            count -= len(kept)
            size = 2 * size if self._filters else min(2 * size, count + reverse)
        return b"", (low, high)

    def _compare(self, rivals: Rivals, entries: int) -> None:
        if self._lookups:
            self._state.pin()
        estimates = Estimates(self._source, other_plans(rivals(), self._plan))
        if estimates.cheapest(self._env, min(entries, self._budget)) is not None:
            raise _TooCostly

    def _keep(self, keys: list[bytes]) -> list[bytes]:
        """Keeps the rows that pass, and returns their keys."""
        self._lookups += len(keys)
        if self._lookups > self._budget or self._bytes > MAX_HELD_BYTES:
            raise _TooCostly
        rows = self._state.rows(keys)
        if self._filters and rows:
            self._state.pin()
            kept, has_failed = _test_rows(self._filters, list(rows.values()))
            self._needs_sort |= has_failed  # whose input passes the filters again
            passed = set(kept)
            rows = {key: row for key, row in rows.items() if row in passed}
        self._bytes += sum(map(len, rows.values()))
        self._found |= rows
        return list(rows)


def passing_rows(filters: Sequence[RowFilter], texts: list[bytes]) -> list[bytes]:
    """Returns the rows that pass. So does one on which a filter fails: the query raises that when it tests the row."""
    return _test_rows(filters, texts)[0]


def _test_rows(filters: Sequence[RowFilter], texts: list[bytes]) -> tuple[list[bytes], bool]:
    """Returns `passing_rows`, and whether a filter has failed."""
    has_failed = False
    for one in filters:
        rows = row_decoder(one.reads() if len(texts) >= MIN_ROWS_FOR_PARTIAL_DECODING else None)(texts)
        try:
            kept = set(map(id, one.keep(rows)))
        except ReqlError:
            has_failed = True
            kept = {id(row) for row in rows if _passes_or_fails(one, row)}
        texts = [text for text, row in zip(texts, rows, strict=True) if id(row) in kept]
    return texts, has_failed


def _passes_or_fails(row_filter: RowFilter, row: Any) -> bool:
    try:
        return bool(row_filter.keep([row]))
    except ReqlError:
        return True
