"""Row predicates for filter, count and offsets_of, including matching against an object pattern (func.cc).

A row that raises a non-existence error does not match, unless the filter's `default` says otherwise.
"""

from collections.abc import Callable, Sequence
from itertools import compress, repeat
from operator import contains
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlEmptyUserError, ReqlError, ReqlNonExistenceError
from rewinddb.model.index_function import Fields
from rewinddb.model.pacing import MaybeYield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import Subject, field_subject, pattern_condition, presence_condition
from rewinddb.reql.planner.key_sets import KeySets, Operands, flat_key_sets, key_sets
from rewinddb.reql.planner.predicate_keys import FunctionCondition
from rewinddb.reql.planner.table_indexes import TableIndexes
from rewinddb.reql.runtime.read_paths import fields_read
from rewinddb.reql.runtime.row_code import USE_FALLBACK
from rewinddb.reql.runtime.values import (
    DATUM_TYPES,
    BatchedFunc,
    ConstantFunc,
    Func,
    NativeFunc,
    as_datum,
    yielding_rows,
)
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, combined_determinism
from rewinddb.reql.syntax.registry import CONSTANT_NOW
from rewinddb.reql.terms.pathspec import has_paths, parse_paths, top_level_names

Default = Callable[[], bool]


MAX_PLANNED_VALUES: Final = 256


class Predicate:
    """A function used as a condition.

    Args:
        default: Decides for rows that raise a non-existence error; None drops them.
        keeps_missing: The default is constantly true.
    """

    __slots__ = ("_default", "_flat", "_pattern", "func", "keeps_missing")

    def __init__(self, func: Func, default: Default | None = None, keeps_missing: bool = False) -> None:
        self.func = func
        self.keeps_missing = keeps_missing
        self._default = default
        self._pattern: Any = None
        if func.matches_object and isinstance(func, NativeFunc):
            self._pattern = func.datum(None)  # a constant
        elif (
            func.matches_object and (constant := _constant_body(func)).__class__ is dict and d.PTYPE_KEY not in constant
        ):
            self._pattern = constant
        self._flat = _flat_fields(self._pattern) if default is None else None

    def keep(self, rows: list[Any]) -> list[Any]:
        """Returns the matching rows."""
        func = self.func
        if self._flat is not None:
            return self._keep_flat(rows, self._flat)
        if func.matches_object or len(func.slots) != 1:
            if isinstance(func, BatchedFunc):
                return list(compress(rows, map(self._is_true, func.outcomes(rows))))
            return [row for row in yielding_rows(func.env, rows) if self.holds(row)]
        code = func.row_code(len(rows))
        if code is not None:
            on_missing = self.keeps_missing if self._default is None or self.keeps_missing else USE_FALLBACK
            return func.run_code(code, code.keep, rows, self.holds, on_missing)
        slot, run, env = func.slots[0], func.run, func.env
        values = env.slots
        out: list[Any] = []
        for row in yielding_rows(env, rows):
            values[slot] = row
            try:
                value = run(env)
                if value is True:
                    out.append(row)
                elif value is not False:
                    if value.__class__ not in DATUM_TYPES:
                        value = func.as_datum(value)
                    if value is not None and value is not False:
                        out.append(row)
            except ReqlNonExistenceError as error:
                if self._default is not None and self._decide(error):
                    out.append(row)
        return out

    def _is_true(self, outcome: Callable[[], Any]) -> bool:
        try:
            value = outcome()
        except ReqlNonExistenceError as error:
            return self._decide(error)
        return value is not None and value is not False

    def _keep_flat(self, rows: list[Any], fields: list[tuple[str, Any]]) -> list[Any]:
        """Fast path for patterns of strings and numbers. Excludes booleans, which Python equates with 0 and 1."""
        if not are_plain_objects(rows):
            return [row for row in stepwise(rows, self.func.env.pace) if self.holds(row)]
        for key, expected in fields:
            rows = [row for row in rows if row.get(key) == expected]
            if expected.__class__ is not str:
                rows = [row for row in rows if row[key].__class__ is not bool]
        return rows

    def reads(self) -> Fields | None:
        """Returns the row fields that it reads; None for all or unknown."""
        if self._pattern is not None:
            return None if self._pattern.get(d.PTYPE_KEY) == d.LITERAL else frozenset(self._pattern)
        read = fields_read(self.func)
        if read is not None and self.func.matches_object:
            body = self.func.raw[1][1]
            return read | body.keys() if body.__class__ is dict else None
        return read

    @property
    def is_pattern(self) -> bool:
        """Whether it matches rows against a constant object."""
        return self._pattern is not None

    @property
    def keeps_all_objects(self) -> bool:
        """Whether it is constantly true or the empty pattern."""
        if self._pattern is not None:
            return not self._pattern
        return (self.func.value if isinstance(self.func, ConstantFunc) else _constant_body(self.func)) is True

    @property
    def is_repeatable(self) -> bool:
        return not self.func.determinism & ~CONSTANT_NOW and (self._default is None or self.keeps_missing)

    @property
    def is_lookup(self) -> bool:
        condition = FunctionCondition.of(self.func)
        return condition is None or condition.is_lookup

    def mentions(self, known: TableIndexes) -> bool:
        """See `plan.RowFilter`."""
        if self._pattern is not None:
            return not known.fields.isdisjoint(self._pattern)
        condition = FunctionCondition.of(self.func)
        return condition is not None and condition.mentions(known.subjects)

    def is_implied_by(self, subjects: Sequence[Subject]) -> bool:
        return self._flat is not None and all(field_subject(name) in subjects for name, _ in self._flat)

    def key_sets(self) -> KeySets:
        """Returns the keys that the fields of every matching row have."""
        if self._default is not None:
            return {}  # a row that lacks a field may match
        if self._pattern is not None and not _can_be_planned(self._pattern):
            return {}
        if self._flat is not None:
            return flat_key_sets(self._flat)
        if self._pattern is not None:
            return key_sets(pattern_condition(self._pattern), Operands())
        condition = FunctionCondition.of(self.func)
        return {} if condition is None else condition.key_sets(self.func.env)

    def alternatives(self) -> list[list[KeySets]]:
        condition = FunctionCondition.of(self.func) if self._pattern is None and self._default is None else None
        return [] if condition is None else condition.alternatives(self.func.env)

    def holds(self, row: Any) -> bool:
        func = self.func
        try:
            if func.matches_object:
                pattern = self._pattern if self._pattern is not None else func.datum(row)
                if pattern.__class__ is dict:
                    return self._matches(pattern, row)
            else:
                pattern = func.datum(row)
            return pattern is not None and pattern is not False
        except ReqlNonExistenceError as error:
            return self._decide(error)

    def _matches(self, pattern: dict[str, Any], row: Any) -> bool:
        result = matches(pattern, row, self.func.path, self.func.env.pace)
        if result.__class__ is bool:
            return result
        if self._default is None:
            return False
        raise ReqlNonExistenceError(f"No attribute `{result}` in object.", self.func.path)

    def _decide(self, error: ReqlNonExistenceError) -> bool:
        """Applies the default after a non-existence error. A default of `r.error()` reraises the error."""
        if self._default is None:
            return False
        try:
            return self._default()
        except ReqlEmptyUserError:
            raise error from None


class Presence:
    """The `RowFilter` of `has_fields` on stored rows."""

    __slots__ = ("_key_sets", "_paths", "_spec")
    is_repeatable = True
    is_lookup = False

    def __init__(self, paths: list[Any]) -> None:
        """Raises ReqlError if the arguments are no paths."""
        self._paths = paths
        self._spec = parse_paths(paths)
        self._key_sets: KeySets | None = None

    @classmethod
    def of(cls, env: Env, arguments: Sequence[Node]) -> Presence | None:
        """Returns None unless the arguments are deterministic, valid and few."""
        if combined_determinism(arguments) or len(arguments) > env.array_limit:
            return None
        try:
            paths = [as_datum(env, node.run(env)) for node in arguments if node.term != Term.ARGS]
            return cls(paths) if len(paths) == len(arguments) and _can_be_planned(paths) else None
        except ReqlError:  # the term raises it when it runs
            return None

    def mentions(self, known: TableIndexes) -> bool:
        return not known.subjects.isdisjoint(self._required())

    def is_implied_by(self, subjects: Sequence[Subject]) -> bool:
        return False

    def key_sets(self) -> KeySets:
        return dict(self._required())

    def _required(self) -> KeySets:
        if self._key_sets is None:
            self._key_sets = key_sets(presence_condition(self._paths), Operands())
        return self._key_sets

    def alternatives(self) -> list[list[KeySets]]:
        return []

    def reads(self) -> Fields | None:
        return top_level_names(self._spec)

    def keep(self, rows: list[Any]) -> list[Any]:
        kept = self.keep_plain(rows)
        return [row for row in rows if has_paths(row, self._spec)] if kept is None else kept

    def keep_plain(self, rows: list[Any]) -> list[Any] | None:
        """Fast path for names of top-level fields, in plain objects. Returns None for anything else."""
        if not {str}.issuperset(map(type, self._paths)) or not are_plain_objects(rows):
            return None
        for name in self._paths:
            rows = [row for row in rows if row.get(name) is not None]
        return rows


def _can_be_planned(paths: Any) -> bool:
    """Whether a pattern or a list of paths is small enough for the planner, which does not yield."""
    waiting = [paths]
    for value in waiting:
        if value.__class__ is list or value.__class__ is dict:
            waiting += value.values() if value.__class__ is dict else value
            if len(waiting) > MAX_PLANNED_VALUES:
                return False
    return True


def are_plain_objects(rows: list[Any]) -> bool:
    return {dict}.issuperset(map(type, rows)) and not any(map(contains, rows, repeat(d.PTYPE_KEY)))


def _constant_body(func: Func) -> Any:
    """The value of a function of one row whose body is a literal or an empty `and`, else None."""
    body = func.compiled_body
    is_constant = body is not None and body.term in (Term.DATUM, Term.AND) and not body.arguments and func.arity == 1
    return func.run(func.env) if is_constant else None


def _flat_fields(pattern: Any) -> list[tuple[str, Any]] | None:
    """Returns a pattern's fields if they are few, and all strings or numbers, else None."""
    if pattern.__class__ is not dict or not 0 < len(pattern) <= MAX_PLANNED_VALUES:
        return None
    if not {value.__class__ for value in pattern.values()} <= _FLAT:
        return None
    return None if d.PTYPE_KEY in pattern else list(pattern.items())


_FLAT: Final = frozenset({str, int, float})


def matches(pattern: dict[str, Any], row: Any, path: Path, pace: MaybeYield) -> bool | str:
    """Returns whether the row matches the pattern, or the name of the first attribute that it lacks.

    `path` is that of the function that produced the pattern. Its parent is blamed for rows that are not objects.
    """
    if pattern.get(d.PTYPE_KEY) == d.LITERAL:
        if "value" not in pattern:
            raise ReqlNonExistenceError(f"No attribute `value` in object:\n{d.print_datum(pattern)}", path[:-1])
        return order.equal(pattern["value"], row, pace)
    if pattern and not d.is_object(row):
        try:
            d.expect(row, "OBJECT")
        except ReqlError as error:
            error.path = path[:-1]
            raise
    for key in stepwise(sorted(pattern), pace) if len(pattern) > 1 else pattern:
        expected = pattern[key]
        found = row.get(key, _MISSING)
        if found is _MISSING:
            return key
        if expected.__class__ is dict and d.is_object(expected) and d.is_object(found):
            result = matches(expected, found, path, pace)
            if result is not True:
                return result
        elif not order.equal(found, expected, pace):
            return False
    return True


_MISSING: Final = object()
