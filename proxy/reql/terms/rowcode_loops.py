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
from rewinddb.proxy.reql.codewriter import (
    FAILED,
    NAMES,
    STREAMS,
    NoCode,
    Unlikely,
    Value,
    Writer,
    gives_rows,
    is_function,
    writes,
)
from rewinddb.proxy.reql.env import Env
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import MISSING, Node
from rewinddb.proxy.reql.terms.matching import Predicate
from rewinddb.proxy.reql.values import as_func_or_constant


def _items(writer: Writer, node: Node) -> Value:
    return writer.sequence(node.arguments[0])


def _function(node: Node, at: int = 1, arity: int = 1) -> Node:
    """Returns the term's function argument. Raises NoCode if the term has any other form."""
    if len(node.arguments) != at + 1 or node.optargs or not is_function(node.arguments[at], arity):
        raise NoCode
    return node.arguments[at]


def _list(writer: Writer) -> str:
    name = writer.name()
    writer.emit(f"{name} = []")
    return name


MOST_NUMBERS: Final = 1000  # longer ranges fall back, since only a prefix may be needed


def _numbers(low: int, high: int) -> list[int]:
    if high - low > MOST_NUMBERS:
        raise Unlikely
    return list(range(low, high))


NAMES["numbers"] = _numbers


def _range(writer: Writer, node: Node) -> Value:
    if not 1 <= len(node.arguments) <= 2:
        raise NoCode
    bounds = [_whole(writer, argument) for argument in node.arguments]
    return Value(f"numbers({', '.join(['0', *bounds][-2:])})", "array")


STREAMS[int(Term.RANGE)] = _range


@writes(Term.MAP, streams=True)
def _map(writer: Writer, node: Node) -> Value:
    """Emits a map over one array, or over several zipped to the shortest."""
    *sources, function = node.arguments
    if not sources or node.optargs or not is_function(function, len(sources)):
        raise NoCode
    items = [writer.sequence(source) for source in sources]
    if len(items) > 1:
        together = writer.hold(Value(f"[*zip({', '.join(held.code for held in items)})]", "array"))
    else:
        together = items[0]
    out = _list(writer)
    with writer.loop(together) as item:
        values = [item]
        if len(items) > 1:
            values = [Value(writer.name(), "", True) for _ in items]
            writer.emit(f"{', '.join(value.code for value in values)} = {item.code}")
        writer.emit(f"{out}.append({writer.call(function, *values).code})")
    writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Value(out, "array", True)


@writes(Term.CONCAT_MAP, streams=True)
def _concat_map(writer: Writer, node: Node) -> Value:
    function = _function(node)
    items = _items(writer, node)
    out = _list(writer)
    with writer.loop(items) as item:
        with writer.variables(function, item):
            writer.emit(f"{out} += {writer.sequence(function.arguments[0]).code}")
        writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Value(out, "array", True)


@writes(Term.UNION)
def _union(writer: Writer, node: Node) -> Value:
    """Emits a concatenation of arrays."""
    if not node.arguments or len(node.raw) > 2 or gives_rows(node):
        raise NoCode
    items = [writer.sequence(argument).code for argument in node.arguments]
    out = writer.hold(Value(f"[{', '.join(f'*{held}' for held in items)}]", "array"))
    writer.emit(f"if len({out.code}) > limit: raise Unlikely")
    return out


def _test(writer: Writer, function: Node, item: Value) -> str:
    with writer.variables(function, item):
        return writer.condition(function.arguments[0])


def _condition(writer: Writer, function: Node, item: Value) -> str:
    if function.arguments[0].term in (Term.MAKE_OBJ, Term.DATUM):
        raise NoCode  # a pattern
    return _test(writer, function, item)


def _keeper(env: Env, pattern: Any) -> Any:
    """Returns a filter function for a loop-invariant pattern."""
    return None if pattern is FAILED else Predicate(as_func_or_constant(env, pattern)).keep


NAMES["keeper"] = _keeper


@writes(Term.FILTER, streams=True)
def _filter(writer: Writer, node: Node) -> Value:
    default = node.raw[2].get("default") if len(node.raw) > 2 else False
    if default.__class__ is not bool or len(node.arguments) != 2:
        raise NoCode
    if not default and node.arguments[1].term != Term.FUNC and writer.is_fixed(node.arguments[1]):
        items = _items(writer, node)
        writer.takes_turns = True
        keep = writer.before(f"keeper(env, {writer.write(node.arguments[1]).code})")
        return Value(f"{keep}({items.code})", "array")
    function = _function(node)
    items = _items(writer, node)
    out = _list(writer)
    with writer.loop(items) as item:
        with writer.block("try:"):
            writer.emit(f"if {_condition(writer, function, item)}: {out}.append({item.code})")
        writer.emit(f"except ABSENT: {f'{out}.append({item.code})' if default else 'pass'}")
    writer.emit(f"if len({out}) > limit: raise Unlikely")
    return Value(out, "array", True)


def _is_among(wanted: Any, items: list[Any]) -> bool:
    """Whether an array has the value."""
    if wanted.__class__ is str:
        return wanted in items
    return any(order.equal(wanted, item) for item in items)


def _are_among(wanted: list[Any], items: list[Any]) -> bool:
    """Whether the array has all the values, counting duplicates."""
    keys = list(map(order.hashable_key, items))
    left = list(map(order.hashable_key, wanted))
    return all(keys.count(key) >= left.count(key) for key in left)


NAMES.update(is_among=_is_among, are_among=_are_among)


@writes(Term.CONTAINS)
def _contains(writer: Writer, node: Node) -> Value:
    if len(node.arguments) < 2:
        raise NoCode
    wanted = node.arguments[1]
    if len(node.arguments) > 2:
        values = ", ".join(writer.write(argument).code for argument in node.arguments[1:])
        return Value(f"are_among([{values}], {_items(writer, node).code})", "bool")
    if wanted.term != Term.FUNC:
        value = writer.write(wanted)
        return Value(f"is_among({value.code}, {_items(writer, node).code})", "bool")
    function = _function(node)
    items = _items(writer, node)
    found = writer.name()
    writer.emit(f"{found} = False")
    with writer.loop(items) as item, writer.block(f"if {_test(writer, function, item)}:"):
        writer.emit(f"{found} = True")
        writer.emit("break")
    return Value(found, "bool", True)


def _offsets_in(items: list[Any], wanted: Any) -> list[int]:
    return [at for at, item in enumerate(items) if order.equal(item, wanted)]


def _offsets_by(writer: Writer, node: Node) -> Value:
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
    return Value(out, "array", True)


@writes(Term.OFFSETS_OF)
def _offsets_of(writer: Writer, node: Node) -> Value:
    if len(node.arguments) != 2:
        raise NoCode
    if node.arguments[1].term == Term.FUNC:
        return _offsets_by(writer, node)
    items, wanted = (writer.hold(writer.write(argument)) for argument in node.arguments)
    return Value(f"offsets_in({writer.need(items, 'array').code}, {wanted.code})", "array")


def _keys_of(others: Any) -> frozenset[Any]:
    """Returns the key set for `_without`, or _NO_KEYS for a non-array."""
    return frozenset(map(order.hashable_key, others)) if others.__class__ is list else _NO_KEYS


_NO_KEYS: Final[frozenset[Any]] = frozenset({object()})


def _without(items: list[Any], keys: frozenset[Any]) -> list[Any]:
    if keys is _NO_KEYS:
        raise Unlikely
    return [item for item in items if order.hashable_key(item) not in keys]


NAMES.update(offsets_in=_offsets_in, keys_of=_keys_of, without=_without)


@writes(Term.DIFFERENCE, streams=True)
def _difference(writer: Writer, node: Node) -> Value:
    """Emits `difference` with a loop-invariant second array."""
    if len(node.arguments) != 2 or not writer.is_fixed(node.arguments[1]):
        raise NoCode
    items = _items(writer, node)
    keys = writer.before(f"keys_of({writer.before(f'beforehand(env, {writer.known(node.arguments[1].run)})')})")
    return Value(f"without({items.code}, {keys})", "array")


@writes(Term.REDUCE)
def _reduce(writer: Writer, node: Node) -> Value:
    function = _function(node, arity=2)
    items = _items(writer, node)
    writer.emit(f"if not {items.code}: raise Absent")
    total = Value(writer.name(), "", True)
    writer.emit(f"{total.code} = {items.code}[0]")
    with writer.loop(Value(f"{items.code}[1:]")) as item:
        writer.emit(f"{total.code} = {writer.call(function, total, item).code}")
    return total


@writes(Term.FOLD)
def _fold(writer: Writer, node: Node) -> Value:
    function = _function(node, at=2, arity=2)
    total = Value(writer.name(), "", True)
    writer.emit(f"{total.code} = {writer.write(node.arguments[1]).code}")
    items = _items(writer, node)
    with writer.loop(items) as item:
        writer.emit(f"{total.code} = {writer.call(function, total, item).code}")
    return total


def _size_of(value: Any) -> int:
    """How many bytes a binary has."""
    if not d.is_ptype(value, d.BINARY):
        raise Unlikely
    return len(binary_bytes(value))


NAMES["size_of"] = _size_of


@writes(Term.COUNT)
def _count(writer: Writer, node: Node) -> Value:
    if len(node.arguments) == 1:
        made = gives_rows(node.arguments[0])
        value = writer.sequence(node.arguments[0]) if made else writer.write(node.arguments[0])
        if value.kind in ("array", "string"):
            return Value(f"len({value.code})", "number")
        name = writer.hold(value).code
        return Value(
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
    return Value(count, "number", True)


@writes(Term.IS_EMPTY)
def _is_empty(writer: Writer, node: Node) -> Value:
    return Value(f"(not {_items(writer, node).code})", "bool")


# ---- aggregation and sorting -----------------------------------------------------------------------------------


def _column(writer: Writer, items: Value, by: Node | None) -> str:
    """Emits the list of a function's or field's values, skipping missing ones."""
    if by is None:
        return items.code
    out = _list(writer)
    with writer.loop(items) as item:
        if by.constant.__class__ is str:
            item = writer.need(item, "object")
            writer.emit(f"if {by.constant!r} in {item.code}: {out}.append({item.code}[{by.constant!r}])")
        elif is_function(by):
            with writer.block("try:"):
                writer.emit(f"{out}.append({writer.call(by, item).code})")
            writer.emit("except ABSENT: pass")
        else:
            raise NoCode
    return out


_NUMBERS: Final = frozenset((int, float))


def _sum(numbers: list[Any]) -> Any:
    """Adds from left to right in floating point, like the general path. Python's `sum` rounds differently."""
    if not set(map(type, numbers)) <= _NUMBERS:
        numbers = [number for number in numbers if number is not None]
        if not set(map(type, numbers)) <= _NUMBERS:
            raise Unlikely
    return reduce(add, numbers, 0.0)


def _average(numbers: list[Any]) -> Any:
    if not numbers or None in numbers:
        raise Unlikely
    return _sum(numbers) / len(numbers)


NAMES.update(sum_of=_sum, average_of=_average)


@writes(Term.SUM, Term.AVG)
def _sum_or_average(writer: Writer, node: Node) -> Value:
    if node.optargs or len(node.arguments) > 2:
        raise NoCode
    function = "sum_of" if node.term == Term.SUM else "average_of"
    column = _column(writer, _items(writer, node), node.arguments[1] if len(node.arguments) == 2 else None)
    return Value(f"number({function}({column}))", "number")


def _extreme(items: list[Any], values: list[Any], sign: int) -> Any:
    """The first of the items with the least or the greatest value."""
    if not items or len(values) != len(items):
        raise Unlikely
    keys = order.sort_keys(values)
    return items[keys.index(min(keys) if sign < 0 else max(keys))]


def _sorted(items: list[Any], columns: list[tuple[list[Any], bool]]) -> list[Any]:
    """Sorts the items by columns of values, most significant first."""
    places = list(range(len(items)))
    for values, is_descending in reversed(columns):
        if len(values) != len(items):
            raise Unlikely  # missing values have their own sort position
        places.sort(key=order.sort_keys(values).__getitem__, reverse=is_descending)
    return [items[place] for place in places]


NAMES.update(extreme_of=_extreme, sorted_by=_sorted)


@writes(Term.MIN, Term.MAX)
def _least_or_greatest(writer: Writer, node: Node) -> Value:
    if node.optargs or len(node.arguments) > 2:
        raise NoCode
    items = _items(writer, node)
    column = _column(writer, items, node.arguments[1] if len(node.arguments) == 2 else None)
    return Value(f"extreme_of({items.code}, {column}, {-1 if node.term == Term.MIN else 1})")


@writes(Term.ORDER_BY, streams=True)
def _order_by(writer: Writer, node: Node) -> Value:
    if node.optargs or len(node.arguments) < 2:
        raise NoCode
    items = _items(writer, node)
    columns = []
    for by in node.arguments[1:]:
        is_descending = by.term == Term.DESC
        column = _column(writer, items, by.arguments[0] if by.term in (Term.ASC, Term.DESC) else by)
        columns.append(f"({column}, {is_descending})")
    return Value(f"sorted_by({items.code}, [{', '.join(columns)}])", "array")


# ---- by position -----------------------------------------------------------------------------------------------


@writes(Term.NTH)
def _nth(writer: Writer, node: Node) -> Value:
    index = _second(writer, node)
    items = _items(writer, node)
    if gives_rows(node.arguments[0]):
        writer.emit(f"if {index} < -1: raise Unlikely")
    return Value(f"{items.code}[{index}]")


@writes(Term.LIMIT, Term.SKIP, streams=True)
def _part(writer: Writer, node: Node) -> Value:
    index = _second(writer, node)
    items = _items(writer, node).code
    writer.emit(f"if {index} < 0: raise Unlikely")
    return Value(f"{items}[:{index}]" if node.term == Term.LIMIT else f"{items}[{index}:]", "array")


@writes(Term.SLICE)
def _slice(writer: Writer, node: Node) -> Value:
    """Emits a slice of a string or array. Python treats negative bounds as RethinkDB does."""
    if not 2 <= len(node.arguments) <= 3 or node.optargs:
        raise NoCode
    value = writer.hold(writer.write(node.arguments[0]))
    low, high = [*(_whole(writer, argument) for argument in node.arguments[1:]), ""][:2]
    if value.kind not in ("string", "array"):
        writer.emit(f"if {value.code}.__class__ is not str and {value.code}.__class__ is not list: raise Unlikely")
    return Value(f"{value.code}[{low}:{high}]", value.kind)


def _second(writer: Writer, node: Node) -> str:
    """The second argument, which is a whole number of 32 bits."""
    if len(node.arguments) != 2 or node.optargs:
        raise NoCode
    number = _whole(writer, node.arguments[1])
    if node.arguments[1].constant is MISSING:
        writer.emit(f"if not -LARGE < {number} < LARGE: raise Unlikely")
    return number


def _whole(writer: Writer, node: Node) -> str:
    """An argument that is a whole number."""
    value = writer.hold(writer.write(node))
    if node.constant.__class__ is not int:
        writer.emit(f"if {value.code}.__class__ is not int: raise Unlikely")
    return value.code
