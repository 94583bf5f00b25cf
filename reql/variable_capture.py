"""Closes a function over its captured variables by substituting their values (func.cc's captures).

The result is a raw FUNC term without free variables, so it can be stored and compiled outside its query.
"""

from __future__ import annotations

from typing import Any

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import RawWithPath
from rewinddb.reql.values import Func


def close_over_variables(function: Func) -> list[Any]:
    """The raw FUNC term of a function value, closed over the variables that it captured."""
    if function.raw is None:
        raise ReqlQueryLogicError("This function cannot be stored.")
    captured = {name: function.env.slots[slot] for name, slot in function.captured.variables.items()}
    closed = _substitute(function.raw, captured)
    assert isinstance(closed, list)
    return closed


def _substitute(raw: Any, captured: dict[int, Any]) -> Any:
    if raw.__class__ is dict:
        return {key: _substitute(value, captured) for key, value in raw.items()}
    if raw.__class__ is RawWithPath:
        return _substitute(raw.raw, captured)
    if raw.__class__ is not list or not raw:
        return raw
    if raw[0] == Term.DATUM:
        return raw
    if raw[0] == Term.VAR and len(raw) > 1 and raw[1] and raw[1][0].__class__ is int and raw[1][0] in captured:
        return [int(Term.DATUM), captured[raw[1][0]]]
    if raw[0] == Term.FUNC and len(raw) > 1 and len(raw[1]) == 2:
        names = _variable_names(raw[1][0])
        inner = {name: value for name, value in captured.items() if name not in names}
        return [raw[0], [raw[1][0], _substitute(raw[1][1], inner)]]
    out: list[Any] = [raw[0]]
    for part in raw[1:]:
        if part.__class__ is list:
            out.append([_substitute(item, captured) for item in part])
        else:
            out.append({key: _substitute(value, captured) for key, value in part.items()})
    return out


def _variable_names(raw: Any) -> set[int]:
    items = raw[1] if raw.__class__ is list and len(raw) > 1 else []
    return {int(item) for item in items if item.__class__ in (int, float)}
