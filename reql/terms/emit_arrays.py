"""Code emitters for array terms in row functions, as loops nested in the row loop (see `code_generator`).

They handle arrays, and short streams that the function creates and consumes itself. Any other value makes the row fall
back to the closures.
"""

from functools import reduce
from itertools import compress
from operator import add, not_
from typing import Any, Final

from rewinddb.model.pacing import sort_stepwise, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.pseudo_binary import binary_size
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.code_generator import (
    FAILED,
    RUNTIME_GLOBALS,
    STREAM_EMITTERS,
    Bailout,
    CannotGenerate,
    CodeGenerator,
    Expression,
    emitter,
    is_function,
    returns_stream,
)
from rewinddb.reql.runtime.value_sets import has_value, search
from rewinddb.reql.runtime.values import as_func_or_constant
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node
from rewinddb.reql.terms.predicates import Predicate


def _items(generator: CodeGenerator, node: Node) -> Expression:
    return generator.sequence(node.arguments[0])


def _function(node: Node, at: int = 1, arity: int = 1) -> Node:
    """Returns the term's function argument. Raises CannotGenerate if the term has any other form."""
    if len(node.arguments) != at + 1 or node.optargs or not is_function(node.arguments[at], arity):
        raise CannotGenerate
    return node.arguments[at]


def _list(generator: CodeGenerator) -> str:
    name = generator.name()
    generator.emit(f"{name} = []")
    return name


MAX_RANGE_LENGTH: Final = 1000  # longer ranges fall back, since only a prefix may be needed


def _numbers(low: int, high: int) -> list[int]:
    if high - low > MAX_RANGE_LENGTH:
        raise Bailout
    return list(range(low, high))


RUNTIME_GLOBALS["numbers"] = _numbers


def _range(generator: CodeGenerator, node: Node) -> Expression:
    if not 1 <= len(node.arguments) <= 2:
        raise CannotGenerate
    bounds = [_integer(generator, argument) for argument in node.arguments]
    return Expression(f"numbers({', '.join(['0', *bounds][-2:])})", "array")


STREAM_EMITTERS[int(Term.RANGE)] = _range


@emitter(Term.MAP, streams=True)
def _map(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a map over one array, or over several zipped to the shortest."""
    *sources, function = node.arguments
    if not sources or node.optargs or not is_function(function, len(sources)):
        raise CannotGenerate
    items = [generator.sequence(source) for source in sources]
    if len(items) > 1:
        together = generator.assign(Expression(f"[*zip({', '.join(array.code for array in items)})]", "array"))
    else:
        together = items[0]
    out = _list(generator)
    with generator.loop(together) as item:
        values = [item]
        if len(items) > 1:
            values = [Expression(generator.name(), "", is_name=True) for _ in items]
            generator.emit(f"{', '.join(value.code for value in values)} = {item.code}")
        generator.emit(f"{out}.append({generator.call(function, *values).code})")
    generator.emit(f"if len({out}) > limit: raise Bailout")
    return Expression(out, "array", is_name=True)


@emitter(Term.CONCAT_MAP, streams=True)
def _concat_map(generator: CodeGenerator, node: Node) -> Expression:
    function = _function(node)
    items = _items(generator, node)
    out = _list(generator)
    with generator.loop(items) as item:
        with generator.variables(function, item):
            generator.emit(f"{out} += {generator.sequence(function.arguments[0]).code}")
        generator.emit(f"if len({out}) > limit: raise Bailout")
    return Expression(out, "array", is_name=True)


@emitter(Term.UNION)
def _union(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a concatenation of arrays."""
    if not node.arguments or len(node.raw) > 2 or returns_stream(node):
        raise CannotGenerate
    items = [generator.sequence(argument).code for argument in node.arguments]
    out = generator.assign(Expression(f"[{', '.join(f'*{array}' for array in items)}]", "array"))
    generator.emit(f"if len({out.code}) > limit: raise Bailout")
    return out


def _test(generator: CodeGenerator, function: Node, item: Expression) -> str:
    with generator.variables(function, item):
        return generator.condition(function.arguments[0])


def _condition(generator: CodeGenerator, function: Node, item: Expression) -> str:
    if function.arguments[0].term in (Term.MAKE_OBJ, Term.DATUM):
        raise CannotGenerate  # a pattern
    return _test(generator, function, item)


def _pattern_filter(env: Env, pattern: Any) -> Any:
    """Returns a filter function for a loop-invariant pattern."""
    return None if pattern is FAILED else Predicate(as_func_or_constant(env, pattern)).keep


RUNTIME_GLOBALS["pattern_filter"] = _pattern_filter


@emitter(Term.FILTER, streams=True)
def _filter(generator: CodeGenerator, node: Node) -> Expression:
    default = node.raw[2].get("default") if len(node.raw) > 2 else False
    if default.__class__ is not bool or len(node.arguments) != 2:
        raise CannotGenerate
    if not default and node.arguments[1].term != Term.FUNC and generator.is_loop_invariant(node.arguments[1]):
        items = _items(generator, node)
        generator.needs_yields = True
        keep = generator.hoist(f"pattern_filter(env, {generator.write(node.arguments[1]).code})")
        return Expression(f"{keep}({items.code})", "array")
    function = _function(node)
    items = _items(generator, node)
    out = _list(generator)
    with generator.loop(items) as item:
        with generator.block("try:"):
            generator.emit(f"if {_condition(generator, function, item)}: {out}.append({item.code})")
        generator.emit(f"except NON_EXISTENCE: {f'{out}.append({item.code})' if default else 'pass'}")
    generator.emit(f"if len({out}) > limit: raise Bailout")
    return Expression(out, "array", is_name=True)


def _contains_values(env: Env, target: list[Any], items: list[Any]) -> bool:
    """Whether the array has all the values, counting duplicates."""
    keys = order.hashable_keys(items, env.pace)
    left = order.hashable_keys(target, env.pace)
    return all(keys.count(key) >= left.count(key) for key in left)


RUNTIME_GLOBALS.update(has_value=has_value, search_array=search, contains_values=_contains_values)


@emitter(Term.CONTAINS)
def _contains(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) < 2:
        raise CannotGenerate
    target = node.arguments[1]
    if len(node.arguments) > 2:
        values = ", ".join(generator.write(argument).code for argument in node.arguments[1:])
        return Expression(f"contains_values(env, [{values}], {_items(generator, node).code})", "bool")
    if target.term != Term.FUNC:
        value = generator.write(target)
        call = "has_value(env, " if generator.is_loop_invariant(node.arguments[0]) else "search_array(env, "
        return Expression(f"{call}{_items(generator, node).code}, {value.code})", "bool")
    function = _function(node)
    items = _items(generator, node)
    found = generator.name()
    generator.emit(f"{found} = False")
    with generator.loop(items) as item, generator.block(f"if {_test(generator, function, item)}:"):
        generator.emit(f"{found} = True")
        generator.emit("break")
    return Expression(found, "bool", is_name=True)


def _offsets_by(generator: CodeGenerator, node: Node) -> Expression:
    """Emits the offsets of the elements that satisfy a function."""
    function = _function(node)
    items = _items(generator, node)
    out, index = _list(generator), generator.name()
    generator.emit(f"{index} = -1")
    with generator.loop(items) as item:
        generator.emit(f"{index} += 1")
        with generator.block("try:"):
            generator.emit(f"if {_condition(generator, function, item)}: {out}.append({index})")
        generator.emit("except NON_EXISTENCE: pass")
    return Expression(out, "array", is_name=True)


@emitter(Term.OFFSETS_OF)
def _offsets_of(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2:
        raise CannotGenerate
    if node.arguments[1].term == Term.FUNC:
        return _offsets_by(generator, node)
    items, target = (generator.assign(generator.write(argument)) for argument in node.arguments)
    return Expression(f"offsets_in({generator.guard(items, 'array').code}, {target.code}, env.pace)", "array")


def _keys_of(env: Env, others: Any) -> frozenset[Any]:
    """Returns the key set for `_without`, or _NO_KEYS for a non-array."""
    return frozenset(order.hashable_keys(others, env.pace)) if others.__class__ is list else _NO_KEYS


_NO_KEYS: Final[frozenset[Any]] = frozenset({object()})


def _without(env: Env, items: list[Any], keys: frozenset[Any]) -> list[Any]:
    if keys is _NO_KEYS:
        raise Bailout
    return list(
        compress(stepwise(items, env.pace), map(not_, map(keys.__contains__, order.hashable_keys(items, env.pace))))
    )


RUNTIME_GLOBALS.update(offsets_in=order.offsets, keys_of=_keys_of, without=_without)


@emitter(Term.DIFFERENCE, streams=True)
def _difference(generator: CodeGenerator, node: Node) -> Expression:
    """Emits `difference` with a loop-invariant second array."""
    if len(node.arguments) != 2 or not generator.is_loop_invariant(node.arguments[1]):
        raise CannotGenerate
    items = _items(generator, node)
    keys = generator.hoist(
        f"keys_of(env, {generator.hoist(f'evaluate_hoisted(env, {generator.bind(node.arguments[1].run)})')})"
    )
    return Expression(f"without(env, {items.code}, {keys})", "array")


@emitter(Term.REDUCE)
def _reduce(generator: CodeGenerator, node: Node) -> Expression:
    function = _function(node, arity=2)
    items = _items(generator, node)
    generator.emit(f"if not {items.code}: raise MissingValue")
    total = Expression(generator.name(), "", is_name=True)
    generator.emit(f"{total.code} = {items.code}[0]")
    with generator.loop(Expression(f"{items.code}[1:]")) as item:
        generator.emit(f"{total.code} = {generator.call(function, total, item).code}")
    return total


@emitter(Term.FOLD)
def _fold(generator: CodeGenerator, node: Node) -> Expression:
    function = _function(node, at=2, arity=2)
    total = Expression(generator.name(), "", is_name=True)
    generator.emit(f"{total.code} = {generator.write(node.arguments[1]).code}")
    items = _items(generator, node)
    with generator.loop(items) as item:
        generator.emit(f"{total.code} = {generator.call(function, total, item).code}")
    return total


def _size_of(value: Any) -> int:
    """How many bytes a binary has."""
    if not d.is_ptype(value, d.BINARY):
        raise Bailout
    return binary_size(value)


RUNTIME_GLOBALS["size_of"] = _size_of


@emitter(Term.COUNT)
def _count(generator: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) == 1:
        is_stream = returns_stream(node.arguments[0])
        value = generator.sequence(node.arguments[0]) if is_stream else generator.write(node.arguments[0])
        if value.kind in ("array", "string"):
            return Expression(f"len({value.code})", "number")
        name = generator.assign(value).code
        return Expression(
            f"(len({name}) if {name}.__class__ is list or {name}.__class__ is str or "
            f"({name}.__class__ is dict and PTYPE not in {name}) else size_of({name}))",
            "number",
        )
    function = _function(node)
    items = _items(generator, node)
    count = generator.name()
    generator.emit(f"{count} = 0")
    with generator.loop(items) as item:
        with generator.block("try:"):
            generator.emit(f"if {_condition(generator, function, item)}: {count} += 1")
        generator.emit("except NON_EXISTENCE: pass")
    return Expression(count, "number", is_name=True)


@emitter(Term.IS_EMPTY)
def _is_empty(generator: CodeGenerator, node: Node) -> Expression:
    return Expression(f"(not {_items(generator, node).code})", "bool")


# ---- aggregation and sorting -----------------------------------------------------------------------------------


def _column(generator: CodeGenerator, items: Expression, by: Node | None) -> str:
    """Emits the list of a function's or field's values, skipping missing ones."""
    if by is None:
        return items.code
    out = _list(generator)
    with generator.loop(items) as item:
        if by.constant.__class__ is str:
            item = generator.guard(item, "object")
            generator.emit(f"if {by.constant!r} in {item.code}: {out}.append({item.code}[{by.constant!r}])")
        elif is_function(by):
            with generator.block("try:"):
                generator.emit(f"{out}.append({generator.call(by, item).code})")
            generator.emit("except NON_EXISTENCE: pass")
        else:
            raise CannotGenerate
    return out


_NUMBERS: Final = frozenset((int, float))


def _sum(numbers: list[Any]) -> Any:
    """Adds from left to right in floating point, like the general path. Python's `sum` rounds differently."""
    if not set(map(type, numbers)) <= _NUMBERS:
        numbers = [number for number in numbers if number is not None]
        if not set(map(type, numbers)) <= _NUMBERS:
            raise Bailout
    return reduce(add, numbers, 0.0)


def _average(numbers: list[Any]) -> Any:
    if not numbers or None in numbers:
        raise Bailout
    return _sum(numbers) / len(numbers)


RUNTIME_GLOBALS.update(sum_of=_sum, average_of=_average)


@emitter(Term.SUM, Term.AVG)
def _sum_or_average(generator: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) > 2:
        raise CannotGenerate
    function = "sum_of" if node.term == Term.SUM else "average_of"
    column = _column(generator, _items(generator, node), node.arguments[1] if len(node.arguments) == 2 else None)
    return Expression(f"number({function}({column}))", "number")


def _extreme(env: Env, items: list[Any], values: list[Any], sign: int) -> Any:
    """The first of the items with the least or the greatest value."""
    if not items or len(values) != len(items):
        raise Bailout
    keys = order.sort_keys(values, env.pace)
    return items[keys.index(min(keys) if sign < 0 else max(keys))]


def _sorted(env: Env, items: list[Any], columns: list[tuple[list[Any], bool]]) -> list[Any]:
    """Sorts the items by columns of values, most significant first."""
    indexes = list(range(len(items)))
    for values, is_descending in reversed(columns):
        if len(values) != len(items):
            raise Bailout  # missing values have their own sort position
        sort_stepwise(indexes, order.sort_keys(values, env.pace), env.pace, reverse=is_descending)
    return [items[index] for index in indexes]


RUNTIME_GLOBALS.update(extreme_of=_extreme, sorted_by=_sorted)


@emitter(Term.MIN, Term.MAX)
def _min_or_max(generator: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) > 2:
        raise CannotGenerate
    items = _items(generator, node)
    column = _column(generator, items, node.arguments[1] if len(node.arguments) == 2 else None)
    return Expression(f"extreme_of(env, {items.code}, {column}, {-1 if node.term == Term.MIN else 1})")


@emitter(Term.ORDER_BY, streams=True)
def _order_by(generator: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) < 2:
        raise CannotGenerate
    items = _items(generator, node)
    columns = []
    for by in node.arguments[1:]:
        is_descending = by.term == Term.DESC
        column = _column(generator, items, by.arguments[0] if by.term in (Term.ASC, Term.DESC) else by)
        columns.append(f"({column}, {is_descending})")
    return Expression(f"sorted_by(env, {items.code}, [{', '.join(columns)}])", "array")


# ---- by position -----------------------------------------------------------------------------------------------


@emitter(Term.NTH)
def _nth(generator: CodeGenerator, node: Node) -> Expression:
    index = _index_argument(generator, node)
    items = _items(generator, node)
    if returns_stream(node.arguments[0]):
        generator.emit(f"if {index} < -1: raise Bailout")
    return Expression(f"{items.code}[{index}]")


@emitter(Term.LIMIT, Term.SKIP, streams=True)
def _limit_or_skip(generator: CodeGenerator, node: Node) -> Expression:
    index = _index_argument(generator, node)
    items = _items(generator, node).code
    generator.emit(f"if {index} < 0: raise Bailout")
    return Expression(f"{items}[:{index}]" if node.term == Term.LIMIT else f"{items}[{index}:]", "array")


@emitter(Term.SLICE)
def _slice(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a slice of a string or array. Python treats negative bounds as RethinkDB does."""
    if not 2 <= len(node.arguments) <= 3 or node.optargs:
        raise CannotGenerate
    value = generator.assign(generator.write(node.arguments[0]))
    low, high = [*(_integer(generator, argument) for argument in node.arguments[1:]), ""][:2]
    if value.kind not in ("string", "array"):
        generator.emit(f"if {value.code}.__class__ is not str and {value.code}.__class__ is not list: raise Bailout")
    return Expression(f"{value.code}[{low}:{high}]", value.kind)


def _index_argument(generator: CodeGenerator, node: Node) -> str:
    """The second argument, which is a whole number of 32 bits."""
    if len(node.arguments) != 2 or node.optargs:
        raise CannotGenerate
    number = _integer(generator, node.arguments[1])
    if node.arguments[1].constant is MISSING:
        generator.emit(f"if not -INDEX_LIMIT < {number} < INDEX_LIMIT: raise Bailout")
    return number


def _integer(generator: CodeGenerator, node: Node) -> str:
    """An argument that is a whole number."""
    value = generator.assign(generator.write(node))
    if node.constant.__class__ is not int:
        generator.emit(f"if {value.code}.__class__ is not int: raise Bailout")
    return value.code
