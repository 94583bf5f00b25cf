"""Plans a scan of a table or an index at its first read, from what the terms after it have said that they need.

For `filter({"org": 1}).order_by("t").limit(20)`, a table scan tries these in turn:

1. Read an index on [org, t] or `t` in order, until 20 rows have passed (`sorted_reads`). This gives up if `org` has
   so few rows that sorting them is cheaper.
2. Read the candidates of an index on `org`, and leave their order to the sort (`reads`).
3. Read all rows.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.errors import NotLeader
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.advice import MAX_WASTE, suggest_for_scan
from rewinddb.reql.planner.estimates import MIN_LOOKUPS, Estimates, is_one_key, max_sorted_lookups
from rewinddb.reql.planner.key_sets import KeySets
from rewinddb.reql.planner.plan import IndexPath, Order, Plan, RowFilter, ScannedTable
from rewinddb.reql.planner.reads import (
    ALL_KEYS,
    CheapestRead,
    FirstRowsRead,
    KeyList,
    OneKeyRead,
    PlannedRead,
    ReorderedRead,
    other_plans,
)
from rewinddb.reql.planner.restrictions import Restrictions
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.rules import bounds_plan, filter_plans, union_plan
from rewinddb.reql.planner.sort_rules import order_plans
from rewinddb.reql.planner.sorted_reads import first_rows

MAX_ALTERNATIVES: Final = 256  # of a union, which is planned without yielding

PlannedScan = tuple[Range | None, PlannedRead | None]
"""The keys to which a scan can be narrowed, and what it reads in place of all rows between them."""


class ScanRequest:
    """The rows of a scan that matter: those that pass the `filters`, and with an `order` only the first of them.

    Attributes:
        wanted: The query probably stops after this many rows have passed; 0 if it reads all.
    """

    __slots__ = ("_ordered", "_required", "_unions", "filters", "order", "wanted")

    def __init__(self) -> None:
        self.filters: list[RowFilter] = []
        self.order: Order | None = None
        self.wanted = 0
        self._required: Restrictions | None = None
        self._ordered: list[Plan] | None = None
        self._unions: list[Plan] | None = None

    def required(self, source: ScannedTable) -> Restrictions:
        """All filters must have been added."""
        if self._required is None:
            self._required = Restrictions(source.indexes(), self.filters)
        return self._required

    def may_skip_rows(self, source: ScannedTable) -> bool:
        """Whether it has a plan once all indexes are ready, whatever the rows of the table are."""
        required, order = self.required(source), self.order
        if order is not None and (order.subject == required.known.primary or self._order_plans(required)):
            return True
        return required.names_index

    def scans_first(self, env: Env) -> bool:
        """Whether to try the first chunk of the scan before planning, which costs about as much."""
        return bool(self.wanted) and not env.records_reads and not all(one.is_lookup for one in self.filters)

    def plan_table_scan(self, env: Env, source: ScannedTable) -> PlannedScan:
        """Chooses among the reads that the module lists."""
        required, order = self.required(source), self.order
        if order is not None and (rows := self._read_in_index_order(env, source, order)) is not None:
            return None, rows
        known, plans = required.known, self._filter_plans(env, source)
        bounds = None
        if known.primary in required.keys:
            bounds = _bounds(env, source, bounds_plan(None, known, required.keys, plans))
        primary_order = order if order is not None and order.subject == known.primary else None
        if primary_order is not None and primary_order.limit <= max_sorted_lookups(env, source):
            self.wanted = primary_order.limit
        if bounds is None and (not plans or order is not None):  # no index serves the filters, or none the order
            self.advise(env, source)
        if primary_order is not None and self.wanted:
            return bounds, self._read_in_primary_order(env, source, plans, primary_order)
        return bounds, _filter_read(env, source, plans, bool(self.wanted))

    def plan_index_scan(self, env: Env, source: ScannedTable, index: Index) -> PlannedScan:
        if index.definition.get("multi"):
            return None, None
        plans = self._filter_plans(env, source)
        bounded = bounds_plan(index, source.indexes(), self.required(source).keys, plans)
        rivals = plans if bounded is None else other_plans(plans, bounded)
        return _bounds(env, source, bounded), ReorderedRead(source, index, rivals) if rivals else None

    def advise(self, env: Env, source: ScannedTable) -> None:
        """Offers the statistics an index for a table that is about to be scanned, or read beyond a page."""
        if env.call is not None:
            env.call.advise(partial(suggest_for_scan, env, source, self.filters, self.order, self.wanted))

    def _read_in_index_order(self, env: Env, source: ScannedTable, order: Order) -> PlannedRead | None:
        """Finds the first rows through an index. Returns None if none has that order, or if sorting is cheaper."""
        required = self.required(source)
        if not (ordered := ready_plans(env, self._order_plans(required))):
            return None
        rivals = partial(self._filter_plans, env, source) if required.keys or required.alternatives else None
        rows_read = env.rows_read
        rows = first_rows(env, source, ordered, required, rivals)
        # An index on `t` alone finds the page of one `org`, but may pass over many rows of others.
        if rows is not None and env.rows_read - rows_read > MAX_WASTE * order.limit:
            self.advise(env, source)
        return rows

    def _read_in_primary_order(self, env: Env, source: ScannedTable, plans: list[Plan], order: Order) -> PlannedRead:
        """The scan has that order already, so it only has to stop once enough rows have passed."""
        required = self.required(source)
        paths = () if self.filters else (IndexPath(None, [ALL_KEYS]),)  # with filters, it may well be a whole scan
        Plan((Rule.PRIMARY_ORDER,), paths, self.filters, order).report(env, source)
        inner = _filter_read(env, source, plans, stops_early=True)
        return FirstRowsRead(source, inner, lambda rows: required.keep_texts(required.filters, rows)[0], order)

    def _order_plans(self, required: Restrictions) -> list[Plan]:
        if self._ordered is None:
            known, order = required.known, self.order
            assert order is not None
            is_by_primary = order.subject == known.primary or known.primary in required.keys
            self._ordered = (
                [] if is_by_primary else order_plans(known, required.keys, required.alternatives, self.filters, order)
            )
        return self._ordered

    def _filter_plans(self, env: Env, source: ScannedTable) -> list[Plan]:
        """Returns the plans for the keys that the filters allow, and one for each `or` that several indexes cover."""
        required = self.required(source)
        plans = ready_plans(env, filter_plans(required.known, required.keys, self.filters)) if required.keys else []
        if not required.alternatives:
            return plans
        if self._unions is None:
            self._unions = [plan for cases in required.alternatives for plan in self._union(env, source, cases)]
        return plans + self._unions

    def _union(self, env: Env, source: ScannedTable, alternatives: Sequence[KeySets]) -> list[Plan]:
        if len(alternatives) > MAX_ALTERNATIVES:
            return []
        choices = [ready_plans(env, filter_plans(source.indexes(), keys)) for keys in alternatives]
        # `a == 1 or b == 2` needs both indexes. With one, the rows that match only the other field would be lost.
        return [union_plan([_best(env, source, plans) for plans in choices], self.filters)] if all(choices) else []


def _best(env: Env, source: ScannedTable, plans: list[Plan]) -> Plan:
    if len(plans) == 1:
        return plans[0]
    estimates = Estimates(source, plans)
    return estimates.cheapest(env, MIN_LOOKUPS) or estimates.sparsest or plans[0]


def _bounds(env: Env, source: ScannedTable, plan: Plan | None) -> Range | None:
    if plan is None:
        return None
    plan.report(env, source)
    return plan.paths[0].ranges[0]


def _filter_read(env: Env, source: ScannedTable, plans: list[Plan], stops_early: bool) -> PlannedRead | None:
    if not plans:
        return None
    plan = plans[0]
    if len(plans) == 1 and is_one_key(plan):
        return OneKeyRead(source, plan)
    if len(plan.paths) == 1 and plan.paths[0].index is None:
        plan.report(env, source)
        return KeyList(source, [key for key, _ in plan.paths[0].ranges])
    return CheapestRead(env, source, plans, stops_early)


def ready_plans(env: Env, plans: list[Plan]) -> list[Plan]:
    """Returns those of the plans of one path whose index can be read."""
    return [plan for plan in plans if _is_ready(env, plan.paths[0].index)]


def _is_ready(env: Env, index: Index | None) -> bool:
    try:
        return index is None or env.rows.index_ready(index.index_id)
    except NotLeader:  # it may be ready elsewhere, but a scan here gives the same rows
        return False
