"""Finds the rows that can be among the first of a sort, through an index on its leading sort keys.

It reads in the direction of the first key until enough rows have passed. Only the last tie can then be incomplete, and
is read in the direction of the next key that differs, and so on.

Invariant: sorting the rows that are found gives the same first rows as sorting all that pass the filters. The sort is
stable, so ties are in primary key order in both directions, whereas a descending index scan reverses them.

Take `order_by(r.desc("t")).limit(3)`, on an index with these entries:

    t     5  7  7  7  7  7  9
    id    a  b  c  d  e  f  g
                   ◄─────────     the first read finds g, f and e, and d shows that the tie goes on
             ───►                 two rows of the tie are needed, so the second read takes b and c

The result is g, b, c. The first read alone would have given g, f, e.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.index_function import MISSING_KEY, NULL_KEY
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import TIME_KEY, after_prefix, key_end
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import field_path
from rewinddb.reql.planner.estimates import Estimates, max_sorted_lookups
from rewinddb.reql.planner.index_state import IndexState
from rewinddb.reql.planner.key_sets import hull
from rewinddb.reql.planner.plan import Plan, ScannedTable, Segment
from rewinddb.reql.planner.reads import MAX_HELD_BYTES, RowList, other_plans
from rewinddb.reql.planner.restrictions import Restrictions

FIRST_PROBE: Final = 64  # entries of a filter's index, below which its rows are sorted instead
PROBED_PER_ROW: Final = 4  # and for each row that was read in order

Rivals = Callable[[], list[Plan]]
"""Returns the plans that find the same rows by the filters alone."""

Entries = dict[bytes, bytes]
"""The primary key of each entry, in the order of reading."""


class _TooCostly(Exception):
    """Another plan, or the scan, is cheaper."""


def first_rows(
    env: Env, source: ScannedTable, plans: list[Plan], required: Restrictions, rivals: Rivals | None
) -> RowList | None:
    """Returns the rows of the first plan that can be read, or None if the scan or a rival is cheaper."""
    for plan in plans:
        with closing(IndexState(env, source)) as state:
            try:
                rows = _SortedRead(env, source, state, plan, required, rivals).read()
            except ReqlOpFailedError:  # its index was dropped, or its omitted rows are unknown
                state.is_used = False
                continue
            except _TooCostly:
                state.is_used = False
                return None
        plan.report(env, source)
        return rows
    return None


class _SortedRead:
    def __init__(
        self,
        env: Env,
        source: ScannedTable,
        state: IndexState,
        plan: Plan,
        required: Restrictions,
        rivals: Rivals | None,
    ) -> None:
        [path] = plan.paths
        assert plan.order is not None and path.index is not None and path.sorting is not None
        self._env, self._source, self._state, self._plan = env, source, state, plan
        self._index, self._path, self._limit = path.index, path.sorting, plan.order.limit
        self._required, self._rivals, self._ranges = required, rivals, path.ranges
        self._filters = [one for one in plan.filters if not one.is_implied_by(path.sorting.fixed)]
        self._budget = max_sorted_lookups(env, source)
        self._lookups = self._bytes = 0
        is_narrowed = path.sorting.fixed or all([one in path.sorting.parts for one in required.keys] or [False])
        self._next_probe = self._limit + 2 if is_narrowed else 0  # a narrowed range probably needs only one chunk
        self._found: Entries = {}  # of the rows that have passed
        self._rows: dict[bytes, bytes] = {}  # those that were read, by primary key
        self._needs_sort = not path.sorting.is_total

    def read(self) -> RowList:
        path, limit = self._path, self._limit
        if limit > self._budget:
            raise _TooCostly
        last = self._read_run(0, hull(self._ranges), limit)
        if path.unordered is not None and self._may_have_unordered(last):
            count, self._ranges = len(self._found), [path.unordered]
            self._read_range([Segment(path.unordered)], path.unordered, self._budget + 1, limit, reverse=False)
            self._needs_sort |= len(self._found) > count
        keys = list(self._found.values()) if self._needs_sort else self._in_order()[:limit]
        if not self._filters:
            step = self._source.traffic.chunk_rows
            for at in range(0, len(keys), step):
                self._hold(self._state.rows(keys[at : at + step]))
        return RowList(self._source, self._rows, None if self._needs_sort else [self._rows[key] for key in keys])

    def _in_order(self) -> list[bytes]:
        """The primary keys of the rows that were found, sorted by their entries alone."""
        *runs, (_, is_descending) = self._path.runs
        entries = sorted(self._found, reverse=is_descending)
        for count, is_descending in reversed(runs):
            if count == len(self._path.parts):  # only the primary key follows
                ties = {entry: entry.removesuffix(key) for entry, key in self._found.items()}
            else:
                ties = {entry: self._tie(entry, count) for entry in entries}
            entries.sort(key=ties.__getitem__, reverse=is_descending)
        return [self._found[entry] for entry in entries]

    def _tie(self, entry: bytes, count: int) -> bytes:
        """The beginning of an entry, up to the end of `count` parts."""
        end = len(self._path.prefix)
        for _ in range(count):
            end = key_end(entry, end)
        return entry[:end]

    def _may_have_unordered(self, last: bytes) -> bool:
        """Whether rows with OTHER_KEY may precede the last needed row, or make the sort fail."""
        path = self._path
        # Times and strings sort above objects and arrays. So a page of the newest rows that ends at a time cannot
        # contain one of those. A nested field is excluded, because selecting it may fail.
        is_above = path.runs[0][1] and last[len(path.prefix) :] >= TIME_KEY and not any(path.stand_ins[1:])
        return not is_above or len(field_path(path.parts[0]) or ()) != 1

    def _read_run(self, run: int, keys: Range, count: int) -> bytes:
        """Reads the first `count` rows of a range by one run of sort keys and the later ones.

        Returns the entry of the last of them by this run, or nothing if there are fewer.
        """
        path = self._path
        parts, is_descending = path.runs[run]
        is_last = run + 1 == len(path.runs)
        has_ties = not is_last or not path.is_total
        size = count + has_ties  # one more shows whether the tie goes on
        found, (low, high) = self._read_range(path.segments, keys, count, size, is_descending)
        if len(found) < count:
            return b""
        if has_ties:
            tie = self._tie(found[count - 1], parts)
            rest = max(low, tie), min(high, after_prefix(tie))
            if rest[0] < rest[1] and is_last:
                self._read_range(path.segments, rest, self._budget + 1, size, reverse=False)
            elif rest[0] < rest[1]:
                self._read_run(run + 1, rest, sum([entry.startswith(tie) for entry in found[:count]]))
        return found[count - 1]

    def _read_range(
        self, segments: Sequence[Segment], keys: Range, count: int, size: int, reverse: bool
    ) -> tuple[list[bytes], Range]:
        """Reads until `count` rows pass, at first `size` entries. Returns their entries and the unread range."""
        found: list[bytes] = []
        while keys[0] < keys[1] and len(found) < count:
            if self._rivals is not None and self._lookups >= self._next_probe:
                self._compare(self._rivals, max(FIRST_PROBE, PROBED_PER_ROW * (self._lookups + size)))
                self._next_probe = PROBED_PER_ROW * self._lookups + FIRST_PROBE // 2
            size = min(size, self._source.traffic.chunk_rows, self._budget - self._lookups + 1)
            entries, keys = self._next_allowed(segments, keys, size, reverse)
            self._lookups += len(entries)
            if self._lookups > self._budget:
                raise _TooCostly
            if self._filters and entries:
                read, entries = len(entries), self._passing(entries)
                size *= 1 + (len(entries) < read)
            if count > self._budget:
                size *= 2
            self._found |= entries
            found += entries
        return found, keys

    def _next_allowed(
        self, segments: Sequence[Segment], keys: Range, size: int, reverse: bool
    ) -> tuple[Entries, Range]:
        """Like `_next_entries`, but skips what lies between the ranges of the plan."""
        for first, last in reversed(self._ranges) if reverse else self._ranges:
            low, high = max(first, keys[0]), min(last, keys[1])
            if low < high:
                entries, (low, high) = self._next_entries(segments, (low, high), size, reverse)
                return entries, (keys[0], high) if reverse else (low, keys[1])
        return {}, (keys[0], keys[0])

    def _next_entries(
        self, segments: Sequence[Segment], keys: Range, size: int, reverse: bool
    ) -> tuple[Entries, Range]:
        """Merges the segments into up to `size` next entries of a range. Also returns the rest of the range."""
        low, high = keys  # narrowed to what all segments have covered
        found: Entries = {}
        sources = 0
        for (first, last), prefix, stored in reversed(segments) if reverse else segments:
            first, last = max(first, low), min(last, high)
            if first >= last:
                continue
            if stored:
                at = len(prefix)
                first = stored + first[at:]
                last = stored + last[at:] if last.startswith(prefix) else after_prefix(stored)
            entries, primary_keys = self._state.entries(self._index, (first, last), size, reverse)
            if not entries:
                continue
            if stored:
                entries = [prefix + entry[len(stored) :] for entry in entries]
            pairs: Entries = dict(zip(entries, primary_keys, strict=True))
            skipped = b""
            if stored and not prefix:
                pairs = {entry: key for entry, key in pairs.items() if not self._excluded_prefix(entry)}
                self._lookups += (len(entries) - len(pairs) + PROBED_PER_ROW - 1) // PROBED_PER_ROW
                skipped = self._excluded_prefix(entries[-1])
            # A segment that has filled the chunk may have more entries. If it ends at 7 and another segment returns 9,
            # then 9 must wait for the next chunk, or it would overtake an unread 8.
            if len(entries) == size and reverse:
                low = max(low, skipped or entries[-1])
            elif len(entries) == size:
                high = min(high, after_prefix(skipped) if skipped else entries[-1] + b"\0")
            found |= pairs
            sources += 1
        if sources > 1:
            entries = sorted([entry for entry in found if low <= entry < high], reverse=reverse)
            if len(entries) > size:
                low, high = (entries[size - 1], high) if reverse else (low, entries[size - 1] + b"\0")
            found = {entry: found[entry] for entry in entries[:size]}
        return found, (keys[0], low) if reverse else (high, keys[1])

    def _excluded_prefix(self, entry: bytes) -> bytes:
        """The beginning of an entry up to a stand-in that the filters rule out. Empty if it has none."""
        at = len(self._path.prefix)
        for allowed in self._path.stand_ins:
            key = entry[at : (at := key_end(entry, at))]
            if key in (MISSING_KEY, NULL_KEY) and key not in allowed:
                return entry[:at]
        return b""

    def _compare(self, rivals: Rivals, entries: int) -> None:
        estimates = Estimates(self._source, other_plans(rivals(), self._plan))
        if estimates.cheapest(self._env, min(entries, self._budget)) is not None:
            raise _TooCostly

    def _passing(self, entries: Entries) -> Entries:
        """Keeps the rows that pass, or on which a filter fails: the query raises that if it needs the row."""
        rows = self._state.rows(list(entries.values()))
        kept, has_failed = self._required.keep_texts(self._filters, list(rows.values()))
        self._needs_sort |= has_failed  # whose input passes the filters again
        if len(kept) < len(entries):
            passed = set(kept)
            rows = {key: row for key, row in rows.items() if row in passed}
            entries = {entry: key for entry, key in entries.items() if key in rows}
        self._hold(rows)
        return entries

    def _hold(self, rows: dict[bytes, bytes]) -> None:
        if self._bytes > MAX_HELD_BYTES:
            raise _TooCostly
        self._bytes += sum(map(len, rows.values()))
        self._rows |= rows
