"""Index advice: plans a scan as if the fields that it filters or sorts by had indexes, alone or together."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from math import ceil, inf
from operator import itemgetter
from typing import Any, Final

from rewinddb.model.catalog import Index, Table
from rewinddb.model.index_function import OTHER_KEY
from rewinddb.model.values.key_splits import split_points
from rewinddb.reql.context.disk import ScanChunk
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.index_suggestion import IndexSuggestion
from rewinddb.reql.context.prefetch import prefetch_scan
from rewinddb.reql.planner.conditions import FieldPath, Subject, field_path, field_subject, subject_term
from rewinddb.reql.planner.estimates import (
    MAX_CANDIDATES,
    Estimates,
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
from rewinddb.reql.planner.row_tests import KeyTest, decoded_for, passing_or_failing, subject_keys
from rewinddb.reql.planner.rules import filter_plans
from rewinddb.reql.planner.sort_rules import order_plans
from rewinddb.reql.planner.table_indexes import TableIndexes, fields_subject, index_on_fields
from rewinddb.reql.runtime.partial_decoding import decode_all
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.syntax.query_text import looks_like_field

MAX_FIELDS: Final = 8  # that are considered for one scan
MAX_WASTE: Final = 4  # a page that reads more rows for each that it needs deserves a compound index
SAMPLE_POINTS: Final = 61  # a prime, so that they do not coincide with a period in the data
ROWS_PER_POINT: Final = 2
MIN_FIELD_SHARE: Final = 0.25  # of the objects in the sample, which must have a nested name
MAX_SAMPLE_BYTES: Final = 1 << 20

Paths = tuple[FieldPath, ...]
"""The fields of an index."""


def hypothetical_indexes(paths: Paths, primary_key: str | None = None) -> TableIndexes:
    """The indexes of a table that has only one, on these fields."""
    index = Index(0, "", {"function": subject_term(fields_subject(paths))})
    return TableIndexes(Table(0, "", "", "", primary_key or f"not {paths[0][0]}", {}, {"": index}))


def hypothetical_plans(restricted: KeySets) -> list[tuple[FieldPath, Plan]]:
    """Returns the plan that an index on each field would allow: top-level fields first, and among them equalities."""
    paths = [path for subject in restricted if (path := field_path(subject))][:MAX_FIELDS]
    found = [(path, plan) for path in paths for plan in filter_plans(hypothetical_indexes((path,)), restricted)]
    return sorted(found, key=lambda one: (len(one[0]) > 1, bool(restricted[field_subject(*one[0])].ranges)))


def suggest_for_scan(
    env: Env, source: ScannedTable, filters: Sequence[RowFilter], order: Order | None, wanted: int
) -> IndexSuggestion | None:
    """Returns the new index whose plan would read the fewest rows, if the planner would prefer it to what it has.

    The arguments are those of a `ScanRequest`.
    """
    advisor = _Advisor(env, source, filters, decode_all if order is not None else partial(decoded_for, filters))
    paths = advisor.for_page(order) if order is not None else advisor.for_filters(wanted)
    if not paths or not all(map(advisor.names_fields, paths)):
        return None
    return IndexSuggestion.of(source.db_name, source.table.name, paths)


class _Advisor:
    def __init__(
        self, env: Env, source: ScannedTable, filters: Sequence[RowFilter], decode: Callable[[list[bytes]], Rows]
    ) -> None:
        self._env, self._source, self._filters, self._decode = env, source, filters, decode
        self._restricted: KeySets = {}
        for one in filters:
            restrict(self._restricted, one.key_sets())
        primary = source.indexes().primary
        fields = [(path, keys) for at, keys in self._restricted.items() if at != primary and (path := field_path(at))]
        self._equal = [path for path, keys in fields[:MAX_FIELDS] if keys.single_key]
        self._ranged = [path for path, keys in fields[:MAX_FIELDS] if keys.ranges and not keys.is_unbounded]
        self._rows: Rows | None = None

    @property
    def _sample(self) -> Rows:
        if self._rows is None:
            self._rows = self._decode(_sample(self._env, self._source))
        return self._rows

    @property
    def _weight(self) -> float:
        """The rows for which one of the sample stands."""
        return row_count(self._env, self._source) / max(1, len(self._sample))

    def for_filters(self, wanted: int) -> Paths | None:
        """The best single field, or else the equalities together with one range."""
        candidates: list[tuple[Paths, Plan]] = [((path,), plan) for path, plan in hypothetical_plans(self._restricted)]
        if len(together := (*self._equal, *self._ranged[:1])) > 1:
            candidates += [(together, plan) for plan in filter_plans(hypothetical_indexes(together), self._restricted)]
        best, fewest = None, inf
        for paths, plan in candidates:
            if self._is_new(paths) and (best is None or len(paths) == 1):
                rows = self._filter_lookups(paths, plan)
                scanned = wanted * row_count(self._env, self._source) / max(1, rows)  # until the query stops
                if rows < fewest and (not wanted or is_one_key(plan) or scanned >= BUDGET_GROWTH * rows):
                    best, fewest = paths, rows
        return best

    def for_page(self, order: Order) -> Paths | None:
        """The equalities followed by the sort keys, or else what serves the filters or the first sort key."""
        known = self._source.indexes()
        present = filter_plans(known, self._restricted)
        if any(plan.paths[0].index is None for plan in present):
            return None
        if Estimates(self._source, present).cheapest(self._env, MAX_WASTE * order.limit) is not None:
            return None
        keys = tuple(
            takewhile(bool, (field_path(subject) or () for subject, _ in order.keys if subject != known.primary))
        )
        if order.subject == known.primary or not keys:
            return None if present else self.for_filters(order.limit if order.subject == known.primary else 0)
        together = tuple(dict.fromkeys((*self._equal, *keys)))
        if len(together) > 1 and self._serves(together, order):
            return together
        if not present and (paths := self.for_filters(0)):
            return paths
        return keys[:1] if not present and self._serves(keys[:1], order) else None

    def names_fields(self, path: FieldPath) -> bool:
        """Whether its nested names are no data: many rows have `city` in `address`, but few have `ann` in `votes`."""
        values: list[Any] = self._sample if path[1:] else []
        for depth, name in enumerate(path):
            parents = [one for one in values if one.__class__ is dict]
            values = [one[name] for one in parents if name in one]
            if depth and not (looks_like_field(name) and len(values) >= max(2, MIN_FIELD_SHARE * len(parents))):
                return False
        return True

    def _is_new(self, paths: Paths) -> bool:
        return index_on_fields(self._source.table, *paths) is None

    def _within(self, subjects: Sequence[Subject]) -> Rows:
        """The rows of the sample whose subjects have keys that the filters allow."""
        return KeyTest({one: self._restricted[one] for one in subjects if one in self._restricted}).admitted(
            self._sample
        )

    def _filter_lookups(self, paths: Paths, plan: Plan) -> float:
        """Estimates the rows that a plan reads. Infinite if it would be given up."""
        rows = max(seeks(plan), len(self._within([field_subject(*path) for path in paths])) * self._weight)
        is_used = rows < max_lookups(self._env, self._source) and (is_one_key(plan) or rows < MAX_CANDIDATES)
        return rows if is_used else inf

    def _serves(self, paths: Paths, order: Order) -> bool:
        """Whether a sorted read of a new index would finish."""
        known = hypothetical_indexes(paths, self._source.table.primary_key)
        plans = order_plans(known, self._restricted, (), self._filters, order) if self._is_new(paths) else []
        return any(self._sorted_lookups(plan, order) <= max_sorted_lookups(self._env, self._source) for plan in plans)

    def _sorted_lookups(self, plan: Plan, order: Order) -> float:
        """Reads the sample in the order of the index, since the filters may depend on that."""
        path = plan.paths[0].sorting
        assert path is not None
        rows = self._within([*path.fixed, *path.parts])
        columns = [subject_keys(part, rows) for part in path.parts]
        keyed = [([column[at] for column in columns], row) for at, row in enumerate(rows)]
        ordered = [one for one in keyed if OTHER_KEY not in one[0]]
        ordered.sort(key=itemgetter(0), reverse=order.is_descending)
        passed = set(map(id, passing_or_failing(self._filters, rows)[0]))
        positions = [at for at, (_, row) in enumerate(ordered) if id(row) in passed]
        if path.is_total and len(positions) == len(keyed):
            return order.limit
        needed = ceil(order.limit / self._weight) + 1 if rows else 1  # one row could pass by chance
        count = positions[needed - 1] + 1 if needed <= len(positions) else len(ordered)
        if not path.is_total:
            count += sum(keys == ordered[count - 1][0] for keys, _ in ordered[count:])
        return max(order.limit, (count + len(keyed) - len(ordered)) * self._weight)


def _sample(env: Env, source: ScannedTable) -> list[bytes]:
    """Returns rows from all parts of a table. From a slow disk they are loaded together, while other queries run."""
    table_id = source.table.table_id
    for reverse in (False, True):
        source.prefetch(env, 0, ALL_KEYS, 1, reverse)
    first, last = (estimation_data(env).scan_rows(table_id, *ALL_KEYS, 1, reverse)[1] for reverse in (False, True))
    ranges = [(point, ALL_KEYS[1]) for point in split_points(first, last, SAMPLE_POINTS)]
    if env.world.disk.is_cold(table_id):
        prefetch_scan(env, source.table, ScanChunk(0, ranges, ROWS_PER_POINT))
    rows: dict[bytes, None] = {}
    for keys in ranges:
        rows |= dict.fromkeys(estimation_data(env).scan_rows(table_id, *keys, ROWS_PER_POINT)[0])
        if sum(map(len, rows)) > MAX_SAMPLE_BYTES:
            break
    return list(rows)
