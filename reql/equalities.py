"""Finds the equalities that a filter requires of a row, such as `{"room": 7}` or `row["room"] == 7`.

Only comparisons with strings, numbers and booleans are recognized. Every row that passes the filter satisfies the
result; the filter may require more.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import Parameter
from rewinddb.reql.partial_decoding import is_row
from rewinddb.reql.values import Func

FieldPath = tuple[str, ...]
"""The names that lead to a field, through nested objects."""

Equalities = dict[FieldPath, Any]
"""The value that each field must have."""

SCALAR_TYPES: Final = frozenset({str, int, float, bool})


def pattern_equalities(pattern: Any, path: FieldPath = ()) -> Equalities:
    """Returns the equalities of an object pattern."""
    found: Equalities = {}
    if pattern.__class__ is dict and d.PTYPE_KEY not in pattern:
        for name, value in pattern.items():
            if value.__class__ in SCALAR_TYPES:
                found[*path, name] = value
            else:
                found |= pattern_equalities(value, (*path, name))
    return found


def function_equalities(func: Func) -> Equalities:
    """Returns the equalities of a function whose body is a comparison, or a conjunction that contains some."""
    arguments = _arguments(func.raw, Term.FUNC)
    variables = _arguments(arguments[0], Term.MAKE_ARRAY) if len(arguments) == 2 else []
    if len(variables) != 1:
        return {}
    return dict(_comparisons(arguments[1], variables[0], func.env.params))


def _comparisons(raw: Any, variable: Any, parameters: Sequence[Any]) -> Iterator[tuple[FieldPath, Any]]:
    for condition in _arguments(raw, Term.AND):
        yield from _comparisons(condition, variable, parameters)
    sides = _arguments(raw, Term.EQ)
    if len(sides) == 2:
        for field, literal in (sides, sides[::-1]):
            path, value = _field_path(field, variable, parameters), _literal(literal, parameters)
            if path and value.__class__ in SCALAR_TYPES:
                yield path, value


def _field_path(raw: Any, variable: Any, parameters: Sequence[Any]) -> FieldPath | None:
    """Returns the path of the row's field that a term selects, or None if it is another kind of term."""
    if is_row(raw, variable):
        return ()
    arguments = _arguments(raw, Term.BRACKET) or _arguments(raw, Term.GET_FIELD)
    if len(arguments) != 2:
        return None
    outer, name = _field_path(arguments[0], variable, parameters), _literal(arguments[1], parameters)
    return (*outer, name) if outer is not None and name.__class__ is str else None


def _literal(raw: Any, parameters: Sequence[Any]) -> Any:
    return parameters[raw[1]] if raw.__class__ is Parameter else raw


def _arguments(raw: Any, term: Term) -> list[Any]:
    """Returns the arguments of a raw term if it is of this type and has no optargs, else []."""
    is_match = raw.__class__ is list and len(raw) > 1 and raw[0] == term and not any(raw[2:])
    return raw[1] if is_match and raw[1].__class__ is list else []
