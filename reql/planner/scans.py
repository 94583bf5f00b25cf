"""Plans a scan of a table or an index at its first read, from what the terms after it have said that they need."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from rewinddb.model.catalog import Index
from rewinddb.model.errors import NotLeader
from rewinddb.model.key_splits import Range
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.advice import suggest_for_scan
from rewinddb.reql.planner.estimates import MIN_LOOKUPS, Estimates, is_one_key, max_sorted_lookups
from rewinddb.reql.planner.key_sets import KeySets, restrict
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
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.planner.rules import bounds_plan, filter_plans, order_plans, union_plan
from rewinddb.reql.planner.sorted_reads import first_rows, passing_rows
from rewinddb.reql.planner.table_indexes import TableIndexes

MAX_ALTERNATIVES: Final = 256  # of a union, which is planned without yielding

PlannedScan = tuple[Range | None, PlannedRead | None]
"""The keys to which a scan can be narrowed, and what it reads in place of all rows between them."""


class ScanRequest:
    """The rows of a scan that matter: those that pass the `filters`, and with an `order` only the first of them.

    Attributes:
        wanted: The query probably stops after this many rows have passed; 0 if it reads all.
    """

    __slots__ = ("filters", "order", "wanted")

    def __init__(self) -> None:
        self.filters: list[RowFilter] = []
        self.order: Order | None = None
        self.wanted = 0

    def scans_first(self, env: Env) -> bool:
        """Whether to try the first chunk of the scan before planning, which costs about as much."""
        return bool(self.wanted) and not env.records_reads and not all(one.is_lookup for one in self.filters)

    def plan_table_scan(self, env: Env, source: ScannedTable) -> PlannedScan:
        known, order = source.indexes(), self.order
        restricted, unions = self._restrictions(env, source)
        if order is not None and order.subject != known.primary and known.primary not in restricted:
            ordered = ready_plans(env, order_plans(known, restricted, self.filters, order))
            rivals = partial(self._filter_plans, env, known, restricted, unions) if restricted or unions else None
            if (rows := first_rows(env, source, ordered, rivals)) is not None:
                return None, rows
        plans = self._filter_plans(env, known, restricted, unions)
        bounds = (
            _bounds(env, source, bounds_plan(None, known, restricted, plans)) if known.primary in restricted else None
        )
        if order is not None and order.subject == known.primary and order.limit <= max_sorted_lookups(env, source):
            self.wanted = order.limit
        if not plans and bounds is None:
            self.advise(env, source)
        if order is None or order.subject != known.primary or not self.wanted:
            return bounds, _filter_read(env, source, plans, bool(self.wanted))
        paths = () if self.filters else (IndexPath(None, [ALL_KEYS]),)  # with filters, it may well be a whole scan
        Plan((Rule.PRIMARY_ORDER,), paths, self.filters, order).report(env, source)
        keep = partial(passing_rows, self.filters)
        return bounds, FirstRowsRead(source, _filter_read(env, source, plans, True), keep, order)

    def plan_index_scan(self, env: Env, source: ScannedTable, index: Index) -> PlannedScan:
        if index.definition.get("multi"):
            return None, None
        restricted, unions = self._restrictions(env, source)
        plans = self._filter_plans(env, source.indexes(), restricted, unions)
        bounded = bounds_plan(index, source.indexes(), restricted, plans)
        rivals = plans if bounded is None else other_plans(plans, bounded)
        return _bounds(env, source, bounded), ReorderedRead(source, index, rivals) if rivals else None

    def advise(self, env: Env, source: ScannedTable) -> None:
        """Offers the statistics an index for a table that is about to be scanned."""
        if env.call is not None:
            env.call.advise(partial(suggest_for_scan, env, source, self.filters, self.order, self.wanted))

    def _restrictions(self, env: Env, source: ScannedTable) -> tuple[KeySets, list[Plan]]:
        """Returns the keys that the filters allow, and a plan for each `or` that several indexes cover."""
        known = source.indexes()
        restricted: KeySets = {}
        unions: list[Plan] = []
        for one in self.filters:
            if one.mentions(known):
                restricted = restrict(restricted, one.key_sets()) if restricted else one.key_sets()
                for alternatives in one.alternatives():
                    unions += self._union(env, source, alternatives)
        return restricted, unions

    def _filter_plans(self, env: Env, known: TableIndexes, restricted: KeySets, unions: list[Plan]) -> list[Plan]:
        return ready_plans(env, filter_plans(known, restricted, self.filters)) + unions if restricted else unions

    def _union(self, env: Env, source: ScannedTable, alternatives: Sequence[KeySets]) -> list[Plan]:
        if len(alternatives) > MAX_ALTERNATIVES:
            return []
        choices = [ready_plans(env, filter_plans(source.indexes(), keys)) for keys in alternatives]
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
        return index is None or env.data.index_ready(index.index_id)
    except NotLeader:  # it may be ready elsewhere, but a scan here gives the same rows
        return False
