"""Field names used as functions, as in `sum('a')`, `group('a')` and `order_by('a')` (GET_FIELD_SHORTCUT).

The result is that of the `get_field` term, without the cost of a call per row.
"""

from functools import partial
from typing import Any, Final

from rewinddb.model.errors import Path, ReqlNonExistenceError
from rewinddb.model.index_function import Fields
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.planner.conditions import Subject, bind, field_subject, function_subject
from rewinddb.reql.runtime.missing_field import MissingFieldError
from rewinddb.reql.runtime.read_paths import fields_read
from rewinddb.reql.runtime.stored_values import SingleSelection, Value
from rewinddb.reql.runtime.values import DATUM_TYPES, Func, NativeFunc, as_datum, wrong_kind, yielding_rows
from rewinddb.reql.syntax.registry import fail

ABSENT: Final = object()
"""Stands for the value of a function that failed with a non-existence error."""


class FieldFunc(NativeFunc):
    """The function that gets one field of a row."""

    __slots__ = ("key",)

    def __init__(self, env: Env, key: Any, path: Path) -> None:
        super().__init__(
            env, partial(_get_field, env, key), 1, path
        )  # a bound method would keep `env` alive in a cycle
        self.key = key

    def each(self, rows: list[Any]) -> list[Any]:
        try:
            found = [row[self.key] for row in rows if row.__class__ is dict and d.PTYPE_KEY not in row]
        except KeyError:
            found = []
        return found if len(found) == len(rows) else [self.call(row) for row in rows]

    def each_or(self, rows: list[Any], on_missing: Any) -> list[Any]:
        """`each`, with `on_missing` for rows without the field."""
        key = self.key
        if key.__class__ is str:
            found = [row.get(key, on_missing) for row in rows if row.__class__ is dict and d.PTYPE_KEY not in row]
            if len(found) == len(rows):
                return found
        return _each_or(self, rows, on_missing)


def _get_field(env: Env, key: Any, row: Any) -> Any:
    if row.__class__ is list:
        return [_of_object(key, item) for item in stepwise(row, env.pace) if _is_in(key, item)]
    _check_object(row)
    return _of_object(key, row)


def _of_object(key: Any, row: dict[str, Any]) -> Any:
    if key.__class__ is not str:
        d.expect(key, "STRING")
    try:
        return row[key]
    except KeyError:
        raise MissingFieldError(key, row) from None


def _is_in(key: Any, item: Any) -> bool:
    """Whether an element has the field. Null has no fields."""
    if item.__class__ is list:
        fail("Cannot perform get_field on a sequence of sequences.")
    if item is None:
        return False
    _check_object(item)
    return key.__class__ is not str or key in item


def _check_object(row: Any) -> None:
    if not d.is_object(row):
        d.fail_typed(row, f"Cannot perform get_field on a non-object non-sequence `{d.trunc_print(row)}`.")
    if d.PTYPE_KEY in row:
        fail(f"Cannot call `get_field` on objects of type `{d.type_name(row)}`.")


def func_or_field(env: Env, value: Any, path: Path, at: int) -> Func:
    """Returns a function unchanged, and converts a datum to a field getter. `at` is its position in `path`."""
    if isinstance(value, Func):
        return value
    if value.__class__ not in DATUM_TYPES and isinstance(value, Value) and value.__class__ is not SingleSelection:
        error = wrong_kind("FUNCTION", value)
        error.at = at
        raise error
    return FieldFunc(env, as_datum(env, value), (*path, at))


def subject_of(func: Func) -> Subject | None:
    """Returns what a function computes from a row, in the form in which the planner compares it with indexes."""
    if isinstance(func, FieldFunc):
        return field_subject(func.key) if func.key.__class__ is str else None
    subject: Subject | None = bind(function_subject(func.raw), func.env.params)
    return subject


def fields_of(funcs: list[Func]) -> Fields | None:
    """Returns the row fields that any of the functions reads; None for all or unknown."""
    found: Fields = frozenset()
    for func in funcs:
        if isinstance(func, FieldFunc):
            read = frozenset({func.key}) if func.key.__class__ is str else None
        else:
            read = fields_read(func)
        if read is None:
            return None
        found |= read
    return found


def each_or(func: Func, rows: list[Any], on_missing: Any) -> list[Any]:
    """The function's value for every row, `on_missing` where it fails with a non-existence error."""
    if isinstance(func, FieldFunc):
        return func.each_or(rows, on_missing)
    return _each_or(func, rows, on_missing)


def _each_or(func: Func, rows: list[Any], on_missing: Any) -> list[Any]:
    out: list[Any] = []
    add = out.append
    datum = func.datum
    if len(func.slots) == 1:
        code = func.row_code(len(rows))
        if code is not None:
            return func.run_code(code, code.each, rows, lambda row: _one_or(func, row, on_missing), on_missing)
        slot, run, env = func.slots[0], func.run, func.env
        values = env.slots
        for row in yielding_rows(env, rows):
            values[slot] = row
            try:
                value = run(env)
                add(value if value.__class__ in DATUM_TYPES else func.as_datum(value))
            except ReqlNonExistenceError:
                add(on_missing)
        return out
    for row in yielding_rows(func.env, rows):
        try:
            add(datum(row))
        except ReqlNonExistenceError:
            add(on_missing)
    return out


def _one_or(func: Func, row: Any, on_missing: Any) -> Any:
    try:
        return func.datum(row)
    except ReqlNonExistenceError:
        return on_missing
