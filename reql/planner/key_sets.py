"""Evaluates a predicate's condition to the encoded keys that each of its subjects may have.

Invariant: if a row satisfies the condition, the value of each subject is one of its keys, or lies in one of its ranges.
A range may also span values that have no key, which indexes omit: objects, geometry, and arrays with those or null.
Null and a missing value have stand-in keys, so unions and intersections also tell which subjects a row must have.

    row["a"] == 1                         the key of 1
    row["a"] < 5                          all keys below that of 5, which include null, but not a missing value
    row["a"].default(0) < 5               the same, and a missing value
    (row["a"] == 1) | (row["b"] == 2)     no restriction, since either field may have any value; see `alternatives`
"""

from collections.abc import Sequence
from itertools import takewhile
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import ReqlError
from rewinddb.model.index_function import MISSING_KEY, NULL_KEY, OTHER_KEY
from rewinddb.model.values.key_splits import Range
from rewinddb.model.values.keys import TIME_KEY, after_prefix, index_key_bytes, prefix_range
from rewinddb.reql.planner.conditions import (
    INEQUALITIES,
    AllOf,
    AnyOf,
    Comparison,
    Condition,
    Defaulted,
    FieldPath,
    Subject,
    components,
    field_path,
    field_subject,
)
from rewinddb.reql.planner.prefixes import literal_prefix
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.syntax.ids import Term

LOWEST: Final = b"@"  # above MISSING_KEY, since a missing value fails every comparison
HIGHEST: Final = b"\xff"
MAX_KEYS: Final = 10_000  # of one list of values, which is encoded without yielding
MAX_RANGES: Final = 64  # of an intersection
MAX_CASES: Final = 16  # into which the nested `or`s of one alternative are expanded

NO_VALUE: Final = object()
"""The value of an operand that cannot be computed in advance."""

_EQ: Final = int(Term.EQ)
_HAS_FIELDS: Final = int(Term.HAS_FIELDS)
_MAKE_ARRAY: Final = int(Term.MAKE_ARRAY)
_STRICT: Final[dict[int, int]] = {Term.LE: Term.LT, Term.GE: Term.GT}
_CLOSED: Final[dict[int, int]] = {Term.LT: Term.LE, Term.GT: Term.GE}
_ABSENT_KEYS: Final = frozenset((NULL_KEY, MISSING_KEY))
_ARRAY_KEY: Final = b"A"
SCALAR_KEYS: Final = (b"B", b"N", b"S")
_GAPLESS: Final = (prefix_range(b"B"), prefix_range(b"N"), prefix_range(b"PB"), (TIME_KEY, HIGHEST))
"""The ranges in which every value has a key: booleans, numbers, binaries, and times followed by strings."""


class KeySet(NamedTuple):
    """A union of single keys and of nonempty ranges, which may overlap, and the `rules` that derived it."""

    keys: frozenset[bytes]
    ranges: tuple[Range, ...] = ()
    rules: tuple[Rule, ...] = ()

    def stand_ins(self) -> Sequence[bytes]:
        """The stand-ins for those of its values that have no key, and whose rows an index therefore omits."""
        if not self.ranges and self.keys.isdisjoint(_ABSENT_KEYS):
            return ()
        if self is ANY_VALUE:
            return MISSING_KEY, NULL_KEY, OTHER_KEY
        found = [MISSING_KEY] if MISSING_KEY in self.keys else []
        if self.has(NULL_KEY):
            found.append(NULL_KEY)
        # Objects sort between numbers and strings. So `a > 5` is true for {"a": {}}, a row that the index omits,
        # whereas `5 < a < 9` stays among the numbers.
        if not all(any(first <= low and high <= last for first, last in _GAPLESS) for low, high in self.ranges):
            found.append(OTHER_KEY)
        return found

    def key_ranges(self) -> list[Range]:
        """The ranges of an index that have the other rows: those of the single keys in order, then the rest."""
        return [*map(prefix_range, sorted(self.keys - _ABSENT_KEYS)), *self.ranges]

    def all_ranges(self) -> list[Range]:
        """Like `key_ranges`, but with the stand-ins for null and a missing value."""
        return merged([*map(prefix_range, self.keys), *self.ranges])

    @property
    def is_unbounded(self) -> bool:
        """Whether it only excludes some values, as `!=` and `has_fields` do."""
        return hull(self.ranges) == (LOWEST, HIGHEST)

    @property
    def single_key(self) -> bytes:
        """The key or stand-in of the one value in the set, or empty."""
        return min(self.keys) if len(self.keys) == 1 and not self.ranges else b""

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
PRESENT: Final = KeySet(frozenset(), ANY_VALUE.ranges)
_NOT_NULL: Final = ((LOWEST, NULL_KEY), (after_prefix(NULL_KEY), HIGHEST))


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

    def is_absent(self, operand: Any) -> bool:
        """Whether it raises a non-existence error."""
        return False


def key_sets(condition: Condition, operands: Operands) -> KeySets:
    """Returns the keys of the subjects that a condition restricts."""
    if isinstance(condition, Comparison):
        if condition.operator == _HAS_FIELDS:
            return {operands.subject(condition): KeySet(frozenset(), _NOT_NULL, (Rule.HAS_FIELDS,))}
        value = operands.compared_value(condition)
        if value is NO_VALUE:
            return {}
        if condition.subject[0] == _MAKE_ARRAY and (array := _ArrayComparison.of(condition, value, operands)):
            return array.key_sets()
        keys = _compared_keys(condition.operator, value, condition.may_be_equal)
        if keys is not None and condition.default:
            keys = _with_default(condition.subject, keys, operands.value(*condition.default))
        return {} if keys is None else {operands.subject(condition): keys}
    found: KeySets = {}
    if isinstance(condition, AllOf):
        for part in condition.parts:
            restrict(found, key_sets(part, operands))
        return found
    if isinstance(condition, Defaulted):
        if not _is_required(condition, operands):
            return found
        [part] = condition.parts
        found = key_sets(part, operands)
        if condition.is_null_test:
            return found
        # In `(right["b"] == left["a"]).default(False)`, a left row without `a` makes the test false for every row.
        if not found and isinstance(part, Comparison) and operands.is_absent(part.operand):
            found = {operands.subject(part): KeySet(frozenset())}
        return {at: KeySet(one.keys, one.ranges, (*one.rules, Rule.CONDITION_DEFAULT)) for at, one in found.items()}
    if condition.equalities:
        keys = _listed_keys(list(map(operands.compared_value, condition.equalities)))
        return {} if keys is None else {operands.subject(condition.equalities[0]): keys}
    each = [key_sets(part, operands) for part in condition.parts]
    shared = [subject for subject in each[0] if all(subject in other for other in each)]
    return {subject: _union([one[subject] for one in each]) for subject in shared}


def alternatives(condition: Condition, operands: Operands) -> list[list[KeySets]]:
    """Returns, for each `or` that must hold, the keys of each of its alternatives. A keyset cursor is such an `or`."""
    if isinstance(condition, AnyOf):
        is_list = bool(condition.equalities)
        return [] if is_list else [[case for part in condition.parts for case in _cases(part, operands)]]
    if isinstance(condition, Comparison):
        if condition.operator not in INEQUALITIES or not components(condition.subject):
            return []
        array = _ArrayComparison.of(condition, operands.compared_value(condition), operands)
        return [] if array is None else [array.cases()]
    if isinstance(condition, Defaulted) and not _is_required(condition, operands):
        return []
    return [found for part in condition.parts for found in alternatives(part, operands)]


def _cases(condition: Condition, operands: Operands) -> list[KeySets]:
    """Splits a condition along its first small `or`. A row that satisfies it has the keys of one of the cases."""
    whole = key_sets(condition, operands)
    for cases in alternatives(condition, operands):
        if len(cases) <= MAX_CASES:
            return [restrict(case, whole) for case in cases]
    return [whole]


class _ArrayComparison(NamedTuple):
    """`[a, b] operator [x, y]`, as far as the values have keys. Arrays compare element by element."""

    parts: Sequence[Subject]
    operator: int
    values: list[Any]

    @classmethod
    def of(cls, comparison: Comparison, value: Any, operands: Operands) -> _ArrayComparison | None:
        operator, parts = comparison.operator, components(operands.subject(comparison))
        if value.__class__ is not list or comparison.default or (operator != _EQ and operator not in INEQUALITIES):
            return None
        values = list(takewhile(_has_key, value[: len(parts)]))
        if not values or not all(part.__class__ is tuple and part for part in parts):
            return None
        # If only a leading part of the arrays is used, the rest may break a tie. `[a, b] > [1]` holds for a = 1, so it
        # must become `a >= 1`.
        is_whole = len(values) == len(value) == len(parts)
        return cls(parts, operator if is_whole else _CLOSED.get(operator, operator), values)

    def key_sets(self) -> KeySets:
        if self.operator == _EQ or len(self.values) == 1:
            return self._case(len(self.values) - 1, self.operator)
        return self._case(0, _CLOSED.get(self.operator, self.operator))

    def cases(self) -> list[KeySets]:
        # `[a, b] >= [1, 2]` has the cases `a > 1`, and `a == 1 and b >= 2`.
        last, strict = len(self.values) - 1, _STRICT.get(self.operator, self.operator)
        return [self._case(at, self.operator if at == last else strict) for at in range(last + 1)]

    def _case(self, at: int, operator: int) -> KeySets:
        """The keys if the elements before `at` are equal. Later ones exist, since the array could be built."""
        found: KeySets = {}
        for number, part in enumerate(self.parts):
            keys = _compared_keys(_EQ if number < at else operator, self.values[number]) if number <= at else PRESENT
            assert keys is not None
            restrict(found, {part: keys})
        return found


def _has_key(value: Any) -> bool:
    try:
        return bool(_key_of(value))
    except ReqlError:
        return False


def _is_required(condition: Defaulted, operands: Operands) -> bool:
    default = operands.value(condition.default)
    return default is None or (default is False and not condition.is_null_test)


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


def merged(ranges: list[Range]) -> list[Range]:
    """The same keys as ascending ranges that do not touch."""
    found: list[Range] = []
    for low, high in sorted(ranges):
        if found and low <= found[-1][1]:
            found[-1] = found[-1][0], max(high, found[-1][1])
        else:
            found.append((low, high))
    return found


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
        if path is not None and keys.only_key.startswith(SCALAR_KEYS):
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


def _compared_keys(operator: int, value: Any, may_be_equal: bool = False) -> KeySet | None:
    try:
        if operator == _EQ:
            return KeySet(frozenset((_key_of(value),)))
        if operator == Term.CONTAINS:
            return _listed_keys(value) if value.__class__ is list else None
        if operator == Term.MATCH:
            # Without its last byte, the terminator, the key of "ab" is a prefix of the key of "abc".
            prefix = literal_prefix(value) if value.__class__ is str else ""
            return (
                KeySet(frozenset(), (prefix_range(index_key_bytes(prefix)[:-1]),), (Rule.PREFIX,)) if prefix else None
            )
        key = _key_of(value)
    except ReqlError:  # the value has no key
        return None
    if operator == Term.NE:
        return KeySet(frozenset(), ((LOWEST, key), (after_prefix(key), HIGHEST)), (Rule.NOT_EQUAL,))
    if operator in (Term.GT, Term.GE):
        return KeySet(frozenset(), ((key if operator == Term.GE else after_prefix(key), HIGHEST),))
    is_closed = operator == Term.LE or may_be_equal
    return KeySet(frozenset(), ((LOWEST, after_prefix(key) if is_closed else key),))
