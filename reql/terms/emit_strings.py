"""Code emitters for `match`, `split` and `coerce_to` in row functions (see `code_generator`).

Row-independent work, such as compiling a regular expression, is done once per chunk.
"""

from collections.abc import Sequence
from typing import Any, Final

from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.code_generator import (
    CONDITION_EMITTERS,
    FAILED,
    RUNTIME_GLOBALS,
    Bailout,
    CannotGenerate,
    CodeGenerator,
    Expression,
    emitter,
    returns_stream,
)
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.terms.regex import does_match, searcher
from rewinddb.reql.terms.strings import split
from rewinddb.reql.terms.types import coerce_to, number_from, object_from


def _matches(generator: CodeGenerator, node: Node) -> str:
    """Emits `match` as a condition, where the match object is not needed."""
    if len(node.arguments) != 2:
        raise CannotGenerate
    text = generator.guard(generator.write(node.arguments[0]), "string").code
    generator.needs_yields = True
    if generator.is_loop_invariant(node.arguments[1]):
        path = _field_path(generator, node.arguments[0]) if generator.is_unconditional else None
        ahead = "" if path is None else f", rows, {path!r}"
        search = generator.hoist(f"searcher(env, {generator.write(node.arguments[1]).code}{ahead})")
        return f"{search}({text})"
    return f"does_match(env, {text}, {generator.guard(generator.write(node.arguments[1]), 'string').code})"


def _field_path(generator: CodeGenerator, node: Node) -> tuple[str, ...] | None:
    """Returns ("a", "b") for `row["a"]["b"]`, and None for a term that is not the row or a field within it."""
    if node.slot >= 0:
        return () if node.slot == generator.row_slot else None
    if node.term not in (Term.BRACKET, Term.GET_FIELD) or len(node.arguments) != 2:
        return None
    outer, name = _field_path(generator, node.arguments[0]), node.arguments[1].constant
    return None if outer is None or name.__class__ is not str else (*outer, name)


def _searcher(env: Env, pattern: Any, rows: Sequence[Any] = (), path: Sequence[str] = ()) -> Any:
    return None if pattern is FAILED else searcher(env, pattern, rows, path)


CONDITION_EMITTERS[int(Term.MATCH)] = _matches
RUNTIME_GLOBALS.update(does_match=does_match, searcher=_searcher)


# ---- split -----------------------------------------------------------------------------------------------------


def _split_without_separator(env: Env, text: str, separator: Any) -> Any:
    if separator is not None and separator != "":
        raise Bailout
    return split(env, text, separator)


RUNTIME_GLOBALS.update(split_without_separator=_split_without_separator)


@emitter(Term.SPLIT)
def _parts(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a split at a separator inline."""
    if len(node.arguments) != 2:
        raise CannotGenerate
    text = generator.assign(generator.guard(generator.write(node.arguments[0]), "string")).code
    separator = generator.assign(generator.write(node.arguments[1])).code
    is_plain = f"({separator}).__class__ is str and {separator}"
    code = f"({text}.split({separator}, limit) if {is_plain} else split_without_separator(env, {text}, {separator}))"
    parts = generator.assign(Expression(code, "array"))
    generator.emit(f"if len({parts.code}) > limit: raise Bailout")
    return parts


# ---- coerce_to -------------------------------------------------------------------------------------------------


def _pairs_of(env: Env, value: Any) -> Any:
    """The fields of an object as an array."""
    if value.__class__ is not dict or d.PTYPE_KEY in value or len(value) > env.array_limit:
        raise Bailout
    return [[key, value[key]] for key in sorted(value)]


def _object_of(env: Env, value: Any) -> Any:
    if value.__class__ is not list:
        raise Bailout
    return object_from(env, value)


RUNTIME_GLOBALS.update(pairs_of=_pairs_of, object_of=_object_of, number_from=number_from, coerce_to=coerce_to)

_CONVERTED: Final = {
    "STRING": ("string", "({0} if {0}.__class__ is str else str({0}) if {0}.__class__ is int else {1})"),
    "NUMBER": ("number", "({0} if {0}.__class__ in NUMBERS else number_from({0}) if {0}.__class__ is str else {1})"),
    "ARRAY": ("array", "({0} if {0}.__class__ is list else pairs_of(env, {0}))"),
    "OBJECT": ("", "({0} if {0}.__class__ is dict and PTYPE not in {0} else object_of(env, {0}))"),
}


@emitter(Term.COERCE_TO)
def _coerced(generator: CodeGenerator, node: Node) -> Expression:
    """Emits the common conversions inline; others call the term's body."""
    target = node.arguments[1].constant if len(node.arguments) == 2 else None
    if target.__class__ is not str or target.upper() not in _CONVERTED or not target.isascii():
        raise CannotGenerate
    kind, code = _CONVERTED[target.upper()]
    generator.needs_yields = True
    if returns_stream(node.arguments[0]):
        if kind != "array":
            raise CannotGenerate
        items = generator.sequence(node.arguments[0])
        generator.emit(f"if len({items.code}) > limit: raise Bailout")
        return items
    name = generator.assign(generator.write(node.arguments[0])).code
    return Expression(code.format(name, f"coerce_to(env, {name}, {target!r})"), kind)
