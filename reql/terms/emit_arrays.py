"""Code emitters for array terms in row functions, as loops nested in the row loop (see `codewriter`).

They handle arrays, and short streams that the function creates and consumes itself. Any other value makes the row fall
back to the closures.
"""

from __future__ import annotations

from functools import reduce
from operator import add
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.model import order
from rewinddb.model.pseudo_binary import binary_bytes
from rewinddb.reql.code_generator import (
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
from rewinddb.reql.env import Env
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import MISSING, Node
from rewinddb.reql.terms.predicates import Predicate
from rewinddb.reql.values import as_func_or_constant


def _items(writer: CodeGenerator, node: Node) -> Expression:
    return writer.sequence(node.arguments[0])


def _function(node: Node, at: int = 1, arity: int = 1) -> Node:
    """Returns the term's function argument. Raises NoCode if the term has any other form."""
    if len(node.arguments) != at + 1 or node.optargs or not is_function(node.arguments[at], arity):
        raise CannotGenerate
    return node.arguments[at]


def _list(writer: CodeGenerator) -> str:
    name = writer.name()
    writer.emit(f"{name} = []")
    return name


MAX_RANGE_LENGTH: Final = 1000  # longer ranges fall back, since only a prefix may be needed


def _numbers(low: int, high: int) -> list[int]:
    if high - low > MAX_RANGE_LENGTH:
        raise Bailout
    return list(range(low, high))


RUNTIME_GLOBALS["numbers"] = _numbers


def _range(writer: CodeGenerator, node: Node) -> Expression:
    if not 1 <= len(node.arguments) <= 2:
        raise CannotGenerate
    bounds = [_integer(writer, argument) for argument in node.arguments]
    return Expression(f"numbers({', '.join(['0', *bounds][-2:])})", "array")


STREAM_EMITTERS[int(Term.RANGE)] = _range


@emitter(Term.MAP, streams=True)
def _map(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a map over one array, or over several zipped to the shortest."""
    *sources, function = node.arguments
    if not sources or node.optargs or not is_function(function, len(sources)):
        raise CannotGenerate
    items = [writer.sequence(source) for source in sources]
    if len(items) > 1:
        together = writer.assign(Expression(f"[*zip({', '.join(held.code for held in items)})]", "array"))
    else:
        together = items[0]
    out = _list(writer)
    with writer.loop(together) as item:
        values = [item]
        if len(items) > 1:
            values = [Expression(writer.name(), "", True) for _ in items]
            writer.emit(f"{', '.join(value.code for value in values)} = {item.code}")
        writer.emit(f"{out}.append({writer.call(function, *values).code})")
    writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Expression(out, "array", True)


@emitter(Term.CONCAT_MAP, streams=True)
def _concat_map(writer: CodeGenerator, node: Node) -> Expression:
    function = _function(node)
    items = _items(writer, node)
    out = _list(writer)
    with writer.loop(items) as item:
        with writer.variables(function, item):
            writer.emit(f"{out} += {writer.sequence(function.arguments[0]).code}")
        writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Expression(out, "array", True)


@emitter(Term.UNION)
def _union(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a concatenation of arrays."""
    if not node.arguments or len(node.raw) > 2 or returns_stream(node):
        raise CannotGenerate
    items = [writer.sequence(argument).code for argument in node.arguments]
    out = writer.assign(Expression(f"[{', '.join(f'*{held}' for held in items)}]", "array"))
    writer.emit(f"if len({out.code}) > limit: raise Unlikely")
    return out


def _test(writer: CodeGenerator, function: Node, item: Expression) -> str:
    with writer.variables(function, item):
        return writer.condition(function.arguments[0])


def _condition(writer: CodeGenerator, function: Node, item: Expression) -> str:
    if function.arguments[0].term in (Term.MAKE_OBJ, Term.DATUM):
        raise CannotGenerate  # a pattern
    return _test(writer, function, item)


def _pattern_filter(env: Env, pattern: Any) -> Any:
    """Returns a filter function for a loop-invariant pattern."""
    return None if pattern is FAILED else Predicate(as_func_or_constant(env, pattern)).keep


RUNTIME_GLOBALS["keeper"] = _pattern_filter


@emitter(Term.FILTER, streams=True)
def _filter(writer: CodeGenerator, node: Node) -> Expression:
    default = node.raw[2].get("default") if len(node.raw) > 2 else False
    if default.__class__ is not bool or len(node.arguments) != 2:
        raise CannotGenerate
    if not default and node.arguments[1].term != Term.FUNC and writer.is_loop_invariant(node.arguments[1]):
        items = _items(writer, node)
        writer.needs_yields = True
        keep = writer.hoist(f"keeper(env, {writer.write(node.arguments[1]).code})")
        return Expression(f"{keep}({items.code})", "array")
    function = _function(node)
    items = _items(writer, node)
    out = _list(writer)
    with writer.loop(items) as item:
        with writer.block("try:"):
            writer.emit(f"if {_condition(writer, function, item)}: {out}.append({item.code})")
        writer.emit(f"except ABSENT: {f'{out}.append({item.code})' if default else 'pass'}")
    writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Expression(out, "array", True)


def _contains_value(wanted: Any, items: list[Any]) -> bool:
    """Whether an array has the value."""
    if wanted.__class__ is str:
        return wanted in items
    return any(order.equal(wanted, item) for item in items)


def _contains_values(wanted: list[Any], items: list[Any]) -> bool:
    """Whether the array has all the values, counting duplicates."""
    keys = list(map(order.hashable_key, items))
    left = list(map(order.hashable_key, wanted))
    return all(keys.count(key) >= left.count(key) for key in left)


RUNTIME_GLOBALS.update(is_among=_contains_value, are_among=_contains_values)


@emitter(Term.CONTAINS)
def _contains(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) < 2:
        raise CannotGenerate
    wanted = node.arguments[1]
    if len(node.arguments) > 2:
        values = ", ".join(writer.write(argument).code for argument in node.arguments[1:])
        return Expression(f"are_among([{values}], {_items(writer, node).code})", "bool")
    if wanted.term != Term.FUNC:
        value = writer.write(wanted)
        return Expression(f"is_among({value.code}, {_items(writer, node).code})", "bool")
    function = _function(node)
    items = _items(writer, node)
    found = writer.name()
    writer.emit(f"{found} = False")
    with writer.loop(items) as item, writer.block(f"if {_test(writer, function, item)}:"):
        writer.emit(f"{found} = True")
        writer.emit("break")
    return Expression(found, "bool", True)


def _offsets_in(items: list[Any], wanted: Any) -> list[int]:
    return [at for at, item in enumerate(items) if order.equal(item, wanted)]


def _offsets_by(writer: CodeGenerator, node: Node) -> Expression:
    """Emits the offsets of the elements that satisfy a function."""
    function = _function(node)
    items = _items(writer, node)
    out, place = _list(writer), writer.name()
    writer.emit(f"{place} = -1")
    with writer.loop(items) as item:
        writer.emit(f"{place} += 1")
        with writer.block("try:"):
            writer.emit(f"if {_condition(writer, function, item)}: {out}.append({place})")
        writer.emit("except ABSENT: pass")
    return Expression(out, "array", True)


@emitter(Term.OFFSETS_OF)
def _offsets_of(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) != 2:
        raise CannotGenerate
    if node.arguments[1].term == Term.FUNC:
        return _offsets_by(writer, node)
    items, wanted = (writer.assign(writer.write(argument)) for argument in node.arguments)
    return Expression(f"offsets_in({writer.guard(items, 'array').code}, {wanted.code})", "array")


def _keys_of(others: Any) -> frozenset[Any]:
    """Returns the key set for `_without`, or _NO_KEYS for a non-array."""
    return frozenset(map(order.hashable_key, others)) if others.__class__ is list else _NO_KEYS


_NO_KEYS: Final[frozenset[Any]] = frozenset({object()})


def _without(items: list[Any], keys: frozenset[Any]) -> list[Any]:
    if keys is _NO_KEYS:
        raise Bailout
    return [item for item in items if order.hashable_key(item) not in keys]


RUNTIME_GLOBALS.update(offsets_in=_offsets_in, keys_of=_keys_of, without=_without)


@emitter(Term.DIFFERENCE, streams=True)
def _difference(writer: CodeGenerator, node: Node) -> Expression:
    """Emits `difference` with a loop-invariant second array."""
    if len(node.arguments) != 2 or not writer.is_loop_invariant(node.arguments[1]):
        raise CannotGenerate
    items = _items(writer, node)
    keys = writer.hoist(f"keys_of({writer.hoist(f'beforehand(env, {writer.bind(node.arguments[1].run)})')})")
    return Expression(f"without({items.code}, {keys})", "array")


@emitter(Term.REDUCE)
def _reduce(writer: CodeGenerator, node: Node) -> Expression:
    function = _function(node, arity=2)
    items = _items(writer, node)
    writer.emit(f"if not {items.code}: raise Absent")
    total = Expression(writer.name(), "", True)
    writer.emit(f"{total.code} = {items.code}[0]")
    with writer.loop(Expression(f"{items.code}[1:]")) as item:
        writer.emit(f"{total.code} = {writer.call(function, total, item).code}")
    return total


@emitter(Term.FOLD)
def _fold(writer: CodeGenerator, node: Node) -> Expression:
    function = _function(node, at=2, arity=2)
    total = Expression(writer.name(), "", True)
    writer.emit(f"{total.code} = {writer.write(node.arguments[1]).code}")
    items = _items(writer, node)
    with writer.loop(items) as item:
        writer.emit(f"{total.code} = {writer.call(function, total, item).code}")
    return total


def _size_of(value: Any) -> int:
    """How many bytes a binary has."""
    if not d.is_ptype(value, d.BINARY):
        raise Bailout
    return len(binary_bytes(value))


RUNTIME_GLOBALS["size_of"] = _size_of


@emitter(Term.COUNT)
def _count(writer: CodeGenerator, node: Node) -> Expression:
    if len(node.arguments) == 1:
        made = returns_stream(node.arguments[0])
        value = writer.sequence(node.arguments[0]) if made else writer.write(node.arguments[0])
        if value.kind in ("array", "string"):
            return Expression(f"len({value.code})", "number")
        name = writer.assign(value).code
        return Expression(
            f"(len({name}) if {name}.__class__ is list or {name}.__class__ is str or "
            f"({name}.__class__ is dict and PTYPE not in {name}) else size_of({name}))",
            "number",
        )
    function = _function(node)
    items = _items(writer, node)
    count = writer.name()
    writer.emit(f"{count} = 0")
    with writer.loop(items) as item:
        with writer.block("try:"):
            writer.emit(f"if {_condition(writer, function, item)}: {count} += 1")
        writer.emit("except ABSENT: pass")
    return Expression(count, "number", True)


@emitter(Term.IS_EMPTY)
def _is_empty(writer: CodeGenerator, node: Node) -> Expression:
    return Expression(f"(not {_items(writer, node).code})", "bool")


# ---- aggregation and sorting -----------------------------------------------------------------------------------


def _column(writer: CodeGenerator, items: Expression, by: Node | None) -> str:
    """Emits the list of a function's or field's values, skipping missing ones."""
    if by is None:
        return items.code
    out = _list(writer)
    with writer.loop(items) as item:
        if by.constant.__class__ is str:
            item = writer.guard(item, "object")
            writer.emit(f"if {by.constant!r} in {item.code}: {out}.append({item.code}[{by.constant!r}])")
        elif is_function(by):
            with writer.block("try:"):
                writer.emit(f"{out}.append({writer.call(by, item).code})")
            writer.emit("except ABSENT: pass")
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
def _sum_or_average(writer: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) > 2:
        raise CannotGenerate
    function = "sum_of" if node.term == Term.SUM else "average_of"
    column = _column(writer, _items(writer, node), node.arguments[1] if len(node.arguments) == 2 else None)
    return Expression(f"number({function}({column}))", "number")


def _extreme(items: list[Any], values: list[Any], sign: int) -> Any:
    """The first of the items with the least or the greatest value."""
    if not items or len(values) != len(items):
        raise Bailout
    keys = order.sort_keys(values)
    return items[keys.index(min(keys) if sign < 0 else max(keys))]


def _sorted(items: list[Any], columns: list[tuple[list[Any], bool]]) -> list[Any]:
    """Sorts the items by columns of values, most significant first."""
    places = list(range(len(items)))
    for values, is_descending in reversed(columns):
        if len(values) != len(items):
            raise Bailout  # missing values have their own sort position
        places.sort(key=order.sort_keys(values).__getitem__, reverse=is_descending)
    return [items[place] for place in places]


RUNTIME_GLOBALS.update(extreme_of=_extreme, sorted_by=_sorted)


@emitter(Term.MIN, Term.MAX)
def _min_or_max(writer: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) > 2:
        raise CannotGenerate
    items = _items(writer, node)
    column = _column(writer, items, node.arguments[1] if len(node.arguments) == 2 else None)
    return Expression(f"extreme_of({items.code}, {column}, {-1 if node.term == Term.MIN else 1})")


@emitter(Term.ORDER_BY, streams=True)
def _order_by(writer: CodeGenerator, node: Node) -> Expression:
    if node.optargs or len(node.arguments) < 2:
        raise CannotGenerate
    items = _items(writer, node)
    columns = []
    for by in node.arguments[1:]:
        is_descending = by.term == Term.DESC
        column = _column(writer, items, by.arguments[0] if by.term in (Term.ASC, Term.DESC) else by)
        columns.append(f"({column}, {is_descending})")
    return Expression(f"sorted_by({items.code}, [{', '.join(columns)}])", "array")


# ---- by position -----------------------------------------------------------------------------------------------


@emitter(Term.NTH)
def _nth(writer: CodeGenerator, node: Node) -> Expression:
    index = _index_argument(writer, node)
    items = _items(writer, node)
    if returns_stream(node.arguments[0]):
        writer.emit(f"if {index} < -1: raise Unlikely")
    return Expression(f"{items.code}[{index}]")


@emitter(Term.LIMIT, Term.SKIP, streams=True)
def _limit_or_skip(writer: CodeGenerator, node: Node) -> Expression:
    index = _index_argument(writer, node)
    items = _items(writer, node).code
    writer.emit(f"if {index} < 0: raise Unlikely")
    return Expression(f"{items}[:{index}]" if node.term == Term.LIMIT else f"{items}[{index}:]", "array")


@emitter(Term.SLICE)
def _slice(writer: CodeGenerator, node: Node) -> Expression:
    """Emits a slice of a string or array. Python treats negative bounds as RethinkDB does."""
    if not 2 <= len(node.arguments) <= 3 or node.optargs:
        raise CannotGenerate
    value = writer.assign(writer.write(node.arguments[0]))
    low, high = [*(_integer(writer, argument) for argument in node.arguments[1:]), ""][:2]
    if value.kind not in ("string", "array"):
        writer.emit(f"if {value.code}.__class__ is not str and {value.code}.__class__ is not list: raise Unlikely")
    return Expression(f"{value.code}[{low}:{high}]", value.kind)


def _index_argument(writer: CodeGenerator, node: Node) -> str:
    """The second argument, which is a whole number of 32 bits."""
    if len(node.arguments) != 2 or node.optargs:
        raise CannotGenerate
    number = _integer(writer, node.arguments[1])
    if node.arguments[1].constant is MISSING:
        writer.emit(f"if not -LARGE < {number} < LARGE: raise Unlikely")
    return number


def _integer(writer: CodeGenerator, node: Node) -> str:
    """An argument that is a whole number."""
    value = writer.assign(writer.write(node))
    if node.constant.__class__ is not int:
        writer.emit(f"if {value.code}.__class__ is not int: raise Unlikely")
    return value.code
