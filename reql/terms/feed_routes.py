"""Derives a feed's route (`feeds/routing`) from its index ranges and from the filters before and after `changes`.

An error before `changes` only omits a row. One after it ends the feed, so those filters count only as far as they
cannot fail (`planner/error_free`).
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from math import prod
from typing import Any, Final

from rewinddb.model.index_function import MISSING_KEY, NULL_KEY
from rewinddb.model.values import datum as d
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import bound_key, key_range, prefix_range
from rewinddb.reql.compilation.index_functions import shared_index_function
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.hub import hub_of
from rewinddb.reql.feeds.routing import KeySpace, Route, RoutedField
from rewinddb.reql.feeds.row_feeds import RangeFeed
from rewinddb.reql.planner.conditions import FieldPath, field_path
from rewinddb.reql.planner.error_free import ANY_SHAPE, RowShape
from rewinddb.reql.planner.key_sets import MAX_CASES, SCALAR_KEYS, KeySets
from rewinddb.reql.planner.predicate_keys import FunctionCondition
from rewinddb.reql.streams.operations import Operation
from rewinddb.reql.streams.stream_base import Stream
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.tables.stored_tables import IndexLookup, IndexScan, PrimaryKeyLookup, TableScan
from rewinddb.reql.terms.obj_or_seq import FILTER, SKIP_MAP, ForEachObject
from rewinddb.reql.terms.sequences import Filter
from rewinddb.reql.terms.slices import SliceStream
from rewinddb.reql.terms.union import UnionStream

MAX_RANGES: Final = 2000  # to which lists of values may multiply a route; it is registered without yielding

_ALL_ROWS: Final[Route] = ((KeySpace(), (key_range(d.MINVAL, d.MAXVAL),)),)
_ROUTED_KEYS: Final = (*SCALAR_KEYS, NULL_KEY, MISSING_KEY)
_SIDES: Final = ("new_val", "old_val")

Values = dict[RoutedField, frozenset[bytes]]
"""The encoded values of which each field must have one."""


def key_ranges(stream: TableScan | IndexScan | PrimaryKeyLookup | IndexLookup) -> list[Range]:
    """Returns the ranges that a stream reads from its index. A key that is given twice has two."""
    is_primary = isinstance(stream, (TableScan, PrimaryKeyLookup))
    if isinstance(stream, (PrimaryKeyLookup, IndexLookup)):
        return [prefix_range(bound_key(key, is_primary)) for key in stream.keys]
    part = stream.part
    return [key_range(part.low, part.high, part.low_open, part.high_open, is_primary)]


def route_of(stream: Any, operations: list[Operation]) -> Route | None:
    """Returns the route of a feed on a stored stream, or None if any change of the table may concern it."""
    route = _ALL_ROWS
    if isinstance(stream, (IndexScan, IndexLookup)):
        route = _route({KeySpace(index_function=shared_index_function(stream.index)): key_ranges(stream)})
    elif isinstance(stream, PrimaryKeyLookup) or (isinstance(stream, TableScan) and stream.part.bounded):
        route = _route({KeySpace(): key_ranges(stream)})
    for operation in operations:
        if isinstance(operation, Filter):
            for cases in [[operation.predicate.key_sets()], *operation.predicate.alternatives()]:
                route = _restricted(route, [_values(case) for case in cases])
        elif operation.kind != FILTER:
            break
    return None if route is _ALL_ROWS else route


def route_by_later_filters(env: Env, stream: Stream, outer: Sequence[Operation] = ()) -> None:
    """Narrows the routes of the feeds in a query's result. `outer` is applied after the stream's own operations."""
    operations = [*stream.operations, *outer]
    if isinstance(stream, UnionStream):
        for part in stream.streams:
            route_by_later_filters(env, part, operations)
    elif isinstance(stream, SliceStream):
        route_by_later_filters(env, stream.inner)
    elif operations and isinstance(stream, RangeFeed) and stream.reports_stored_rows:
        before: Any = stream.feed.selector or _ALL_ROWS
        if (route := _after_changes(env, before, operations)) is not before:
            hub_of(env).narrow(stream.feed, route)


def _after_changes(env: Env, route: Route, operations: list[Operation]) -> Route:
    """A route applies to each version of a row by itself, so it uses the conditions on only one side of a change."""
    required, shape = _requirements(env, operations)
    candidates = [route]
    for side in _SIDES:
        narrowed = route
        for base, cases in required:
            narrowed = _restricted(narrowed, [_values_of_side(case, base, side) for case in cases], shape)
        candidates.append(narrowed)
    for base, cases in required:
        if len(cases) > 1:
            either = [max((_values_of_side(case, base, side) for side in _SIDES), key=len) for case in cases]
            candidates.append(_restricted(route, either, shape))
    return max(candidates, key=lambda candidate: min(len(space.fields) for space, _ in candidate))


def _requirements(env: Env, operations: list[Operation]) -> tuple[list[tuple[FieldPath, list[KeySets]]], RowShape]:
    """Returns what the leading operations require of a change, and the shape of the rows on which they cannot fail.

    A requirement is the path of a field of the change, and cases of which that field must meet one.
    """
    required: list[tuple[FieldPath, list[KeySets]]] = []
    shape = ANY_SHAPE
    base: FieldPath = ()
    for operation in operations:
        tested, is_whole, found = RowShape(frozenset({()})), True, []
        names = operation.names if isinstance(operation, ForEachObject) else None
        if isinstance(operation, Filter) and operation.default is None:
            if operation.predicate.is_pattern:
                found = [[operation.predicate.key_sets()]]
            elif (analysis := FunctionCondition.error_free(operation.func)) and analysis[0].holds_for(env.params):
                tests, condition = analysis
                tested, is_whole = tests.shape, tests.is_whole and not operation.func.matches_object
                found = [[condition.key_sets(env)], *condition.alternatives(env)]
            else:
                break
        elif not names or len(names) > env.array_limit or operation.kind not in (FILTER, SKIP_MAP):
            break
        if (of_rows := _shape_of_rows(tested, base)) is None:
            break
        shape = shape.union(of_rows)
        required += [(base, cases) for cases in found]
        if not is_whole:
            break
        if names and operation.kind == SKIP_MAP:
            base = (*base, names[0])
    return required, shape


@lru_cache(maxsize=256)
def _shape_of_rows(shape: RowShape, base: FieldPath) -> RowShape | None:
    """Converts the shape of a change's field `base`. None if it concerns more of the change than its rows."""
    objects, arrays = {base + path for path in shape.objects} - {()}, {base + path for path in shape.arrays}
    if not all(path and path[0] in _SIDES for path in objects | arrays):
        return None
    return RowShape(frozenset(path[1:] for path in objects), frozenset(path[1:] for path in arrays))


def _values(restricted: KeySets) -> Values:
    found: Values = {}
    for subject, keys in restricted.items():
        is_array = subject[0] == Term.CONTAINS and len(subject) == 2
        path = field_path(subject[1] if is_array else subject)
        if path is not None and not keys.ranges and all(key.startswith(_ROUTED_KEYS) for key in keys.keys):
            found[RoutedField(path, is_array)] = keys.keys
    return found


def _values_of_side(restricted: KeySets, base: FieldPath, side: str) -> Values:
    """A field that may be missing does not count: the change may have no row on that side."""
    found: Values = {}
    for field, keys in _values(restricted).items():
        path = base + field.path
        if path[0] == side and len(path) > 1 and MISSING_KEY not in keys:
            found[RoutedField(path[1:], field.is_array)] = keys
    return found


def _restricted(route: Route, cases: list[Values], shape: RowShape = ANY_SHAPE) -> Route:
    """Returns the route of the rows that also meet one of the cases, or `route` itself if that cannot be expressed."""
    if not all(cases):
        return route
    size = sum(len(ranges) for _, ranges in route)
    if (factor := sum(prod(map(len, case.values())) for case in cases)) > 1 and size * factor > MAX_RANGES:
        fewer = [dict(sorted(case.items(), key=lambda item: len(item[1]))[: max(1, len(case) - 1)]) for case in cases]
        return route if fewer == cases else _restricted(route, fewer, shape)
    found: dict[KeySpace, list[Range]] = {}
    for case in cases:
        fields, prefixes = tuple(sorted(case)), [b""]
        for field in fields:
            prefixes = [
                prefix + (NULL_KEY if key == MISSING_KEY else key) for prefix in prefixes for key in case[field]
            ]
        for space, ranges in route:
            narrowed = found.setdefault(KeySpace(fields + space.fields, space.index_function, shape), [])
            narrowed += [(prefix + low, prefix + high) for prefix in prefixes for low, high in ranges]
    return _route(found) if 0 < len(found) <= MAX_CASES else route


def _route(ranges: dict[KeySpace, list[Range]]) -> Route:
    return tuple((_interned(space), _distinct(found)) for space, found in ranges.items())


def _distinct(ranges: Iterable[Range]) -> tuple[Range, ...]:
    return tuple(sorted({keys for keys in ranges if keys[0] < keys[1]}))


@lru_cache(maxsize=256)
def _interned(space: KeySpace) -> KeySpace:
    """Lets all feeds of a key space share one object."""
    return space
