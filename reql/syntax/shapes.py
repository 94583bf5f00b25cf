"""Query parameterization: queries that differ only in literals and variable numbers share one compiled shape.

Invariant: a literal is lifted out only where no term inspects it at compile time (`lifts` in the term's declaration),
so a shape is valid for all literals. A lifted literal becomes a `Parameter`, [0, n], which no valid query contains.

A shape's key is the JSON text of the query after lifting, plus the number of parameters. A query that itself contains
[0, n] has fewer parameters than placeholders, so it never matches another query's shape.

For example, both queries on the left have the shape on the right, with the parameters [7] and ["x"]:

    r.table("t").get(7)       [16, [[15, ["t"]], 7]]
    r.table("t").get("x")     [16, [[15, ["t"]], "x"]]        [16, [[15, ["t"]], [0, 0]]]
"""

from collections.abc import Iterable
from typing import Any, Final

import orjson

from rewinddb.model.pacing import MIN_STEPWISE_ITEMS, MaybeYield, never_yield, paced
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import MAX_INT, is_make_array, literal
from rewinddb.reql.syntax.nodes import MISSING, Parameter
from rewinddb.reql.syntax.registry import TERMS
from rewinddb.reql.syntax.traits import ADMINISTERS, FIRST, KEEPS_RAW, NONE

_UNCACHEABLE: Final = 0
_VARIABLE: Final = 1
_FUNCTION: Final = 2
_DATUM: Final = 3  # what looks like terms in it is data
# Which arguments of a term are lifted when they are literals. An array is lifted wherever it is the first argument.
# An ordinary term has the range of those positions. A term that needs other treatment has one of the integer codes
# above instead. Both kinds share this table, so that lifting costs one lookup for each term.
_RULES: Final[dict[int, range | int]] = {
    **{id: _UNCACHEABLE if spec.traits & KEEPS_RAW else NONE if spec.traits & ADMINISTERS else spec.lifts
       for id, spec in TERMS.items()},
    int(Term.VAR): _VARIABLE, int(Term.FUNC): _FUNCTION, int(Term.DATUM): _DATUM,
}  # fmt: skip
_NAMES: Final = frozenset({int(Term.IMPLICIT_VAR), int(Term.DB), int(Term.TABLE)})
_CALLS: Final = frozenset(map(int, Term)) - _NAMES - {int(Term.MAKE_ARRAY), int(Term.DATUM), int(Term.ISO8601)}
_SCALARS: Final = frozenset({str, int, float})

ShapeKey = tuple[int, bytes]
"""A shape's cache key: (number of lifted literals, JSON text of the remaining query)."""

MAX_KEY_BYTES: Final = 8192
MAX_SHAPES: Final = 2000
MAX_TOTAL_KEY_BYTES: Final = 2 << 20  # of all cached shapes, whose memory is proportional to their keys
MAX_ITEMS: Final = MAX_KEY_BYTES // 2  # terms, or arguments of one; each takes at least two bytes of a key


class NotCacheable(Exception):
    """The query cannot be cached, or is not worth caching."""


class _Lifted(list[Any]):
    """The literals lifted so far. Only literals yield, so lifting stops once the key is certain to be too long."""

    term_count = 0
    pace: MaybeYield


def lift(query: list[Any], pace: MaybeYield = never_yield) -> tuple[ShapeKey | None, list[Any]]:
    """Lifts literals out of a parsed query, in place. Returns the key (None if not cacheable) and the literals."""
    parameters = _Lifted()
    parameters.pace = pace
    try:
        _lift_inside(query, 1, True, parameters, {})  # noqa: FBT003 (hot)
        text = orjson.dumps(query)
    except NotCacheable, TypeError:  # orjson raises TypeError beyond 254 levels
        return None, parameters
    if len(text) > MAX_KEY_BYTES or (b'"array_limit"' in text and _is_over_array_limit(query, parameters)):
        return None, parameters
    return (len(parameters), text), list(parameters)


def _is_over_array_limit(query: list[Any], parameters: list[Any]) -> bool:
    """Whether a lifted literal exceeds the query's own array limit. Compiling it unlifted locates the error."""
    optargs = query[2] if len(query) > 2 else None
    if optargs.__class__ is not dict or "array_limit" not in optargs:
        return False
    limit = optargs["array_limit"]
    return limit.__class__ is not int or any(_has_longer_array(value, limit) for value in parameters)


def _has_longer_array(value: Any, limit: int) -> bool:
    if value.__class__ is list:
        return len(value) > limit or any(_has_longer_array(item, limit) for item in value)
    return value.__class__ is dict and any(_has_longer_array(item, limit) for item in value.values())


def _lift_members(raw: dict[str, Any], parameters: _Lifted, names: dict[int, int]) -> None:
    """Lifts literals out of the terms in optargs or in a pseudo-type object."""
    for value in raw.values():
        if value.__class__ is list:
            _lift_term(value, parameters, names)
        elif value.__class__ is dict:
            _lift_members(value, parameters, names)


def _lift_term(raw: list[Any], parameters: _Lifted, names: dict[int, int]) -> None:
    parameters.term_count += 1
    if parameters.term_count > MAX_ITEMS:
        raise NotCacheable
    if len(raw) < 2:
        return
    term, arguments = raw[0], raw[1]
    if term.__class__ is not int and (term.__class__ is not float or not term.is_integer()):
        raise NotCacheable  # the compiler reports the error
    rule: Any = _RULES.get(int(term), FIRST)
    if rule.__class__ is int:
        if rule == _UNCACHEABLE:
            raise NotCacheable
        if rule == _VARIABLE:
            if arguments.__class__ is list and len(arguments) == 1 and arguments[0] in names:
                raw[1] = [names[arguments[0]]]
            return
        if rule == _DATUM:
            return
        _lift_inside(arguments, 1, True, parameters, _renumber_variables(arguments, names))  # noqa: FBT003 (hot)
        return
    if arguments.__class__ is list:
        if len(arguments) > MAX_ITEMS:
            raise NotCacheable
        at = 0
        for argument in arguments:
            kind = argument.__class__
            if kind is list and argument and argument[0] in _CALLS:
                _lift_term(argument, parameters, names)
                at += 1
                continue
            if at in rule:
                if kind is str or (kind is int and -MAX_INT <= argument <= MAX_INT):  # the common case, inlined
                    value = argument
                elif kind is list and argument and argument[0] in _NAMES:
                    value = MISSING
                else:
                    value = literal(argument, parameters.pace)
                if value is not MISSING:
                    arguments[at] = Parameter((0, len(parameters)))
                    parameters.append(value)
                    at += 1
                    continue
            if kind is list or kind is dict:
                _lift_inside(arguments, at, at == 0 and kind is list, parameters, names)
            at += 1
    elif arguments.__class__ is dict:
        _lift_members(arguments, parameters, names)
    if len(raw) > 2:
        optargs = raw[2]
        if optargs.__class__ is dict:
            _lift_members(optargs, parameters, names)
            if "resume_after" in optargs and optargs["resume_after"].__class__ is str:  # each subscriber has its own
                _lift(optargs, "resume_after", parameters)
        elif optargs.__class__ is list:
            _lift_term(optargs, parameters, names)


def _lift_inside(container: Any, key: Any, is_lifted: bool, parameters: _Lifted, names: dict[int, int]) -> None:
    """Lifts literals out of one argument. With `is_lifted`, an array or object without terms is lifted whole."""
    raw = container[key]
    if raw.__class__ is dict or (raw.__class__ is list and is_make_array(raw)):
        if not _lift_mixed(raw, parameters, names) and is_lifted:
            _lift(container, key, parameters)
    elif raw.__class__ is list and not (raw and raw[0] in _NAMES and _is_name(raw)):
        _lift_term(raw, parameters, names)


def _is_name(raw: list[Any]) -> bool:
    """Whether a term is nothing but [id, [a name]] or [id, []]: a shortcut past the leaves of nearly every query."""
    if len(raw) != 2 or raw[1].__class__ is not list:
        return False
    return not raw[1] or (len(raw[1]) == 1 and raw[1][0].__class__ is str)


def _lift_mixed(raw: Any, parameters: _Lifted, names: dict[int, int]) -> bool:
    """Lifts the literals out of an object or MAKE_ARRAY that also contains terms.

    Returns False if it contains none; it may then name fields, which must be known at compile time. Each value is
    visited at most twice, whatever its depth.
    """
    if raw.__class__ is dict:
        if "$reql_type$" in raw:  # what it holds is checked when it is compiled
            _lift_members(raw, parameters, names)
            return True
        container = raw
        members: Iterable[tuple[Any, Any]] = raw.items()
    else:
        container = raw[1]
        members = enumerate(container)
    if len(container) >= MIN_STEPWISE_ITEMS:
        members = paced(members, parameters.pace)
    literals = []
    has_terms = False
    for key, value in members:
        kind = value.__class__
        if kind in _SCALARS:
            literals.append(key)
        elif kind is dict or (kind is list and is_make_array(value)):
            if _lift_mixed(value, parameters, names):
                has_terms = True
            else:
                literals.append(key)
        elif kind is list:
            _lift_term(value, parameters, names)
            has_terms = True
    # `{"n": 5, "at": r.now()}` becomes `{"n": [0, 0], "at": r.now()}`. But `{"address": "city"}` stays whole, because
    # in `pluck` that string is the name of a field.
    if has_terms:
        if len(literals) > MAX_ITEMS:
            raise NotCacheable
        for key in literals:
            _lift(container, key, parameters)
    return has_terms


def _lift(container: Any, key: Any, parameters: _Lifted) -> None:
    """Lifts one value out of an array or object, if it is a literal."""
    value = literal(container[key], parameters.pace)
    if value is not MISSING:
        container[key] = Parameter((0, len(parameters)))
        parameters.append(value)


def _renumber_variables(arguments: Any, names: dict[int, int]) -> dict[int, int]:
    """Renumbers a function's variables by depth, since drivers use new numbers for every query."""
    if arguments.__class__ is not list or len(arguments) != 2:
        raise NotCacheable
    declared = arguments[0]
    if declared.__class__ is not list or len(declared) != 2 or declared[0] != 2 or declared[1].__class__ is not list:
        raise NotCacheable
    if any(name.__class__ is not int or name < 0 for name in declared[1]):
        raise NotCacheable
    # `x41 => x42 => x41 + x42` becomes `x1 => x2 => x1 + x2`, and so does the next query with x43 and x44.
    # A function may reuse an outer variable's number, so there can be fewer names than numbers in use.
    first = max(names.values()) + 1 if names else 1
    numbered = {name: first + at for at, name in enumerate(declared[1])}
    arguments[0] = [2, list(numbered.values())]
    if len(numbered) != len(declared[1]):
        raise NotCacheable
    return {**names, **numbered}
