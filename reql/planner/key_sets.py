"""Evaluates a predicate's condition to the encoded keys that each of its subjects may have.

Invariant: if a row satisfies the condition, the value of each subject is one of its keys, or lies in one of its ranges.
A range may also span values that have no key, and so are in no index: null, objects, geometry, and arrays of those.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import TIME_KEY, after_prefix, index_key_bytes, prefix_range
from rewinddb.reql.ids import Term
from rewinddb.reql.planner.conditions import AllOf, Comparison, Condition, FieldPath, Subject, field_path, field_subject

LOWEST: Final = b""
HIGHEST: Final = b"\xff"
MAX_KEYS: Final = 10_000  # of one list of values, which is encoded without yielding
MAX_RANGES: Final = 64  # of an intersection

NO_VALUE: Final = object()
"""The value of an operand that cannot be computed in advance."""

_EQ: Final = int(Term.EQ)
_ARRAY_KEY: Final = b"A"
_SCALAR_KEYS: Final = (b"B", b"N", b"S")
_GAPLESS: Final = (prefix_range(b"B"), prefix_range(b"N"), prefix_range(b"PB"), (TIME_KEY, HIGHEST))
"""The ranges in which every value has a key: booleans, numbers, binaries, and times followed by strings."""


class KeySet(NamedTuple):
    """A union of single keys and of nonempty ranges, which may overlap."""

    keys: frozenset[bytes]
    ranges: tuple[Range, ...] = ()

    @property
    def is_indexable(self) -> bool:
        """Whether all values in the set have keys, so that a secondary index has all their rows."""
        return all(any(first <= low and high <= last for first, last in _GAPLESS) for low, high in self.ranges)

    @property
    def has_arrays(self) -> bool:
        return any(key.startswith(_ARRAY_KEY) for key in self.keys)

    def has(self, key: bytes) -> bool:
        return key in self.keys or any(low <= key < high for low, high in self.ranges)

    def intersection(self, other: KeySet) -> KeySet:
        """Returns the intersection, or a superset of it if that has too many ranges."""
        if max(len(self.ranges), 1) * max(len(other.ranges), 1) > MAX_RANGES:
            return self
        overlaps = [(max(one[0], two[0]), min(one[1], two[1])) for one in self.ranges for two in other.ranges]
        keys = frozenset([*filter(other.has, self.keys), *filter(self.has, other.keys)])
        return KeySet(keys, tuple([(low, high) for low, high in overlaps if low < high]))


KeySets = dict[Subject, KeySet]

Equalities = dict[FieldPath, bytes]
"""The encoded value that each field must have."""

Evaluate = Callable[[Comparison], tuple[Subject, Any]]
"""Returns a comparison's subject and the value of its operand in one query."""


def key_sets(condition: Condition, evaluate: Evaluate) -> KeySets:
    """Returns the keys of the subjects that a condition restricts."""
    if isinstance(condition, Comparison):
        subject, value = evaluate(condition)
        keys = None if value is NO_VALUE else _compared_keys(condition, value)
        return {} if keys is None else {subject: keys}
    if isinstance(condition, AllOf):
        found: KeySets = {}
        for part in condition.parts:
            restrict(found, key_sets(part, evaluate))
        return found
    alternatives = [key_sets(part, evaluate) for part in condition.parts]
    shared = [subject for subject in alternatives[0] if all(subject in other for other in alternatives)]
    return {subject: _union([one[subject] for one in alternatives]) for subject in shared}


def flat_key_sets(fields: list[tuple[str, Any]]) -> KeySets:
    """Fast path of `key_sets` for a pattern of strings and numbers."""
    return {field_subject(name): KeySet(frozenset((index_key_bytes(value),))) for name, value in fields}


def _union(sets: list[KeySet]) -> KeySet:
    keys: frozenset[bytes] = frozenset()
    return KeySet(keys.union(*[one.keys for one in sets]), tuple([keys for one in sets for keys in one.ranges]))


def scalar_fields(restricted: KeySets) -> Equalities:
    """Returns the fields that must have one particular string, number or boolean."""
    found: Equalities = {}
    for subject, (keys, ranges) in restricted.items():
        path = field_path(subject)
        if path is not None and len(keys) == 1 and not ranges and min(keys).startswith(_SCALAR_KEYS):
            found[path] = min(keys)
    return found


def restrict(found: KeySets, more: KeySets) -> KeySets:
    """Adds the restrictions of another condition that must also hold, and returns `found`."""
    for subject, keys in more.items():
        if subject not in found:
            found[subject] = keys
        elif subject[0] != Term.CONTAINS:  # two conditions on an array may be met by different elements
            found[subject] = found[subject].intersection(keys)
    return found


def _compared_keys(comparison: Comparison, value: Any) -> KeySet | None:
    operator = comparison.operator
    try:
        if operator == _EQ:
            return KeySet(frozenset((index_key_bytes(value),)))
        if operator == Term.CONTAINS:
            is_usable = value.__class__ is list and len(value) <= MAX_KEYS
            return KeySet(frozenset(map(index_key_bytes, value))) if is_usable else None
        key = index_key_bytes(value)
    except ReqlError:  # the value has no key
        return None
    if operator in (Term.GT, Term.GE):
        return KeySet(frozenset(), ((key if operator == Term.GE else after_prefix(key), HIGHEST),))
    is_closed = operator == Term.LE or comparison.may_be_equal
    return KeySet(frozenset(), ((LOWEST, after_prefix(key) if is_closed else key),))
