"""Finds the leading tests of a predicate that cannot fail, for filters whose errors reach a feed's subscriber.

Invariant: if a row has the required shape and the tests reject it, then so does the predicate, without an error. A
non-existence error counts as a rejection.

Routing skips a feed for rows that its filter rejects, and must not hide an error by doing so. For the row {"room": 2,
"n": "x"}:

    (row["room"] == 1) & (row["n"] + 1 > 0)     is false before the addition, so the feed can be routed by `room`
    (row["n"] + 1 > 0) & (row["room"] == 1)     fails, so the feed must receive the rows of every room
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.values import datum as d
from rewinddb.reql.planner.conditions import MAX_DEPTH, FieldPath, chained_arguments, plain_arguments
from rewinddb.reql.planner.key_sets import KeySets
from rewinddb.reql.runtime.read_paths import is_row
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import NEVER_FAILS

_SCALARS: Final = (str, int, float, bool, type(None))
_EMPTY_ARRAY: Final = [Term.MAKE_ARRAY, []]


class RowShape(NamedTuple):
    """The fields that are plain objects, and those that are arrays, unless they are null or missing."""

    objects: frozenset[FieldPath] = frozenset()
    arrays: frozenset[FieldPath] = frozenset()

    @property
    def fits_all_objects(self) -> bool:
        return not any(self.objects) and not self.arrays

    def fits(self, row: Any) -> bool:
        for path in self.objects:
            value = _value_at(row, path)
            if value is not None and (value.__class__ is not dict or d.PTYPE_KEY in value):
                return False
        return not self.arrays or all(_value_at(row, path).__class__ in (list, type(None)) for path in self.arrays)

    def union(self, other: RowShape) -> RowShape:
        return RowShape(self.objects | other.objects, self.arrays | other.arrays)


ANY_SHAPE: Final = RowShape()


class RequiredKeys(NamedTuple):
    """A filter rejects each row that has this shape but not these keys, and raises no error for it."""

    keys: KeySets
    shape: RowShape = ANY_SHAPE


def _value_at(value: Any, path: FieldPath) -> Any:
    for name in path:
        value = value.get(name) if value.__class__ is dict else None
    return value


class ErrorFreeTests:
    """The analysis of a raw function of one row.

    Attributes:
        function: A raw function with only those tests.
        is_whole: Whether they are all of the predicate.
    """

    def __init__(self, raw: Any) -> None:
        variables, body = raw[1]
        [self._variable] = plain_arguments(variables, Term.MAKE_ARRAY)
        self._objects: set[FieldPath] = set()
        self._arrays: set[FieldPath] = set()
        self._array_parameters: list[int] = []
        self.is_whole = self._is_safe(body)
        self.function = [raw[0], [variables, self._leading(body)]]
        self.shape = RowShape(frozenset(self._objects), frozenset(self._arrays))

    def holds_for(self, parameters: Sequence[Any]) -> bool:
        """Whether the literals of a query have the types that the analysis assumes."""
        return all(parameters[at].__class__ is list for at in self._array_parameters)

    def _leading(self, raw: Any) -> Any:
        """Replaces the first term that may fail by `true`, along with the terms that an `and` evaluates after it."""
        if self._is_safe(raw):
            return raw
        if parts := chained_arguments(raw, Term.AND):
            count = next((at for at, part in enumerate(parts) if not self._is_safe(part)), len(parts) - 1)
            return [int(Term.AND), [*parts[:count], self._leading(parts[count])]]
        if parts := chained_arguments(raw, Term.OR):
            return [int(Term.OR), list(map(self._leading, parts))]
        if len(parts := plain_arguments(raw, Term.DEFAULT)) == 2 and self._is_safe(parts[1]):
            return [int(Term.DEFAULT), [self._leading(parts[0]), parts[1]]]
        return True

    def _is_safe(self, raw: Any, depth: int = 0) -> bool:
        is_literal = raw.__class__ in _SCALARS or raw.__class__ is Parameter or raw == _EMPTY_ARRAY
        if is_literal or self._path(raw) is not None:
            return True
        if raw.__class__ is not list or depth > MAX_DEPTH or not (parts := plain_arguments(raw, raw[0])):
            return False
        if raw[0] == Term.HAS_FIELDS and (path := self._path(parts[0])) is not None:
            self._objects.add(path)
            return all(name.__class__ is str for name in parts[1:])
        is_total = has_trait(raw[0], NEVER_FAILS) or (raw[0] == Term.CONTAINS and self._require_array(parts[0]))
        return is_total and all(self._is_safe(part, depth + 1) for part in parts)

    def _require_array(self, raw: Any) -> bool:
        if raw.__class__ is Parameter:
            self._array_parameters.append(raw[1])
        elif parts := plain_arguments(raw, Term.DEFAULT):
            return all(map(self._require_array, parts))
        elif (path := self._path(raw)) is not None:
            self._arrays.add(path)
        else:
            return bool(raw == _EMPTY_ARRAY)
        return True

    def _path(self, raw: Any) -> FieldPath | None:
        """Returns the path of a field of the row, and requires that the fields on the way are objects."""
        if is_row(raw, self._variable):
            return ()
        parts = plain_arguments(raw, Term.BRACKET) or plain_arguments(raw, Term.GET_FIELD)
        if len(parts) != 2 or parts[1].__class__ is not str or (parent := self._path(parts[0])) is None:
            return None
        # `row["a"]["b"]` fails if `a` is a number. Such a row does not fit the shape, and so reaches every feed.
        self._objects.add(parent)
        return (*parent, parts[1])
