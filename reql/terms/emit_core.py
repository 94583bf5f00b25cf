"""Code emitters for row functions (see `codewriter`): generic calls, fields, objects and logic.

Unexpected data makes the generated code bail out on that row. An unsupported form of a term falls back to its closure.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.reql.code_generator import (
    CONDITION_EMITTERS,
    EMITTERS,
    RUNTIME_GLOBALS,
    Bailout,
    CannotGenerate,
    CodeGenerator,
    Expression,
    MissingValue,
    emitter,
    is_literal,
)
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import MISSING, Node
from rewinddb.reql.registry import TERMS, unevaluated
from rewinddb.reql.terms.obj_or_seq import FILTER, MAP
from rewinddb.reql.terms.times import as_time
from rewinddb.reql.values import as_array, as_bool, as_datum, as_integer, as_number, as_string, yielding_rows

RUNTIME_GLOBALS.update(in_turns=yielding_rows, datum_of=as_datum)

# ---- any term --------------------------------------------------------------------------------------------------

_REQUIRED_KINDS: Final[dict[Any, str]] = {as_string: "string", as_number: "number", as_array: "array", as_time: "time"}


def _generic_call(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a direct call of the term's body, bypassing the generic argument handling."""
    spec = TERMS[node.term]
    if spec.body is None or any(argument.term == Term.ARGS for argument in node.arguments):
        raise CannotGenerate
    parts = [_converted(writer, writer.write(given), spec.kind_of(at)) for at, given in enumerate(node.arguments)]
    for name, given in node.optargs.items():
        kind = spec.optargs[name]
        if kind is unevaluated:
            if given.constant is MISSING:
                raise CannotGenerate
            parts.append(f"{name}={writer.bind(partial(_identity, given.constant))}")
        else:
            parts.append(f"{name}={_converted(writer, writer.write(given), kind)}")
    body = writer.bind(partial(spec.body, path=node.path) if spec.needs_path else spec.body)
    call = f"{body}({', '.join(['env', *parts])})"
    if spec.result_kind:
        return Expression(call, spec.result_kind)
    writer.needs_yields = True
    return writer.datum(call)


EMITTERS[0] = _generic_call


def _identity(value: Any) -> Any:
    return value


def _converted(writer: CodeGenerator, value: Expression, kind: Any) -> str:
    """Returns the expression for an argument after its converter."""
    if kind is None or kind is as_datum:
        return value.code
    if kind is as_bool:
        return writer.truth(value)
    if kind is as_integer:
        value = writer.assign(writer.guard(value, "number"))
        if not value.code.strip("()").isdigit():
            writer.emit(f"if {value.code}.__class__ is not int: raise Unlikely")
        return value.code
    if kind in _REQUIRED_KINDS:
        return writer.guard(value, _REQUIRED_KINDS[kind]).code
    return f"{writer.bind(kind)}(env, {value.code})"


# ---- fields ----------------------------------------------------------------------------------------------------


def _field_of(value: Any, key: str) -> Any:
    """Gets a field from a value that is not a plain object: maps over an array, or raises."""
    if value.__class__ is list:
        return [item[key] for item in _objects(value) if key in item]
    if value is None:
        raise MissingValue
    raise Bailout


def _field_or_null(value: Any, key: str) -> Any:
    return None if value is None else _field_of(value, key)


_INDEX_LIMIT: Final = 1 << 31  # array indexes must be smaller than this


def _part_of(value: Any, key: Any) -> Any:
    """Gets a field or an element by a key of unknown type."""
    if key.__class__ is int and value.__class__ is list and abs(key) < _INDEX_LIMIT:
        return value[key]
    if key.__class__ is not str:
        raise Bailout
    return value[key] if value.__class__ is dict and d.PTYPE_KEY not in value else _field_of(value, key)


def _objects(items: list[Any]) -> list[Any]:
    for item in items:
        if item.__class__ is not dict or d.PTYPE_KEY in item:
            raise Bailout
    return items


RUNTIME_GLOBALS.update(LARGE=_INDEX_LIMIT, field_of=_field_of, field_or_null=_field_or_null, part_of=_part_of)


@emitter(Term.BRACKET, Term.GET_FIELD)
def _field(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2 or node.optargs:
        raise CannotGenerate
    value, key = node.arguments[0], node.arguments[1].constant
    if key.__class__ is int and node.term == Term.BRACKET:
        return Expression(f"{writer.guard(writer.write(value), 'array').code}[{key}]")
    found = writer.write(value)
    if key.__class__ is not str:
        if node.term != Term.BRACKET:
            raise CannotGenerate
        return Expression(f"part_of({found.code}, {writer.write(node.arguments[1]).code})")
    if found.kind == "object":
        return Expression(f"{found.code}[{key!r}]")
    if found.kind not in ("", "array"):
        raise CannotGenerate
    name = writer.assign(found).code
    return Expression(
        f"({name}[{key!r}] if {name}.__class__ is dict and PTYPE not in {name} else field_of({name}, {key!r}))"
    )


def _or_null(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a nested field access that returns null if any level is missing."""
    is_field = node.term in (Term.BRACKET, Term.GET_FIELD) and len(node.arguments) == 2 and not node.optargs
    if not is_field or node.arguments[1].constant.__class__ is not str:
        if node.slot >= 0:
            return writer.write(node)
        raise CannotGenerate
    key = node.arguments[1].constant
    found = _or_null(writer, node.arguments[0])
    if found.kind == "object":
        return Expression(f"{found.code}.get({key!r})")
    name = writer.assign(found).code
    known = f"{name}.__class__ is dict and PTYPE not in {name}"
    return Expression(f"({name}.get({key!r}) if {known} else field_or_null({name}, {key!r}))")


@emitter(Term.DEFAULT)
def _default(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2:
        raise CannotGenerate
    value, instead = node.arguments
    mark = len(writer.lines)
    try:
        name = writer.assign(_or_null(writer, value)).code
    except CannotGenerate:
        del writer.lines[mark:]
        name = writer.name()
        with writer.block("try:"):
            writer.emit(f"{name} = {writer.write(value).code}")
        writer.emit(f"except ABSENT: {name} = None")
    with writer.capture_block() as lines:
        other = writer.write(instead)
    if not lines:
        return Expression(f"({name} if {name} is not None else {other.code})")
    chosen = writer.name()
    writer.emit(f"{chosen} = {name}")
    writer.emit(f"if {chosen} is None:")
    writer.lines += lines
    writer.emit(f"    {chosen} = {other.code}")
    return Expression(chosen, "", True)


# ---- objects and arrays ----------------------------------------------------------------------------------------


@emitter(Term.MAKE_ARRAY)
def _make_array(writer: CodeGenerator, node: Node) -> Expression:
    items = ", ".join(writer.write(argument).code for argument in node.arguments)
    enough = writer.hoist(f"limit >= {len(node.arguments)}")
    return Expression(f"([{items}] if {enough} else unlikely())", "array")


@emitter(Term.MAKE_OBJ)
def _make_object(writer: CodeGenerator, node: Node) -> Expression:
    if d.PTYPE_KEY in node.optargs:
        raise CannotGenerate
    fields = ", ".join(f"{key!r}: {writer.write(value).code}" for key, value in sorted(node.optargs.items()))
    return Expression(f"{{{fields}}}", "object")


def _on_objects(value: Any, function: Any, poly: str) -> Any:
    """Applies an `obj_or_seq` function to an array."""
    if value.__class__ is not list or poly not in (MAP, FILTER):
        raise Bailout
    if poly == FILTER:
        return [item for item in _objects(value) if function(item)]
    return [function(item) for item in _objects(value)]


RUNTIME_GLOBALS["on_objects"] = _on_objects


@emitter(Term.HAS_FIELDS, Term.PLUCK, Term.WITHOUT)
def _field_selector(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a field selector term, whose field names are parsed once per chunk."""
    value = writer.assign(writer.write(node.arguments[0]))
    function = prepared(writer, node)
    if value.kind == "object":
        return Expression(f"{function}({value.code})", "bool" if node.term == Term.HAS_FIELDS else "object")
    known = f"{value.code}.__class__ is dict and PTYPE not in {value.code}"
    return Expression(
        f"({function}({value.code}) if {known} else on_objects({value.code}, {function}, {node.plan.poly!r}))"
    )


def prepared(writer: CodeGenerator, node: Node) -> str:
    """Hoists the per-object function that a term's other arguments define, and returns its name."""
    if node.plan is None or node.optargs or not all(map(writer.is_loop_invariant, node.arguments[1:])):
        raise CannotGenerate
    return writer.hoist(f"{writer.bind(node.plan.prepare)}(env, ())")


@emitter(Term.MERGE)
def _merge(writer: CodeGenerator, node: Node) -> Expression:
    """Emits `merge` on an object, or on each object of an array."""
    if node.plan is None:
        raise CannotGenerate
    under = writer.write(node.arguments[0])
    if under.kind == "object":
        return _merge_layers(writer, under, node.arguments[1:])
    under, merged = writer.assign(under), writer.name()
    is_array = f"{under.code}.__class__ is list"
    writer.emit(f"{merged} = []")
    with writer.loop(writer.assign(Expression(f"{under.code} if {is_array} else [{under.code}]"))) as item:
        one = _merge_layers(writer, writer.guard(item, "object"), node.arguments[1:])
        writer.emit(f"{merged}.append({one.code})")
    writer.emit(f"if not {is_array}: {merged} = {merged}[0]")
    writer.emit(f"elif len({merged}) > limit: raise Unlikely")
    return Expression(merged, "", True)


def _merge_layers(writer: CodeGenerator, merged: Expression, layers: list[Node]) -> Expression:
    for layer in layers:
        merged = writer.assign(merged)
        made = layer.arguments[0] if layer.term == Term.FUNC else layer
        if made.term == Term.MAKE_OBJ and d.PTYPE_KEY not in made.optargs and made.constant is MISSING:
            if layer.term == Term.FUNC:
                with writer.variables(layer, merged):
                    merged = _merge_fields(writer, merged, made.optargs)
            else:
                merged = _merge_fields(writer, merged, made.optargs)
            continue
        over = writer.call(layer, merged) if layer.term == Term.FUNC else writer.write(layer)
        merged = Expression(f"merge({merged.code}, {writer.guard(over, 'object').code})", "object")
    return merged


def _merge_fields(writer: CodeGenerator, under: Expression, fields: dict[str, Node]) -> Expression:
    """Emits a merge of known fields into an object. Only nested objects need a recursive merge."""
    parts = []
    inner = []
    for key, node in sorted(fields.items()):
        value = writer.assign(writer.write(node.arguments[0] if is_literal(node) else node))
        parts.append(f"{key!r}: {value.code}")
        if value.kind in ("", "object", "time") and not is_literal(node):
            inner.append((key, value.code))
    merged = writer.assign(Expression(f"{{**{under.code}, {', '.join(parts)}}}", "object"))
    for key, code in inner:
        writer.emit(f"if {code}.__class__ is dict and {key!r} in {under.code}:")
        writer.emit(f"    {merged.code}[{key!r}] = merge({under.code}[{key!r}], {code})")
    return merged


RUNTIME_GLOBALS["merge"] = d.merge


# ---- logic -----------------------------------------------------------------------------------------------------


def _logic(term: Term, word: str) -> None:
    @emitter(term)
    def write(writer: CodeGenerator, node: Node) -> Expression:
        """Emits a short-circuit evaluation that returns the deciding value."""
        if not node.arguments:
            raise CannotGenerate
        value = writer.write(node.arguments[0])
        for argument in node.arguments[1:]:
            with writer.capture_block() as lines:
                other = writer.write(argument)
            if not lines and value.kind == other.kind == "bool":
                value = Expression(f"({value.code} {word} {other.code})", "bool")
                continue
            chosen = writer.name()
            writer.emit(f"{chosen} = {value.code}")
            test = writer.truth(Expression(chosen, value.kind, True))
            writer.emit(f"if {test}:" if word == "and" else f"if not {test}:")
            writer.lines += lines
            writer.emit(f"    {chosen} = {other.code}")
            value = Expression(chosen, value.kind if value.kind == other.kind else "", True)
        return value


_logic(Term.AND, "and")
_logic(Term.OR, "or")


def _logic_condition(term: Term, word: str) -> None:
    def decide(writer: CodeGenerator, node: Node) -> str:
        if not node.arguments:
            raise CannotGenerate
        test = writer.condition(node.arguments[0])
        for argument in node.arguments[1:]:
            with writer.capture_block() as lines:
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

    CONDITION_EMITTERS[int(term)] = decide


_logic_condition(Term.AND, "and")
_logic_condition(Term.OR, "or")


@emitter(Term.NOT)
def _not(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 1:
        raise CannotGenerate
    return Expression(f"(not {writer.condition(node.arguments[0])})", "bool")


@emitter(Term.BRANCH)
def _branch(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) % 2 == 0:
        raise CannotGenerate
    test, value, *others = node.arguments
    chosen = writer.name()
    with writer.block(f"if {writer.condition(test)}:"):
        first = writer.write(value)
        writer.emit(f"{chosen} = {first.code}")
    with writer.block("else:"):
        second = writer.write(others[0]) if len(others) == 1 else _branch(writer, _rest(node, others))
        writer.emit(f"{chosen} = {second.code}")
    return Expression(chosen, first.kind if first.kind == second.kind else "", True)


def _rest(node: Node, arguments: list[Node]) -> Node:
    return Node(node.run, node.term, node.path, node.raw, arguments=arguments)


@emitter(Term.FUNCALL)
def _funcall(writer: CodeGenerator, node: Node) -> Expression:
    function, *arguments = node.arguments
    if function.term != Term.FUNC or len(function.slots) != len(arguments):
        raise CannotGenerate
    return writer.call(function, *map(writer.write, arguments))
