"""Index advice: plans a scan as if each field that it filters or sorts by had an index."""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil
from typing import Any, Final

from rewinddb.model.catalog import Index, Table
from rewinddb.model.index_function import OMITTED_OTHER
from rewinddb.model.key_splits import split_points
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.planner.conditions import (
    FieldPath,
    field_path,
    field_subject,
)
from rewinddb.reql.planner.estimates import (
    MAX_CANDIDATES,
    is_one_key,
    max_lookups,
    max_sorted_lookups,
    row_count,
    seeks,
)
from rewinddb.reql.planner.index_state import estimation_data
from rewinddb.reql.planner.key_sets import KeySets, restrict
from rewinddb.reql.planner.plan import Order, Plan, RowFilter, ScannedTable
from rewinddb.reql.planner.reads import ALL_KEYS, BUDGET_GROWTH
from rewinddb.reql.planner.rules import filter_plans, order_plans
from rewinddb.reql.planner.sorted_reads import passing_rows
from rewinddb.reql.planner.table_indexes import TableIndexes, index_on_field
from rewinddb.reql.syntax.ids import Term

MAX_FIELDS: Final = 8  # that are considered for one scan
SAMPLE_POINTS: Final = 61  # a prime, so that they do not coincide with a period in the data
ROWS_PER_POINT: Final = 2
MAX_SAMPLE_BYTES: Final = 1 << 20


def hypothetical_indexes(path: FieldPath) -> TableIndexes:
    """The indexes of a table that has only one, on this field."""
    body: Any = [int(Term.VAR), [1]]
    for name in path:
        body = [int(Term.BRACKET), [body, name]]
    index = Index(0, "", {"function": [int(Term.FUNC), [[int(Term.MAKE_ARRAY), [1]], body]]})
    return TableIndexes(Table(0, "", "", "", f"not {path[0]}", {}, {"": index}))


def hypothetical_plans(restricted: KeySets) -> list[tuple[FieldPath, Plan]]:
    """Returns the plan that an index on each field would allow: top-level fields first, and among them equalities."""
    paths = [path for subject in restricted if (path := field_path(subject))][:MAX_FIELDS]
    found = [(path, plan) for path in paths for plan in filter_plans(hypothetical_indexes(path), restricted)]
    return sorted(found, key=lambda one: (len(one[0]) > 1, bool(restricted[field_subject(*one[0])].ranges)))


def suggest_for_scan(
    env: Env, source: ScannedTable, filters: Sequence[RowFilter], order: Order | None, wanted: int
) -> IndexSuggestion | None:
    """Returns the new index whose plan would read the fewest rows, if the planner would prefer it to the scan.

    The arguments are those of a `ScanRequest`.
    """
    restricted: KeySets = {}
    for one in filters:
        restrict(restricted, one.key_sets())
    plans = hypothetical_plans(restricted)
    if order is not None and (path := field_path(order.subject)):
        plans += [(path, plan) for plan in order_plans(hypothetical_indexes(path), restricted, filters, order)]
    best, fewest, sample = None, float("inf"), None
    for path, plan in plans:
        if plan.order is not None and best is not None:
            break  # the estimate for a filter is the more reliable
        suggestion = IndexSuggestion(source.db_name, source.table.name, ".".join(path), path)
        if index_on_field(source.table, path) is None:
            sample = _sample(env, source) if sample is None else sample
            rows = _lookups(env, source, path, plan, restricted, sample)
            if rows is None or rows >= fewest:
                continue
            scanned = wanted * row_count(env, source) / max(1, rows)  # until the query stops
            if not wanted or is_one_key(plan) or scanned >= BUDGET_GROWTH * rows:
                best, fewest = suggestion, rows
    return best


def _lookups(
    env: Env, source: ScannedTable, path: FieldPath, plan: Plan, restricted: KeySets, sample: list[bytes]
) -> float | None:
    """Estimates the rows that a plan reads. None if it would be given up."""
    [read], order = plan.paths, plan.order
    assert read.index is not None
    keys = hypothetical_indexes(path).keys_of(read.index, sample)
    weight = row_count(env, source) / max(1, len(sample))
    if order is None:
        allowed = restricted[field_subject(*path)]
        rows = max(seeks(plan), weight * sum(key in read.omitted or allowed.has(key) for key in keys))
        return rows if rows < max_lookups(env, source) and (is_one_key(plan) or rows < MAX_CANDIDATES) else None
    rows = _sorted_lookups(plan, order, dict(zip(sample, keys, strict=True)), weight) if sample else order.limit
    return rows if rows <= max_sorted_lookups(env, source) else None


def _sorted_lookups(plan: Plan, order: Order, keys: dict[bytes, bytes], weight: float) -> float:
    """Reads a sample in the order of its `keys`, since the filters may depend on them. A row stands for `weight`."""
    [read] = plan.paths
    [(low, high)] = read.ranges
    passed = set(passing_rows(plan.filters, list(keys)))
    rows = sorted((row for row in keys if low <= keys[row] < high), key=keys.__getitem__, reverse=order.is_descending)
    positions = [at for at, row in enumerate(rows) if row in passed]
    needed = ceil(order.limit / weight) + 1  # one row could pass by chance
    count = positions[needed - 1] + 1 if needed <= len(positions) else len(rows)
    if order.has_more_keys:
        count += sum(keys[row] == keys[rows[count - 1]] for row in rows[count:])
    for key in read.omitted:
        omitted = [row for row in keys if keys[row] == key]
        if key == OMITTED_OTHER or not order.is_descending:
            is_read_whole = key == OMITTED_OTHER or order.has_more_keys or len(passed.intersection(omitted)) < needed
            count += len(omitted) if is_read_whole else needed
    return count * weight


def _sample(env: Env, source: ScannedTable) -> list[bytes]:
    """Returns rows from all parts of a table, or none if they would have to come from a slow disk."""
    data, table_id = estimation_data(env), source.table.table_id
    if env.world.disk.is_cold(table_id):
        return []
    first, last = (data.scan_rows(table_id, *ALL_KEYS, 1, reverse)[1] for reverse in (False, True))
    rows: dict[bytes, None] = {}
    for point in split_points(first, last, SAMPLE_POINTS):
        rows |= dict.fromkeys(data.scan_rows(table_id, point, ALL_KEYS[1], ROWS_PER_POINT)[0])
        if sum(map(len, rows)) > MAX_SAMPLE_BYTES:
            break
    return list(rows)
