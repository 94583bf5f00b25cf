"""Code emitters for row functions (see `code_generator`): generic calls, fields, objects and logic.

Unexpected data makes the generated code bail out on that row. An unsupported form of a term falls back to its closure.
"""

from functools import partial
from typing import Any, Final

from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.lazy_row import MAX_PATHS
from rewinddb.model.values.order import hashable_key
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.code_generator import (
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
from rewinddb.reql.runtime.stored_values import SingleSelection
from rewinddb.reql.runtime.values import as_array, as_bool, as_datum, as_integer, as_number, as_string, yielding_rows
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node
from rewinddb.reql.syntax.registry import TERMS, unevaluated
from rewinddb.reql.terms.obj_or_seq import FILTER, MAP
from rewinddb.reql.terms.predicates import are_plain_objects
from rewinddb.reql.terms.times import as_time

RUNTIME_GLOBALS.update(yielding_rows=yielding_rows, datum_of=as_datum)

# ---- any term --------------------------------------------------------------------------------------------------

_REQUIRED_KINDS: Final[dict[Any, str]] = {as_string: "string", as_number: "number", as_array: "array", as_time: "time"}


def _generic_call(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a direct call of the term's body, bypassing the generic argument handling."""
    spec = TERMS[node.term]
    if spec.body is None or any(argument.term == Term.ARGS for argument in node.arguments):
        raise CannotGenerate
    parts = [_converted(generator, generator.write(given), spec.kind_of(at)) for at, given in enumerate(node.arguments)]
    for name, given in node.optargs.items():
        kind = spec.optargs[name]
        if kind is unevaluated:
            if given.constant is MISSING:
                raise CannotGenerate
            parts.append(f"{name}={generator.bind(partial(_identity, given.constant))}")
        else:
            parts.append(f"{name}={_converted(generator, generator.write(given), kind)}")
    body = generator.bind(partial(spec.body, path=node.path) if spec.needs_path else spec.body)
    call = f"{body}({', '.join(['env', *parts])})"
    if spec.result_kind:
        return Expression(call, spec.result_kind)
    generator.needs_yields = True
    return generator.datum(call)


EMITTERS[0] = _generic_call


def _identity(value: Any) -> Any:
    return value


def _converted(generator: CodeGenerator, value: Expression, kind: Any) -> str:
    """Returns the expression for an argument after its converter."""
    if kind is None or kind is as_datum:
        return value.code
    if kind is as_bool:
        return generator.truth(value)
    if kind is as_integer:
        value = generator.assign(generator.guard(value, "number"))
        if not value.code.strip("()").isdigit():
            generator.emit(f"if {value.code}.__class__ is not int: raise Bailout")
        return value.code
    if kind in _REQUIRED_KINDS:
        return generator.guard(value, _REQUIRED_KINDS[kind]).code
    return f"{generator.bind(kind)}(env, {value.code})"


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
    if not are_plain_objects(items):
        raise Bailout
    return items


RUNTIME_GLOBALS.update(INDEX_LIMIT=_INDEX_LIMIT, field_of=_field_of, field_or_null=_field_or_null, part_of=_part_of)


def _fields_of_row(env: Env, value: Any, names: dict[str, None]) -> Any:
    """Converts the value of `get` to a datum that has at least these fields of the row."""
    if value.__class__ is not SingleSelection:
        return as_datum(env, value)
    row = value.large_row()
    return value.datum() if row is None else row.read(names)


RUNTIME_GLOBALS["fields_of_row"] = _fields_of_row


def _object_with(generator: CodeGenerator, node: Node, names: list[Any]) -> Expression:
    """Emits a term of which only the fields `names` are read. A missing one is reported by the closures."""
    is_named = len(names) <= MAX_PATHS and {str}.issuperset(map(type, names))
    if node.term != Term.GET or not is_named or generator.is_loop_invariant(node):
        return generator.write(node)
    generator.store_variables()
    row = f"{generator.bind(node.run)}(env)"
    return generator.assign(Expression(f"fields_of_row(env, {row}, {generator.bind(dict.fromkeys(names))})"))


@emitter(Term.GET)
def _tested_get(generator: CodeGenerator, node: Node) -> Expression:
    if node.plan is None:
        raise CannotGenerate
    generator.store_variables()
    return generator.assign(Expression(f"{generator.bind(as_datum)}(env, {generator.bind(node.run)}(env))"))


@emitter(Term.BRACKET, Term.GET_FIELD)
def _field(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2 or node.optargs:
        raise CannotGenerate
    value, key = node.arguments[0], node.arguments[1].constant
    if key.__class__ is int and node.term == Term.BRACKET:
        return Expression(f"{generator.guard(generator.write(value), 'array').code}[{key}]")
    found = _object_with(generator, value, [key])
    if key.__class__ is not str:
        if node.term != Term.BRACKET:
            raise CannotGenerate
        return Expression(f"part_of({found.code}, {generator.write(node.arguments[1]).code})")
    if found.kind == "object":
        return Expression(f"{found.code}[{key!r}]")
    if found.kind not in ("", "array"):
        raise CannotGenerate
    name = generator.assign(found).code
    return Expression(
        f"({name}[{key!r}] if {name}.__class__ is dict and PTYPE not in {name} else field_of({name}, {key!r}))"
    )


def _or_null(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a nested field access that returns null if any level is missing."""
    is_field = node.term in (Term.BRACKET, Term.GET_FIELD) and len(node.arguments) == 2 and not node.optargs
    if not is_field or node.arguments[1].constant.__class__ is not str:
        if node.slot >= 0:
            return generator.write(node)
        raise CannotGenerate
    key = node.arguments[1].constant
    found = _or_null(generator, node.arguments[0])
    if found.kind == "object":
        return Expression(f"{found.code}.get({key!r})")
    name = generator.assign(found).code
    known = f"{name}.__class__ is dict and PTYPE not in {name}"
    return Expression(f"({name}.get({key!r}) if {known} else field_or_null({name}, {key!r}))")


@emitter(Term.DEFAULT)
def _default(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2:
        raise CannotGenerate
    value, default = node.arguments
    mark = len(generator.lines)
    try:
        name = generator.assign(_or_null(generator, value)).code
    except CannotGenerate:
        del generator.lines[mark:]
        name = generator.name()
        with generator.block("try:"):
            generator.emit(f"{name} = {generator.write(value).code}")
        generator.emit(f"except NON_EXISTENCE: {name} = None")
    with generator.capture_block() as lines:
        other = generator.write(default)
    if not lines:
        return Expression(f"({name} if {name} is not None else {other.code})")
    chosen = generator.name()
    generator.emit(f"{chosen} = {name}")
    generator.emit(f"if {chosen} is None:")
    generator.lines += lines
    generator.emit(f"    {chosen} = {other.code}")
    return Expression(chosen, "", is_name=True)


# ---- objects and arrays ----------------------------------------------------------------------------------------


@emitter(Term.MAKE_ARRAY)
def _make_array(generator: CodeGenerator, node: Node) -> Expression:
    items = ", ".join(generator.write(argument).code for argument in node.arguments)
    enough = generator.hoist(f"limit >= {len(node.arguments)}")
    return Expression(f"([{items}] if {enough} else bail_out())", "array")


@emitter(Term.MAKE_OBJ)
def _make_object(generator: CodeGenerator, node: Node) -> Expression:
    if d.PTYPE_KEY in node.optargs:
        raise CannotGenerate
    fields = ", ".join(f"{key!r}: {generator.write(value).code}" for key, value in sorted(node.optargs.items()))
    return Expression(f"{{{fields}}}", "object")


def _on_objects(env: Env, value: Any, function: Any, poly: str) -> Any:
    """Applies an `obj_or_seq` function to an array."""
    if value.__class__ is not list or poly not in (MAP, FILTER):
        raise Bailout
    if poly == FILTER:
        return [item for item in stepwise(_objects(value), env.pace) if function(item)]
    return [function(item) for item in stepwise(_objects(value), env.pace)]


RUNTIME_GLOBALS["on_objects"] = _on_objects


@emitter(Term.HAS_FIELDS, Term.PLUCK, Term.WITHOUT)
def _field_selector(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a field selector term, whose field names are parsed once per chunk."""
    source, names = node.arguments[0], [argument.constant for argument in node.arguments[1:]]
    value = generator.assign(
        generator.write(source) if node.term == Term.WITHOUT else _object_with(generator, source, names)
    )
    function = prepared(generator, node)
    if value.kind == "object":
        return Expression(f"{function}({value.code})", "bool" if node.term == Term.HAS_FIELDS else "object")
    known = f"{value.code}.__class__ is dict and PTYPE not in {value.code}"
    return Expression(
        f"({function}({value.code}) if {known} else on_objects(env, {value.code}, {function}, {node.plan.poly!r}))"
    )


def prepared(generator: CodeGenerator, node: Node) -> str:
    """Hoists the per-object function that a term's other arguments define, and returns its name."""
    if node.plan is None or node.optargs or not all(map(generator.is_loop_invariant, node.arguments[1:])):
        raise CannotGenerate
    return generator.hoist(f"{generator.bind(node.plan.prepare)}(env, ())")


@emitter(Term.MERGE)
def _merge(generator: CodeGenerator, node: Node) -> Expression:
    """Emits `merge` on an object, or on each object of an array."""
    if node.plan is None:
        raise CannotGenerate
    base = generator.write(node.arguments[0])
    if base.kind == "object":
        return _merge_layers(generator, base, node.arguments[1:])
    base, merged = generator.assign(base), generator.name()
    is_array = f"{base.code}.__class__ is list"
    generator.emit(f"{merged} = []")
    with generator.loop(generator.assign(Expression(f"{base.code} if {is_array} else [{base.code}]"))) as item:
        one = _merge_layers(generator, generator.guard(item, "object"), node.arguments[1:])
        generator.emit(f"{merged}.append({one.code})")
    generator.emit(f"if not {is_array}: {merged} = {merged}[0]")
    generator.emit(f"elif len({merged}) > limit: raise Bailout")
    return Expression(merged, "", is_name=True)


def _merge_layers(generator: CodeGenerator, merged: Expression, layers: list[Node]) -> Expression:
    for layer in layers:
        merged = generator.assign(merged)
        layer_body = layer.arguments[0] if layer.term == Term.FUNC else layer
        is_plain_object = layer_body.term == Term.MAKE_OBJ and d.PTYPE_KEY not in layer_body.optargs
        if is_plain_object and layer_body.constant is MISSING:
            if layer.term == Term.FUNC:
                with generator.variables(layer, merged):
                    merged = _merge_fields(generator, merged, layer_body.optargs)
            else:
                merged = _merge_fields(generator, merged, layer_body.optargs)
            continue
        overlay = generator.call(layer, merged) if layer.term == Term.FUNC else generator.write(layer)
        merged = Expression(f"merge({merged.code}, {generator.guard(overlay, 'object').code}, env.pace)", "object")
    return merged


def _merge_fields(generator: CodeGenerator, base: Expression, fields: dict[str, Node]) -> Expression:
    """Emits a merge of known fields into an object. Only nested objects need a recursive merge."""
    parts = []
    inner = []
    for key, node in sorted(fields.items()):
        value = generator.assign(generator.write(node.arguments[0] if is_literal(node) else node))
        parts.append(f"{key!r}: {value.code}")
        if value.kind in ("", "object", "time") and not is_literal(node):
            inner.append((key, value.code))
    merged = generator.assign(Expression(f"{{**{base.code}, {', '.join(parts)}}}", "object"))
    for key, code in inner:
        generator.emit(f"if {code}.__class__ is dict and {key!r} in {base.code}:")
        generator.emit(f"    {merged.code}[{key!r}] = merge({base.code}[{key!r}], {code}, env.pace)")
    return merged


RUNTIME_GLOBALS["merge"] = d.merge


# ---- logic -----------------------------------------------------------------------------------------------------


MIN_SET_VALUES: Final = 8


def _value_set(env: Env, values: list[Node]) -> frozenset[Any]:
    return frozenset([hashable_key(value.run(env)) for value in values])


RUNTIME_GLOBALS.update(value_set=_value_set, hashable_key=hashable_key)


def _membership(generator: CodeGenerator, node: Node) -> str | None:
    """Emits a set lookup for a long `or` that compares one expression with literals. None for any other term."""
    tests, pending = [], [node]
    while pending:
        part = pending.pop()
        if part.term == Term.OR:
            pending += part.arguments
        elif part.term == Term.EQ and len(part.arguments) == 2 and part.arguments[1].term == Term.DATUM:
            tests.append(part.arguments)
        elif part.constant is not False:
            return None
    if len(tests) < MIN_SET_VALUES or node.determinism or len({repr(subject.raw) for subject, _ in tests}) > 1:
        return None
    values = generator.hoist(f"value_set(env, {generator.bind([value for _, value in tests])})")
    return f"(hashable_key({generator.write(tests[0][0]).code}, env.pace) in {values})"


def _logic(term: Term, operator: str) -> None:
    @emitter(term)
    def emit(generator: CodeGenerator, node: Node) -> Expression:
        """Emits a short-circuit evaluation that returns the deciding value."""
        if not node.arguments:
            raise CannotGenerate
        if test := _membership(generator, node):
            return Expression(test, "bool")
        value = generator.write(node.arguments[0])
        for argument in node.arguments[1:]:
            with generator.capture_block() as lines:
                other = generator.write(argument)
            if not lines and value.kind == other.kind == "bool":
                value = Expression(f"({value.code} {operator} {other.code})", "bool")
                continue
            chosen = generator.name()
            generator.emit(f"{chosen} = {value.code}")
            test = generator.truth(Expression(chosen, value.kind, is_name=True))
            generator.emit(f"if {test}:" if operator == "and" else f"if not {test}:")
            generator.lines += lines
            generator.emit(f"    {chosen} = {other.code}")
            value = Expression(chosen, value.kind if value.kind == other.kind else "", is_name=True)
        return value


_logic(Term.AND, "and")
_logic(Term.OR, "or")


def _logic_condition(term: Term, operator: str) -> None:
    def emit_condition(generator: CodeGenerator, node: Node) -> str:
        if not node.arguments:
            raise CannotGenerate
        if test := _membership(generator, node):
            return test
        test = generator.condition(node.arguments[0])
        for argument in node.arguments[1:]:
            with generator.capture_block() as lines:
                other = generator.condition(argument)
            if not lines:
                test = f"({test} {operator} {other})"
                continue
            holds = generator.name()
            generator.emit(f"{holds} = {test}")
            generator.emit(f"if {holds}:" if operator == "and" else f"if not {holds}:")
            generator.lines += lines
            generator.emit(f"    {holds} = {other}")
            test = holds
        return test

    CONDITION_EMITTERS[int(term)] = emit_condition


_logic_condition(Term.AND, "and")
_logic_condition(Term.OR, "or")


@emitter(Term.NOT)
def _not(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 1:
        raise CannotGenerate
    return Expression(f"(not {generator.condition(node.arguments[0])})", "bool")


@emitter(Term.BRANCH)
def _branch(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) % 2 == 0:
        raise CannotGenerate
    test, value, *others = node.arguments
    chosen = generator.name()
    with generator.block(f"if {generator.condition(test)}:"):
        first = generator.write(value)
        generator.emit(f"{chosen} = {first.code}")
    with generator.block("else:"):
        second = generator.write(others[0]) if len(others) == 1 else _branch(generator, _with_arguments(node, others))
        generator.emit(f"{chosen} = {second.code}")
    return Expression(chosen, first.kind if first.kind == second.kind else "", is_name=True)


def _with_arguments(node: Node, arguments: list[Node]) -> Node:
    return Node(node.run, node.term, node.path, node.raw, arguments=arguments)


@emitter(Term.FUNCALL)
def _funcall(generator: CodeGenerator, node: Node) -> Expression:
    function, *arguments = node.arguments
    if function.term != Term.FUNC or len(function.slots) != len(arguments):
        raise CannotGenerate
    return generator.call(function, *map(generator.write, arguments))
