"""Code emitters for row functions (see `codewriter`): generic calls, fields, objects and logic.

Unexpected data makes the generated code bail out on that row. An unsupported form of a term falls back to its closure.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.proxy.reql.codewriter import (
    CONDITIONS,
    NAMES,
    WRITERS,
    Absent,
    NoCode,
    Unlikely,
    Value,
    Writer,
    is_literal,
    writes,
)
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import MISSING, Node
from rewinddb.proxy.reql.registry import TERMS, unevaluated
from rewinddb.proxy.reql.terms.obj_or_seq import FILTER, MAP
from rewinddb.proxy.reql.terms.times import as_time
from rewinddb.proxy.reql.values import (
    as_array,
    as_bool,
    as_datum,
    as_integer,
    as_number,
    as_string,
    in_turns,
)

NAMES.update(in_turns=in_turns, datum_of=as_datum)

# ---- any term --------------------------------------------------------------------------------------------------

_NEEDS: Final[dict[Any, str]] = {as_string: "string", as_number: "number", as_array: "array", as_time: "time"}


def _any_term(writer: Writer, node: Node) -> Value:
    """Emits a direct call of the term's body, bypassing the generic argument handling."""
    spec = TERMS[node.term]
    if spec.body is None or any(argument.term == Term.ARGS for argument in node.arguments):
        raise NoCode
    parts = [_converted(writer, writer.write(given), spec.kind_of(at)) for at, given in enumerate(node.arguments)]
    for name, given in node.optargs.items():
        kind = spec.optargs[name]
        if kind is unevaluated:
            if given.constant is MISSING:
                raise NoCode
            parts.append(f"{name}={writer.known(partial(_same, given.constant))}")
        else:
            parts.append(f"{name}={_converted(writer, writer.write(given), kind)}")
    body = writer.known(partial(spec.body, path=node.path) if spec.wants_path else spec.body)
    call = f"{body}({', '.join(['env', *parts])})"
    if spec.gives:
        return Value(call, spec.gives)
    writer.takes_turns = True
    return writer.datum(call)


WRITERS[0] = _any_term


def _same(value: Any) -> Any:
    return value


def _converted(writer: Writer, value: Value, kind: Any) -> str:
    """Returns the expression for an argument after its converter."""
    if kind is None or kind is as_datum:
        return value.code
    if kind is as_bool:
        return writer.truth(value)
    if kind is as_integer:
        value = writer.hold(writer.need(value, "number"))
        if not value.code.strip("()").isdigit():
            writer.emit(f"if {value.code}.__class__ is not int: raise Unlikely")
        return value.code
    if kind in _NEEDS:
        return writer.need(value, _NEEDS[kind]).code
    return f"{writer.known(kind)}(env, {value.code})"


# ---- fields ----------------------------------------------------------------------------------------------------


def _field_of(value: Any, key: str) -> Any:
    """Gets a field from a value that is not a plain object: maps over an array, or raises."""
    if value.__class__ is list:
        return [item[key] for item in _objects(value) if key in item]
    if value is None:
        raise Absent
    raise Unlikely


def _field_or_null(value: Any, key: str) -> Any:
    return None if value is None else _field_of(value, key)


_LARGE: Final = 1 << 31  # array indexes must be smaller than this


def _part_of(value: Any, key: Any) -> Any:
    """Gets a field or an element by a key of unknown type."""
    if key.__class__ is int and value.__class__ is list and abs(key) < _LARGE:
        return value[key]
    if key.__class__ is not str:
        raise Unlikely
    return value[key] if value.__class__ is dict and d.PTYPE_KEY not in value else _field_of(value, key)


def _objects(items: list[Any]) -> list[Any]:
    for item in items:
        if item.__class__ is not dict or d.PTYPE_KEY in item:
            raise Unlikely
    return items


NAMES.update(LARGE=_LARGE, field_of=_field_of, field_or_null=_field_or_null, part_of=_part_of)


@writes(Term.BRACKET, Term.GET_FIELD)
def _field(writer: Writer, node: Node) -> Value:
    if len(node.arguments) != 2 or node.optargs:
        raise NoCode
    value, key = node.arguments[0], node.arguments[1].constant
    if key.__class__ is int and node.term == Term.BRACKET:
        return Value(f"{writer.need(writer.write(value), 'array').code}[{key}]")
    found = writer.write(value)
    if key.__class__ is not str:
        if node.term != Term.BRACKET:
            raise NoCode
        return Value(f"part_of({found.code}, {writer.write(node.arguments[1]).code})")
    if found.kind == "object":
        return Value(f"{found.code}[{key!r}]")
    if found.kind not in ("", "array"):
        raise NoCode
    name = writer.hold(found).code
    return Value(
        f"({name}[{key!r}] if {name}.__class__ is dict and PTYPE not in {name} else field_of({name}, {key!r}))"
    )


def _or_null(writer: Writer, node: Node) -> Value:
    """Emits a nested field access that returns null if any level is missing."""
    is_field = node.term in (Term.BRACKET, Term.GET_FIELD) and len(node.arguments) == 2 and not node.optargs
    if not is_field or node.arguments[1].constant.__class__ is not str:
        if node.slot >= 0:
            return writer.write(node)
        raise NoCode
    key = node.arguments[1].constant
    found = _or_null(writer, node.arguments[0])
    if found.kind == "object":
        return Value(f"{found.code}.get({key!r})")
    name = writer.hold(found).code
    known = f"{name}.__class__ is dict and PTYPE not in {name}"
    return Value(f"({name}.get({key!r}) if {known} else field_or_null({name}, {key!r}))")


@writes(Term.DEFAULT)
def _default(writer: Writer, node: Node) -> Value:
    if len(node.arguments) != 2:
        raise NoCode
    value, instead = node.arguments
    mark = len(writer.lines)
    try:
        name = writer.hold(_or_null(writer, value)).code
    except NoCode:
        del writer.lines[mark:]
        name = writer.name()
        with writer.block("try:"):
            writer.emit(f"{name} = {writer.write(value).code}")
        writer.emit(f"except ABSENT: {name} = None")
    with writer.aside() as lines:
        other = writer.write(instead)
    if not lines:
        return Value(f"({name} if {name} is not None else {other.code})")
    chosen = writer.name()
    writer.emit(f"{chosen} = {name}")
    writer.emit(f"if {chosen} is None:")
    writer.lines += lines
    writer.emit(f"    {chosen} = {other.code}")
    return Value(chosen, "", True)


# ---- objects and arrays ----------------------------------------------------------------------------------------


@writes(Term.MAKE_ARRAY)
def _make_array(writer: Writer, node: Node) -> Value:
    items = ", ".join(writer.write(argument).code for argument in node.arguments)
    enough = writer.before(f"limit >= {len(node.arguments)}")
    return Value(f"([{items}] if {enough} else unlikely())", "array")


@writes(Term.MAKE_OBJ)
def _make_object(writer: Writer, node: Node) -> Value:
    if d.PTYPE_KEY in node.optargs:
        raise NoCode
    fields = ", ".join(f"{key!r}: {writer.write(value).code}" for key, value in sorted(node.optargs.items()))
    return Value(f"{{{fields}}}", "object")


def _on_objects(value: Any, function: Any, poly: str) -> Any:
    """Applies an `obj_or_seq` function to an array."""
    if value.__class__ is not list or poly not in (MAP, FILTER):
        raise Unlikely
    if poly == FILTER:
        return [item for item in _objects(value) if function(item)]
    return [function(item) for item in _objects(value)]


NAMES["on_objects"] = _on_objects


@writes(Term.HAS_FIELDS, Term.PLUCK, Term.WITHOUT)
def _with_names(writer: Writer, node: Node) -> Value:
    """Emits a field selector term, whose field names are parsed once per chunk."""
    value = writer.hold(writer.write(node.arguments[0]))
    function = prepared(writer, node)
    if value.kind == "object":
        return Value(f"{function}({value.code})", "bool" if node.term == Term.HAS_FIELDS else "object")
    known = f"{value.code}.__class__ is dict and PTYPE not in {value.code}"
    return Value(f"({function}({value.code}) if {known} else on_objects({value.code}, {function}, {node.plan.poly!r}))")


def prepared(writer: Writer, node: Node) -> str:
    """Hoists the per-object function that a term's other arguments define, and returns its name."""
    if node.plan is None or node.optargs or not all(map(writer.is_fixed, node.arguments[1:])):
        raise NoCode
    return writer.before(f"{writer.known(node.plan.prepare)}(env, ())")


@writes(Term.MERGE)
def _merge(writer: Writer, node: Node) -> Value:
    """Emits `merge` on an object, or on each object of an array."""
    if node.plan is None:
        raise NoCode
    under = writer.write(node.arguments[0])
    if under.kind == "object":
        return _merge_layers(writer, under, node.arguments[1:])
    under, merged = writer.hold(under), writer.name()
    is_array = f"{under.code}.__class__ is list"
    writer.emit(f"{merged} = []")
    with writer.loop(writer.hold(Value(f"{under.code} if {is_array} else [{under.code}]"))) as item:
        one = _merge_layers(writer, writer.need(item, "object"), node.arguments[1:])
        writer.emit(f"{merged}.append({one.code})")
    writer.emit(f"if not {is_array}: {merged} = {merged}[0]")
    writer.emit(f"elif len({merged}) > limit: raise Unlikely")
    return Value(merged, "", True)


def _merge_layers(writer: Writer, merged: Value, layers: list[Node]) -> Value:
    for layer in layers:
        merged = writer.hold(merged)
        made = layer.arguments[0] if layer.term == Term.FUNC else layer
        if made.term == Term.MAKE_OBJ and d.PTYPE_KEY not in made.optargs and made.constant is MISSING:
            if layer.term == Term.FUNC:
                with writer.variables(layer, merged):
                    merged = _merge_fields(writer, merged, made.optargs)
            else:
                merged = _merge_fields(writer, merged, made.optargs)
            continue
        over = writer.call(layer, merged) if layer.term == Term.FUNC else writer.write(layer)
        merged = Value(f"merge({merged.code}, {writer.need(over, 'object').code})", "object")
    return merged


def _merge_fields(writer: Writer, under: Value, fields: dict[str, Node]) -> Value:
    """Emits a merge of known fields into an object. Only nested objects need a recursive merge."""
    parts = []
    inner = []
    for key, node in sorted(fields.items()):
        value = writer.hold(writer.write(node.arguments[0] if is_literal(node) else node))
        parts.append(f"{key!r}: {value.code}")
        if value.kind in ("", "object", "time") and not is_literal(node):
            inner.append((key, value.code))
    merged = writer.hold(Value(f"{{**{under.code}, {', '.join(parts)}}}", "object"))
    for key, code in inner:
        writer.emit(f"if {code}.__class__ is dict and {key!r} in {under.code}:")
        writer.emit(f"    {merged.code}[{key!r}] = merge({under.code}[{key!r}], {code})")
    return merged


NAMES["merge"] = d.merge


# ---- logic -----------------------------------------------------------------------------------------------------


def _logic(term: Term, word: str) -> None:
    @writes(term)
    def write(writer: Writer, node: Node) -> Value:
        """Emits a short-circuit evaluation that returns the deciding value."""
        if not node.arguments:
            raise NoCode
        value = writer.write(node.arguments[0])
        for argument in node.arguments[1:]:
            with writer.aside() as lines:
                other = writer.write(argument)
            if not lines and value.kind == other.kind == "bool":
                value = Value(f"({value.code} {word} {other.code})", "bool")
                continue
            chosen = writer.name()
            writer.emit(f"{chosen} = {value.code}")
            test = writer.truth(Value(chosen, value.kind, True))
            writer.emit(f"if {test}:" if word == "and" else f"if not {test}:")
            writer.lines += lines
            writer.emit(f"    {chosen} = {other.code}")
            value = Value(chosen, value.kind if value.kind == other.kind else "", True)
        return value


_logic(Term.AND, "and")
_logic(Term.OR, "or")


def _both_or_one(term: Term, word: str) -> None:
    def decide(writer: Writer, node: Node) -> str:
        if not node.arguments:
            raise NoCode
        test = writer.condition(node.arguments[0])
        for argument in node.arguments[1:]:
            with writer.aside() as lines:
                other = writer.condition(argument)
            if not lines:
                test = f"({test} {word} {other})"
                continue
            holds = writer.name()
            writer.emit(f"{holds} = {test}")
            writer.emit(f"if {holds}:" if word == "and" else f"if not {holds}:")
            writer.lines += lines
            writer.emit(f"    {holds} = {other}")
            test = holds
        return test

    CONDITIONS[int(term)] = decide


_both_or_one(Term.AND, "and")
_both_or_one(Term.OR, "or")


@writes(Term.NOT)
def _not(writer: Writer, node: Node) -> Value:
    if len(node.arguments) != 1:
        raise NoCode
    return Value(f"(not {writer.condition(node.arguments[0])})", "bool")


@writes(Term.BRANCH)
def _branch(writer: Writer, node: Node) -> Value:
    if len(node.arguments) % 2 == 0:
        raise NoCode
    test, value, *others = node.arguments
    chosen = writer.name()
    with writer.block(f"if {writer.condition(test)}:"):
        first = writer.write(value)
        writer.emit(f"{chosen} = {first.code}")
    with writer.block("else:"):
        second = writer.write(others[0]) if len(others) == 1 else _branch(writer, _rest(node, others))
        writer.emit(f"{chosen} = {second.code}")
    return Value(chosen, first.kind if first.kind == second.kind else "", True)


def _rest(node: Node, arguments: list[Node]) -> Node:
    return Node(node.run, node.term, node.path, node.raw, arguments=arguments)


@writes(Term.FUNCALL)
def _funcall(writer: Writer, node: Node) -> Value:
    function, *arguments = node.arguments
    if function.term != Term.FUNC or len(function.slots) != len(arguments):
        raise NoCode
    return writer.call(function, *map(writer.write, arguments))
