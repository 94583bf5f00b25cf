"""Code emitters for `match` and `coerce_to` in row functions (see `codewriter`).

Row-independent work, such as compiling a regular expression, is done once per chunk.
"""

from __future__ import annotations

from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.proxy.reql.codewriter import (
    CONDITIONS,
    FAILED,
    NAMES,
    NoCode,
    Unlikely,
    Value,
    Writer,
    gives_rows,
    writes,
)
from rewinddb.proxy.reql.env import Env
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import Node
from rewinddb.proxy.reql.terms.patterns import does_match, searcher
from rewinddb.proxy.reql.terms.types import coerce_to, number_from, object_from


def _matches(writer: Writer, node: Node) -> str:
    """Emits `match` as a condition, where the match object is not needed."""
    if len(node.arguments) != 2:
        raise NoCode
    text = writer.need(writer.write(node.arguments[0]), "string").code
    writer.takes_turns = True
    if writer.is_fixed(node.arguments[1]):
        search = writer.before(f"searcher(env, {writer.write(node.arguments[1]).code})")
        return f"{search}({text})"
    return f"does_match(env, {text}, {writer.need(writer.write(node.arguments[1]), 'string').code})"


def _searcher(env: Env, pattern: Any) -> Any:
    return None if pattern is FAILED else searcher(env, pattern)


CONDITIONS[int(Term.MATCH)] = _matches
NAMES.update(does_match=does_match, searcher=_searcher)


# ---- coerce_to -------------------------------------------------------------------------------------------------


def _pairs_of(env: Env, value: Any) -> Any:
    """The fields of an object as an array."""
    if value.__class__ is not dict or d.PTYPE_KEY in value or len(value) > env.array_limit:
        raise Unlikely
    return [[key, value[key]] for key in sorted(value)]


def _object_of(env: Env, value: Any) -> Any:
    if value.__class__ is not list:
        raise Unlikely
    return object_from(value)


NAMES.update(pairs_of=_pairs_of, object_of=_object_of, number_from=number_from, coerce_to=coerce_to)

_CONVERTED: Final = {
    "STRING": ("string", "({0} if {0}.__class__ is str else str({0}) if {0}.__class__ is int else {1})"),
    "NUMBER": ("number", "({0} if {0}.__class__ in NUMBERS else number_from({0}) if {0}.__class__ is str else {1})"),
    "ARRAY": ("array", "({0} if {0}.__class__ is list else pairs_of(env, {0}))"),
    "OBJECT": ("", "({0} if {0}.__class__ is dict and PTYPE not in {0} else object_of(env, {0}))"),
}


@writes(Term.COERCE_TO)
def _coerced(writer: Writer, node: Node) -> Value:
    """Emits the common conversions inline; others call the term's body."""
    target = node.arguments[1].constant if len(node.arguments) == 2 else None
    if target.__class__ is not str or target.upper() not in _CONVERTED or not target.isascii():
        raise NoCode
    kind, code = _CONVERTED[target.upper()]
    writer.takes_turns = True
    if gives_rows(node.arguments[0]):
        if kind != "array":
            raise NoCode
        items = writer.sequence(node.arguments[0])
        writer.emit(f"if len({items.code}) > limit: raise Unlikely")
        return items
    name = writer.hold(writer.write(node.arguments[0])).code
    return Value(code.format(name, f"coerce_to(env, {name}, {target!r})"), kind)
