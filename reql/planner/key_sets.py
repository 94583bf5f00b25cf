"""Evaluates a predicate's condition to the encoded keys that each of its subjects may have.

Invariant: if a row satisfies the condition, the value of each subject is one of its keys, or lies in one of its ranges.
A range may also span values that have no key, which indexes omit: objects, geometry, and arrays with those or null.
Null and a missing value have stand-in keys here, so that unions and intersections cover them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.model.index_function import OMITTED_MISSING, OMITTED_NULL, OMITTED_OTHER
from rewinddb.model.key_splits import Range
from rewinddb.model.keys import TIME_KEY, after_prefix, index_key_bytes, prefix_range
from rewinddb.reql.planner.conditions import (
    AllOf,
    AnyOf,
    Comparison,
    Condition,
    Defaulted,
    FieldPath,
    Subject,
    field_path,
    field_subject,
)
from rewinddb.reql.planner.prefixes import literal_prefix
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.syntax.ids import Term

NULL_KEY: Final = b"C"  # between booleans and numbers, where null sorts
MISSING_KEY: Final = OMITTED_MISSING  # in no range, since a missing value fails every comparison
ALL_OMITTED: Final = (OMITTED_MISSING, OMITTED_NULL, OMITTED_OTHER)
LOWEST: Final = b""
HIGHEST: Final = b"\xff"
MAX_KEYS: Final = 10_000  # of one list of values, which is encoded without yielding
MAX_RANGES: Final = 64  # of an intersection

NO_VALUE: Final = object()
"""The value of an operand that cannot be computed in advance."""

_EQ: Final = int(Term.EQ)
_ABSENT_KEYS: Final = frozenset((NULL_KEY, MISSING_KEY))
_ARRAY_KEY: Final = b"A"
_SCALAR_KEYS: Final = (b"B", b"N", b"S")
_GAPLESS: Final = (prefix_range(b"B"), prefix_range(b"N"), prefix_range(b"PB"), (TIME_KEY, HIGHEST))
"""The ranges in which every value has a key: booleans, numbers, binaries, and times followed by strings."""


class KeySet(NamedTuple):
    """A union of single keys and of nonempty ranges, which may overlap, and the `rules` that derived it."""

    keys: frozenset[bytes]
    ranges: tuple[Range, ...] = ()
    rules: tuple[Rule, ...] = ()

    def omitted(self) -> Sequence[bytes]:
        """The OMITTED keys under which an index may have rows with these values."""
        if not self.ranges and self.keys.isdisjoint(_ABSENT_KEYS):
            return ()
        if self is ANY_VALUE:
            return ALL_OMITTED
        found = [OMITTED_MISSING] if MISSING_KEY in self.keys else []
        if self.has(NULL_KEY):
            found.append(OMITTED_NULL)
        if not all(any(first <= low and high <= last for first, last in _GAPLESS) for low, high in self.ranges):
            found.append(OMITTED_OTHER)
        return found

    def key_ranges(self) -> list[Range]:
        """The ranges of an index that have the other rows: those of the single keys in order, then the rest."""
        return [*map(prefix_range, sorted(self.keys - _ABSENT_KEYS)), *self.ranges]

    @property
    def only_key(self) -> bytes:
        """The key of the one value in the set, or empty."""
        return min(self.keys) if len(self.keys) == 1 and not self.ranges and self.keys.isdisjoint(_ABSENT_KEYS) else b""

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
        return KeySet(keys, tuple([(low, high) for low, high in overlaps if low < high]), self.rules + other.rules)


ANY_VALUE: Final = KeySet(_ABSENT_KEYS, ((LOWEST, HIGHEST),))


KeySets = dict[Subject, KeySet]

Equalities = dict[FieldPath, bytes]
"""The encoded value that each field must have."""


class Operands:
    """Evaluates the parts of a condition for one query. Those of a pattern are values already."""

    __slots__ = ()

    def subject(self, comparison: Comparison) -> Subject:
        return comparison.subject

    def compared_value(self, comparison: Comparison) -> Any:
        return self.value(comparison.operand)

    def value(self, operand: Any) -> Any:
        """Returns a datum, or NO_VALUE."""
        return operand


def key_sets(condition: Condition, operands: Operands) -> KeySets:
    """Returns the keys of the subjects that a condition restricts."""
    if isinstance(condition, Comparison):
        value = operands.compared_value(condition)
        keys = None if value is NO_VALUE else _compared_keys(condition, value)
        if keys is not None and condition.default:
            keys = _with_default(condition.subject, keys, operands.value(*condition.default))
        return {} if keys is None else {operands.subject(condition): keys}
    found: KeySets = {}
    if isinstance(condition, AllOf):
        for part in condition.parts:
            restrict(found, key_sets(part, operands))
        return found
    if isinstance(condition, Defaulted):
        found = key_sets(*condition.parts, operands) if _is_required(condition, operands) else {}
        return {at: KeySet(one.keys, one.ranges, (*one.rules, Rule.CONDITION_DEFAULT)) for at, one in found.items()}
    if condition.equalities:
        keys = _listed_keys(list(map(operands.compared_value, condition.equalities)))
        return {} if keys is None else {operands.subject(condition.equalities[0]): keys}
    each = [key_sets(part, operands) for part in condition.parts]
    shared = [subject for subject in each[0] if all(subject in other for other in each)]
    return {subject: _union([one[subject] for one in each]) for subject in shared}


def alternatives(condition: Condition, operands: Operands) -> list[list[KeySets]]:
    """Returns, for each `or` that must hold, the keys of each of its alternatives."""
    if isinstance(condition, AnyOf):
        return [[key_sets(part, operands) for part in condition.parts]]
    if isinstance(condition, Comparison) or (
        isinstance(condition, Defaulted) and not _is_required(condition, operands)
    ):
        return []
    return [found for part in condition.parts for found in alternatives(part, operands)]


def _is_required(condition: Defaulted, operands: Operands) -> bool:
    default = operands.value(condition.default)
    return default is None or default is False


def _with_default(subject: Subject, keys: KeySet, default: Any) -> KeySet | None:
    """Returns the keys of a subject, given those that it may have after `default` has replaced it."""
    rules = (*keys.rules, Rule.FIELD_DEFAULT)
    if subject[0] == Term.CONTAINS:
        return KeySet(keys.keys, keys.ranges, rules) if default is None or default == [] else None
    try:
        may_pass = default is NO_VALUE or keys.has(_key_of(default))
    except ReqlError:  # it has no key, but a range may span it
        may_pass = bool(keys.ranges)
    return KeySet(keys.keys | _ABSENT_KEYS if may_pass else keys.keys, keys.ranges, rules)


def _key_of(value: Any) -> bytes:
    return NULL_KEY if value is None else index_key_bytes(value)


def hull(ranges: Sequence[Range]) -> Range:
    """The smallest range that contains all of them."""
    return (min(ranges)[0], max([high for _, high in ranges])) if ranges else (LOWEST, LOWEST)


def flat_key_sets(fields: list[tuple[str, Any]]) -> KeySets:
    """Fast path of `key_sets` for a pattern of strings and numbers."""
    return {field_subject(name): KeySet(frozenset((index_key_bytes(value),))) for name, value in fields}


def _union(sets: list[KeySet]) -> KeySet:
    keys: frozenset[bytes] = frozenset()
    rules = (*dict.fromkeys([rule for one in sets for rule in one.rules]), Rule.VALUE_LIST)
    return KeySet(keys.union(*[one.keys for one in sets]), tuple([keys for one in sets for keys in one.ranges]), rules)


def scalar_fields(restricted: KeySets) -> Equalities:
    """Returns the fields that must have one particular string, number or boolean."""
    found: Equalities = {}
    for subject, keys in restricted.items():
        path = field_path(subject)
        if path is not None and keys.only_key.startswith(_SCALAR_KEYS):
            found[path] = keys.only_key
    return found


def restrict(found: KeySets, more: KeySets) -> KeySets:
    """Adds the restrictions of another condition that must also hold, and returns `found`."""
    for subject, keys in more.items():
        if subject not in found:
            found[subject] = keys
        elif subject[0] != Term.CONTAINS:  # two conditions on an array may be met by different elements
            found[subject] = found[subject].intersection(keys)
    return found


def _listed_keys(values: list[Any]) -> KeySet | None:
    if len(values) > MAX_KEYS or NO_VALUE in values:
        return None
    try:
        return KeySet(frozenset(map(_key_of, values)), (), (Rule.VALUE_LIST,))
    except ReqlError:  # a value has no key
        return None


def _compared_keys(comparison: Comparison, value: Any) -> KeySet | None:
    operator = comparison.operator
    try:
        if operator == _EQ:
            return KeySet(frozenset((_key_of(value),)))
        if operator == Term.CONTAINS:
            return _listed_keys(value) if value.__class__ is list else None
        if operator == Term.MATCH:
            prefix = literal_prefix(value) if value.__class__ is str else ""
            return (
                KeySet(frozenset(), (prefix_range(index_key_bytes(prefix)[:-1]),), (Rule.PREFIX,)) if prefix else None
            )
        key = index_key_bytes(value)
    except ReqlError:  # the value has no key
        return None
    if operator in (Term.GT, Term.GE):
        return KeySet(frozenset(), ((key if operator == Term.GE else after_prefix(key), HIGHEST),))
    is_closed = operator == Term.LE or comparison.may_be_equal
    return KeySet(frozenset(), ((LOWEST, after_prefix(key) if is_closed else key),))
