"""The reads that replace the chunks of a scan: they return the rows that a plan names, in the scan's order.

Invariant: a row that passes the filters is returned exactly once. A read only ever continues after the scan's last key,
so it can leave any chunk, or all the rest, to the scan.
"""

from bisect import bisect_left
from collections.abc import Callable
from contextlib import closing
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.values.datum_types import MAXVAL, MINVAL
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import key_range
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.prefetch import prefetch_rows
from rewinddb.reql.planner.estimates import MAX_CANDIDATES, Estimates, is_one_key, max_lookups, seeks
from rewinddb.reql.planner.index_state import ENTRIES_PER_SEEK, IndexState
from rewinddb.reql.planner.plan import Order, Plan, ScannedTable
from rewinddb.reql.planner.rewrites import Rule

FIRST_PROBE: Final = 32  # the first budget in entries, if there are several plans or the query may stop early
FIRST_BUDGET: Final = 256  # otherwise
BUDGET_GROWTH: Final = 8
ENTRIES_PER_SCANNED_ROW: Final = 4  # after a failed attempt to collect candidates
CACHED_KEYS: Final = 64  # the row cache takes a larger read for a scan, and stays out of it
MAX_REORDERED: Final = 8192  # rows
MAX_HELD_BYTES: Final = 16 << 20  # of the rows that one read keeps

ALL_KEYS: Final = key_range(MINVAL, MAXVAL)  # the bounds of a scan of a whole table

Chunk = tuple[list[bytes], bytes]
"""Rows, and the scan's key up to which they are complete. The key is empty if no more follow."""


class PlannedRead:
    """A substitute for the chunks of a scan. Once `is_abandoned`, the scan reads the rest."""

    __slots__ = ("_source", "is_abandoned")

    def __init__(self, source: ScannedTable) -> None:
        self._source = source
        self.is_abandoned = False

    def chunk(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        """Reads and counts up to `limit` candidates within the keys. Returns None to leave this chunk to the scan."""
        try:
            return self._read(env, keys, limit, reverse)
        except ReqlOpFailedError:  # the index is gone, which the query never named; the scan fails if the table is
            self.is_abandoned = True
            return None

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        raise NotImplementedError


class KeyList(PlannedRead):
    """Reads the rows of sorted primary keys."""

    __slots__ = ("_keys",)

    def __init__(self, source: ScannedTable, keys: list[bytes]) -> None:
        super().__init__(source)
        self._keys = keys

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk:
        listed = self._keys
        begin, end = bisect_left(listed, keys[0]), bisect_left(listed, keys[1])
        chunk = listed[max(begin, end - limit) : end][::-1] if reverse else listed[begin : min(end, begin + limit)]
        return self._rows_of(env, chunk), chunk[-1] if end - begin > limit else b""

    def _rows_of(self, env: Env, keys: list[bytes]) -> list[bytes]:
        table = self._source.table
        if env.world.disk.is_cold(table.table_id):
            prefetch_rows(env, table, keys)
        rows: list[bytes] = []
        for at in range(0, len(keys), CACHED_KEYS):
            rows += filter(None, env.rows.get_many(table.table_id, keys[at : at + CACHED_KEYS]))
        self._source.count_chunk(env, rows)
        return rows


class RowList(KeyList):
    """Returns rows that were read already, by their keys in the scan.

    `sorted_rows` is the result of the filters and the sort that follow the scan, if that is known.
    """

    __slots__ = ("_rows", "sorted_rows")

    def __init__(self, source: ScannedTable, rows: dict[bytes, bytes], sorted_rows: list[bytes] | None = None) -> None:
        super().__init__(source, sorted(rows))
        self._rows = rows
        self.sorted_rows = sorted_rows

    def _rows_of(self, env: Env, keys: list[bytes]) -> list[bytes]:
        return [self._rows[key] for key in keys]


class OneKeyRead(PlannedRead):
    """Reads the rows under one index key, chunk by chunk."""

    __slots__ = ("_lookups", "_plan")

    def __init__(self, source: ScannedTable, plan: Plan) -> None:
        super().__init__(source)
        self._plan = plan
        self._lookups = 0

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        source, [path] = self._source, self._plan.paths
        if self._lookups and self._lookups >= max_lookups(env, source):
            self.is_abandoned = True
            return None
        index, [(key, end)] = path.index, path.ranges
        assert index is not None
        # An entry is the index key followed by the primary key. Under one index key, entries are thus in the order of
        # the table scan, and the scan's position converts to an entry and back.
        low = key if keys[0] == ALL_KEYS[0] else key + keys[0]
        high = end if keys[1] == ALL_KEYS[1] else key + keys[1]
        source.prefetch(env, index.index_id, (low, high), limit, reverse, with_rows=True)
        rows, count, last = env.rows.scan_index_rows(index.index_id, source.table.table_id, low, high, limit, reverse)
        self._lookups += count
        source.count_chunk(env, rows)
        self._plan.report(env, source)
        return rows, last[len(key) :]


class CheapestRead(PlannedRead):
    """Reads the candidates of the plan that has the fewest.

    Their number is unknown, and the query may need only its first rows. So attempts with growing budgets alternate
    with stretches of the scan, or of the sparsest single key, until one succeeds or all plans prove too unselective.
    """

    __slots__ = ("_budget", "_current", "_estimates", "_is_final", "_rows_to_scan", "_stops_early")

    def __init__(self, env: Env, source: ScannedTable, plans: list[Plan], stops_early: bool) -> None:
        super().__init__(source)
        self._estimates = Estimates(source, plans)
        self._stops_early = stops_early
        self._budget = FIRST_PROBE
        self._current: PlannedRead | None = None
        self._is_final = False
        self._rows_to_scan = 0
        if not stops_early and len(plans) == 1:
            self._budget = max(FIRST_BUDGET, ENTRIES_PER_SEEK * seeks(plans[0]))
        elif stops_early and not env.records_reads and (plan := next(filter(is_one_key, plans), None)):
            self._current, self._rows_to_scan = OneKeyRead(source, plan), 1

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        while not self._is_final and self._rows_to_scan <= 0:
            self._attempt(env)
        self._rows_to_scan -= limit
        chunk = None if self._current is None else self._current.chunk(env, keys, limit, reverse)
        self.is_abandoned = chunk is None and self._is_final
        return chunk

    def _attempt(self, env: Env) -> None:
        source, estimates = self._source, self._estimates
        most = min(max_lookups(env, source), MAX_CANDIDATES)
        budget = min(self._budget, most)
        needs_probe = len(estimates.plans) > 1 or (self._stops_early and env.records_reads)
        plan = estimates.cheapest(env, budget) if needs_probe else estimates.plans[0]
        if plan is not None and (chosen := self._choose(env, plan, budget)) is not None:
            self._current, self._is_final = chosen, True
            return
        self._current = None if estimates.sparsest is None else OneKeyRead(source, estimates.sparsest)
        # A single key needs no list of candidates. If there is no other kind of plan, a larger budget would only refine
        # the choice among them.
        is_compared = budget >= FIRST_BUDGET and all(map(is_one_key, estimates.plans))
        self._is_final = budget >= most or is_compared or not estimates.plans
        self._budget = budget * BUDGET_GROWTH
        # If half of the rows match, `filter(...).limit(1)` ends within a few rows of the scan, long before all
        # candidates are collected. Scanning in proportion to the budget limits the waste whichever way is cheaper.
        if self._stops_early:
            self._rows_to_scan = self._budget // ENTRIES_PER_SCANNED_ROW
        elif budget >= FIRST_BUDGET and not env.records_reads:
            self._rows_to_scan = budget // ENTRIES_PER_SCANNED_ROW

    def _choose(self, env: Env, plan: Plan, budget: int) -> PlannedRead | None:
        if is_one_key(plan):
            return OneKeyRead(self._source, plan)
        if seeks(plan) > budget:
            return None
        with closing(IndexState(env, self._source)) as state:
            keys = state.all_candidates(plan, budget)
        if keys is None:
            return None
        plan.report(env, self._source)
        # The paths of a union may name a row twice, and ranges name rows in the order of their index.
        return KeyList(self._source, sorted(set(keys)))


class ReorderedRead(PlannedRead):
    """Lets an index scan run until another plan has fewer candidates than it is about to read (`Rule.REORDER`)."""

    __slots__ = ("_estimates", "_index", "_next_probe", "_rows", "_scanned")

    def __init__(self, source: ScannedTable, index: Index, plans: list[Plan]) -> None:
        super().__init__(source)
        self._index = index
        self._estimates = Estimates(source, plans)
        self._rows: RowList | None = None
        self._scanned = self._next_probe = 0

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk | None:
        self._scanned += limit
        if self._rows is None and self._scanned >= self._next_probe:
            budget = min(max(FIRST_PROBE, self._scanned // 2), MAX_REORDERED)
            self._next_probe = 4 * budget
            plan = self._estimates.cheapest(env, budget)
            self._rows = None if plan is None else self._collect(env, plan, budget)
            self.is_abandoned = self._rows is None and (plan is not None or budget == MAX_REORDERED)
        return None if self._rows is None else self._rows.chunk(env, keys, limit, reverse)

    def _collect(self, env: Env, plan: Plan, budget: int) -> RowList | None:
        source, size = self._source, 0
        by_entry: dict[bytes, bytes] = {}
        with closing(IndexState(env, source)) as state:
            keys = state.candidates(plan, budget)
            while 0 < len(keys) < budget and size <= MAX_HELD_BYTES:
                count = source.traffic.chunk_rows
                rows, keys = state.rows(keys[:count]), keys[count:]
                index_keys = source.indexes().keys_of(self._index, list(rows.values()))
                by_entry |= {at + key: row for at, (key, row) in zip(index_keys, rows.items(), strict=True)}
                size += sum(map(len, rows.values()))
            state.is_used = not keys
        if keys:
            return None
        Plan((*plan.rules, Rule.REORDER), plan.paths, plan.filters).report(env, source)
        return RowList(source, by_entry)  # omitted rows lie beyond the scan's keys


class FirstRowsRead(PlannedRead):
    """Ends a table scan once enough rows have passed (`Rule.PRIMARY_ORDER`). It is read in the order's direction."""

    __slots__ = ("_inner", "_keep", "_missing", "order")

    def __init__(
        self, source: ScannedTable, inner: PlannedRead | None, keep: Callable[[list[bytes]], list[bytes]], order: Order
    ) -> None:
        super().__init__(source)
        self._inner = inner
        self._keep = keep
        self.order = order
        self._missing = order.limit

    def _read(self, env: Env, keys: Range, limit: int, reverse: bool) -> Chunk:
        inner, source = self._inner, self._source
        chunk = None if inner is None or inner.is_abandoned else inner.chunk(env, keys, limit, reverse)
        if chunk is None:
            source.prefetch(env, 0, keys, limit, reverse)
            chunk = env.rows.scan_rows(source.table.table_id, *keys, limit, reverse)
            source.count_chunk(env, chunk[0])
        rows = self._keep(chunk[0])[: self._missing]
        self._missing -= len(rows)
        return rows, chunk[1] if self._missing else b""


def other_plans(plans: list[Plan], read: Plan) -> list[Plan]:
    """Returns the plans that may have fewer entries than one range of an index, which is being `read`."""
    index = read.paths[0].index
    return [plan for plan in plans if plan.paths[0].index != index or sum(len(one.ranges) for one in plan.paths) > 1]
