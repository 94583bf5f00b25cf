"""Constant folding: converts raw trees that contain only literals to datums.

Invalid literals are left to the compiler, which knows the path to report.
"""

import re
from collections.abc import Callable
from typing import Any, Final

import orjson

from rewinddb.model.errors import ReqlError
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.pacing import MIN_STEPWISE_ITEMS, MaybeYield, never_yield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.pseudo_time import from_iso8601
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING

MAX_INT: Final = d.MAX_INT
MAX_LITERAL_ITEMS: Final = 100_000
VALUES_PER_YIELD: Final = 1000
_PTYPE_TEXT: Final = d.PTYPE_KEY.encode()
_DOLLAR: Final = ord("$")
_find_whole_float: Final = re.compile(rb"\.0[,}\]]").search  # those with an exponent are too large to become integers
MIN_UNWALKED_MEMBERS: Final = 12  # walking fewer is faster than the checks of `literal_of_text`
_ARRAY_START: Final = b"[%d,[" % Term.MAKE_ARRAY
_NO_QUOTE_OR_BRACKET: Final = bytes(set(range(256)) - set(b'"[]'))
_DATUM, _MAKE_ARRAY, _ISO8601 = int(Term.DATUM), int(Term.MAKE_ARRAY), int(Term.ISO8601)  # plain ints for the hot path


def literal(raw: Any, pace: MaybeYield = never_yield) -> Any:
    """Returns the canonical datum for a raw tree of scalars, arrays, objects and ISO 8601 times.

    Returns MISSING if the tree has other terms or is invalid; compiling it then locates the error. `raw` is not
    modified.
    """
    kind = raw.__class__
    if kind is str or kind is bool or raw is None:
        return raw
    if kind is dict:
        return _literal_object(raw, pace)
    if kind is int:
        return raw if -MAX_INT <= raw <= MAX_INT else _canonical(raw)
    if kind is float:
        return _canonical(raw)
    if len(raw) != 2:
        return MISSING
    term = raw[0]
    if term == _DATUM:
        return raw[1] if _canonical_text(raw[1]) else _canonical(copy_json(raw[1]))
    if raw[1].__class__ is not list:
        return MISSING
    if term == _MAKE_ARRAY:
        if len(raw[1]) > MAX_LITERAL_ITEMS:
            return MISSING  # the array limit is checked per query
        items = []
        for value in raw[1] if len(raw[1]) < MIN_STEPWISE_ITEMS else stepwise(raw[1], pace):
            kind = value.__class__
            if kind is not str and not (kind is int and -MAX_INT <= value <= MAX_INT):
                value = _literal_object(value, pace) if kind is dict else literal(value, pace)
                if value is MISSING:
                    return MISSING
            items.append(value)
        return items
    if term == _ISO8601 and len(raw[1]) == 1 and raw[1][0].__class__ is str:
        try:
            return from_iso8601(raw[1][0])
        except ReqlError:
            return MISSING
    return MISSING


def literal_of_text(text: bytes) -> Any:
    """Returns the `literal` of an object's JSON text. Raises JSONDecodeError.

    If its only terms are arrays, and no value needs a conversion, the parser builds the datum without a walk in Python:
    `{"a":[2,[1,[2,[]]]]}` is parsed as `{"a":[1,[]]}`.
    """
    if text.count(b'":') >= MIN_UNWALKED_MEMBERS and (plain := _without_array_terms(text)) is not None:
        datum = orjson.loads(plain)
        if _canonical_text(datum) is not None:
            return datum
    return literal(orjson.loads(text))


def _without_array_terms(text: bytes) -> bytes | None:
    """Returns None unless all brackets of the text are those of `[2,[` and `]]`, outside of strings."""
    if b"[" not in text:
        return text
    brackets = text.translate(None, _NO_QUOTE_OR_BRACKET).replace(b'""', b"")  # a string with a bracket keeps a quote
    count = text.count(_ARRAY_START)
    if b'"' in brackets or b'\\"' in text or len(brackets) != 4 * count or text.count(b"]]") != count:
        return None
    return text.replace(_ARRAY_START, b"[").replace(b"]]", b"]")


def literal_row_text(raw: Any) -> bytes | None:
    """Returns the stored text of the `literal`, or None if that is not a plain object. Raises ReqlError."""
    if raw.__class__ is list and len(raw) == 2 and raw[0] == _DATUM and (text := _canonical_text(raw[1])):
        return compact_copy(text)
    row = literal(raw)
    return d.dumps(row) if row.__class__ is dict and d.PTYPE_KEY not in row else None


def _canonical_text(value: Any) -> bytes | None:
    """Encodes a parsed object if it certainly needs no conversion. That takes a fifth of the time of walking it."""
    try:
        text = orjson.dumps(value, option=orjson.OPT_STRICT_INTEGER | orjson.OPT_SORT_KEYS)
    except TypeError:  # a large integer, or deep nesting
        return None
    may_have_ptype = _DOLLAR in text and _PTYPE_TEXT in text  # finding one byte takes a twentieth of the time
    return text if value.__class__ is dict and not may_have_ptype and _find_whole_float(text) is None else None


def _literal_object(raw: dict[str, Any], pace: MaybeYield) -> Any:
    if "$reql_type$" in raw:
        pace()  # a binary may have megabytes
        return MISSING if any(map(has_terms, raw.values())) else _canonical(dict(raw))
    out = raw
    for key, value in raw.items() if len(raw) < MIN_STEPWISE_ITEMS else stepwise(raw.items(), pace):
        kind = value.__class__
        if kind is str:
            continue
        if kind is int:
            if -MAX_INT <= value <= MAX_INT:
                continue
            value = _canonical(value)
        elif kind is float:
            if -MAX_INT < value < MAX_INT and not value.is_integer():
                continue
            value = _canonical(value)
        elif kind is dict:
            value = _literal_object(value, pace)
            if value is raw[key]:
                continue
        elif kind is bool or value is None:
            continue
        else:  # a list, or a Parameter, which is not a literal
            value = literal(value, pace)
        if value is MISSING:
            return MISSING
        if out is raw:
            out = raw.copy()
        out[key] = value
    return out


def mixed_containers(raw: Any, maybe_yield: Callable[[], object]) -> set[int]:
    """Returns the `id()` of each object and MAKE_ARRAY in a raw tree that contains terms, and so is not a literal.

    Each is visited once, whereas calling `literal` at every level would be quadratic in the depth. The arguments of
    other terms are not examined.
    """
    inside: list[tuple[Any, int]] = [(raw, -1)]  # (container, index of its parent in this list)
    mixed: list[int] = []  # indexes of the containers that directly contain a term
    count = 0
    for at, (container, _) in enumerate(inside):
        for value in container.values() if container.__class__ is dict else container[1]:
            count += 1
            if not count % VALUES_PER_YIELD:
                maybe_yield()
            if value.__class__ is dict or (value.__class__ is list and is_make_array(value)):
                inside.append((value, at))
            elif (not mixed or mixed[-1] != at) and isinstance(value, list) and literal(value) is MISSING:
                mixed.append(at)
    found: set[int] = set()
    for at in mixed:
        while at >= 0 and id(inside[at][0]) not in found:
            container, at = inside[at]
            found.add(id(container))
    return found


def count_terms(raw: Any, maybe_yield: Callable[[], object]) -> int:
    """Returns the number of terms in a raw tree, or 0 for a literal. A literal argument counts as one term."""
    visited = 0

    def count(raw: Any) -> int:
        nonlocal visited
        if raw.__class__ is dict:
            children, is_call = list(raw.values()), False
        elif len(raw) < 2 or raw[0] in (Term.DATUM, Term.VAR) or raw[1].__class__ is not list:
            return 1
        else:
            children, is_call = raw[1], raw[0] != _MAKE_ARRAY
            if len(raw) > 2 and raw[2].__class__ is dict:
                children = [*children, *raw[2].values()]
        terms = literals = 0
        for child in children:
            visited += 1
            if not visited % VALUES_PER_YIELD:
                maybe_yield()
            if (child.__class__ is dict or isinstance(child, list)) and (inner := count(child)):
                terms += inner
            else:
                literals += 1
        return 1 + terms + literals if terms or is_call else 0

    return count(raw) if raw.__class__ is dict or raw.__class__ is list else 0


def is_make_array(raw: list[Any]) -> bool:
    return len(raw) == 2 and raw[0] == _MAKE_ARRAY and raw[1].__class__ is list


def _canonical(raw: Any) -> Any:
    try:
        return d.canonical(raw)
    except ReqlError:
        return MISSING


def has_terms(raw: Any) -> bool:
    return raw.__class__ in (list, dict)


def copy_json(raw: Any) -> Any:
    """Returns a deep copy of the containers."""
    if raw.__class__ is dict:
        return {key: copy_json(value) if has_terms(value) else value for key, value in raw.items()}
    if raw.__class__ is list:
        return [copy_json(value) if has_terms(value) else value for value in raw]
    return raw


def is_func(raw: Any) -> bool:
    """Whether a raw term is a function. Its body may contain `r.literal` only if the calling term allows it."""
    return raw.__class__ is list and bool(raw) and raw[0] == Term.FUNC
