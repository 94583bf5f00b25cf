"""The total order and equality of ReQL values.

Types are ordered by name (ARRAY, BOOL, NULL, NUMBER, OBJECT, PTYPE<BINARY>, PTYPE<GEOMETRY>, PTYPE<TIME>, STRING), with
minval first and maxval last. Arrays compare item by item, objects field by field in key order, strings and binaries by
bytes, times by epoch regardless of zone, and geometries as objects.

RethinkDB also compares a geometry with an object as two objects, which makes its order cyclic (object < binary <
geometry, which may be before the object). Here a geometry sorts after every object.

Invariant: `compare`, `sort_key`, `hashable_key` and the key bytes of `model.values.keys` always agree (tests/laws).
"""

from collections.abc import Sequence
from itertools import compress, count, repeat
from operator import eq
from typing import Any, Final

from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.values.datum_types import BINARY, GEOMETRY, PTYPE_KEY, TIME, Datum
from rewinddb.model.values.pseudo_binary import binary_bytes

SortKey = tuple[Any, ...]

_ARRAY, _BOOL, _NULL, _NUMBER, _OBJECT, _BINARY, _GEOMETRY, _TIME, _STRING = range(1, 10)


def sort_key(datum: Datum, pace: MaybeYield = never_yield) -> SortKey:
    """A key that Python compares as RethinkDB compares the data; hashable, equal for equal data."""
    kind = type(datum)
    if kind is str:
        return (_STRING, datum)
    if kind is int or kind is float:
        return (_NUMBER, datum)
    if kind is bool:
        return (_BOOL, datum)
    if datum is None:
        return (_NULL,)
    if kind is list:
        return (_ARRAY, tuple([sort_key(item, pace) for item in stepwise(datum, pace)]))
    if kind is dict:
        name = datum.get(PTYPE_KEY)
        if name == TIME:
            return (_TIME, datum["epoch_time"])
        if name == BINARY:
            return (_BINARY, binary_bytes(datum))
        rank = _GEOMETRY if name == GEOMETRY else _OBJECT
        return (rank, tuple([(key, sort_key(datum[key], pace)) for key in stepwise(sorted(datum), pace)]))
    return (datum.rank,)


_NUMBERS: Final = frozenset((int, float))
_STRINGS: Final = frozenset((str,))


def sort_keys(data: Sequence[Datum], pace: MaybeYield = never_yield) -> Sequence[Any]:
    """Sort keys for all of `data`. If all are numbers or all are strings, they are their own keys."""
    kinds = set(map(type, data))
    if kinds <= _NUMBERS or kinds <= _STRINGS:
        return data
    return [sort_key(datum, pace) for datum in stepwise(data, pace)]


def compare(left: Datum, right: Datum, pace: MaybeYield = never_yield) -> int:
    """-1, 0 or 1 as left is before, equal to or after right."""
    kind, other = type(left), type(right)
    comparable = kind in _PLAIN if kind is other else kind in _NUMBERS and other in _NUMBERS
    if kind is dict is other and left.get(PTYPE_KEY) == right.get(PTYPE_KEY) == TIME:
        left, right = left["epoch_time"], right["epoch_time"]
    elif not comparable:
        left, right = sort_key(left, pace), sort_key(right, pace)
    return int(left > right) - int(left < right)


_PLAIN: Final = frozenset((int, float, str))


def equal(left: Datum, right: Datum, pace: MaybeYield = never_yield) -> bool:
    """ReQL equality: 1 equals 1.0 and -0.0 equals 0, but 1 does not equal true."""
    kind, other = type(left), type(right)
    if kind in _PLAIN or other in _PLAIN:
        return bool(left == right) and (kind is other or (kind in _NUMBERS and other in _NUMBERS))
    if kind is not other:
        return False
    if left is right:  # such as a field that an update has not touched
        return True
    if kind is list:
        return len(left) == len(right) and all(map(equal, stepwise(left, pace), right, repeat(pace)))
    if kind is dict:
        name = left.get(PTYPE_KEY)
        if name is not None and name == right.get(PTYPE_KEY) == TIME:
            return bool(left["epoch_time"] == right["epoch_time"])
        return left.keys() == right.keys() and all(equal(left[key], right[key], pace) for key in stepwise(left, pace))
    return bool(left == right)


def has_native_equality(datum: Datum) -> bool:
    """Whether Python's `==` between this and any other datum is `equal`. Python equates 0 and 1 with booleans."""
    return datum is None or (type(datum) in _PLAIN and datum not in (0, 1))


def offsets(items: Sequence[Datum], datum: Datum, pace: MaybeYield, start: int = 0) -> list[int]:
    """The positions of the items that equal `datum`, counted from `start`."""
    if has_native_equality(datum):
        return list(compress(count(start), map(eq, items, repeat(datum))))
    return list(compress(count(start), map(equal, stepwise(items, pace), repeat(datum), repeat(pace))))


def hashable_key(datum: Datum, pace: MaybeYield = never_yield) -> Any:
    """A key for sets and dicts that is equal exactly for equal data. Strings and numbers are their own keys."""
    kind = type(datum)
    return datum if kind in _PLAIN else sort_key(datum, pace)


def hashable_keys(data: Sequence[Datum], pace: MaybeYield) -> Sequence[Any]:
    """`hashable_key` for all of `data`."""
    if _PLAIN.issuperset(map(type, data)):
        return data
    return [hashable_key(datum, pace) for datum in stepwise(data, pace)]
