"""Array terms: inserting, changing and removing elements, and set operations (terms/arr.cc).

Input arrays are never modified. Positions between elements (insert_at, splice_at) range one further than positions of
elements (change_at, delete_at); negative ones count from the end.
"""

from functools import partial
from itertools import compress
from operator import not_
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, Path, ReqlError, ReqlNonExistenceError
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.reql.compilation.call_runners import call_runner
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.runtime.values import as_datum, check_array_size, wrong_kind
from rewinddb.reql.streams.operations import RowOperation, Rows
from rewinddb.reql.streams.positional_access import resolve_index
from rewinddb.reql.streams.row_sources import as_stream, grouped_value, preserve_selection, to_list
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node, convert_argument, producer_path
from rewinddb.reql.syntax.registry import TermSpec, fail, fail_non_existence, special, term
from rewinddb.reql.syntax.traits import ALL, CHEAP, INLINABLE, PROPAGATES_ROWS, SIZE_OF_ALL, SIZE_OF_FIRST

_binary_term: Final = partial(term, takes=(as_datum, as_datum), lifts=ALL, result_kind="array")


def _array(env: Env, value: Any) -> list[Any]:
    """Like `as_array`, but blames the term itself for a type error, as RethinkDB does here."""
    d.expect(value, "ARRAY")
    return value  # type: ignore[no-any-return]


def _as_array(env: Env, value: Any) -> list[Any]:
    """`_array` as an argument converter, so that it fails before later arguments are evaluated."""
    return convert_argument(_array, env, as_datum(env, value), THE_TERM)  # type: ignore[no-any-return]


def _as_index(env: Env, value: Any) -> int:
    return convert_argument(_index, env, as_datum(env, value), THE_TERM)  # type: ignore[no-any-return]


def _size_checked(env: Env, items: list[Any]) -> list[Any]:
    check_array_size(env, len(items))
    return items


# ---- elements --------------------------------------------------------------------------------------------------


@_binary_term(Term.APPEND, "append", "2", traits=CHEAP | INLINABLE | SIZE_OF_ALL)
def append(env: Env, array: Any, item: Any) -> list[Any]:
    return _size_checked(env, [*_array(env, array), item])


@_binary_term(Term.PREPEND, "prepend", "2", traits=CHEAP | INLINABLE | SIZE_OF_ALL)
def prepend(env: Env, array: Any, item: Any) -> list[Any]:
    return _size_checked(env, [item, *_array(env, array)])


def _index(env: Env, value: Any) -> int:
    d.expect(value, "NUMBER")
    return d.to_int(value)


def _out_of_bounds(position: int, size: int) -> None:
    fail_non_existence(f"Index `{position}` out of bounds for array of size: `{size}`.")


def _insertion_index(array: list[Any], index: int) -> int:
    """Resolves an index to a position between elements."""
    size = len(array)
    position = resolve_index(index, size + 1)
    if position > size:
        _out_of_bounds(position, size)
    return position


def _element_index(array: list[Any], index: int) -> int:
    """Resolves an index to an existing element."""
    size = len(array)
    position = resolve_index(index, size)
    if position >= size:
        _out_of_bounds(position, size)
    return position


@term(Term.INSERT_AT, "insert_at", "3", takes=(_as_array, _as_index, as_datum), traits=SIZE_OF_ALL, lifts=ALL)
def insert_at(env: Env, array: list[Any], index: int, item: Any) -> list[Any]:
    position = _insertion_index(array, index)
    return _size_checked(env, [*array[:position], item, *array[position:]])


@term(Term.SPLICE_AT, "splice_at", "3", takes=(_as_array, _as_index, as_datum), traits=SIZE_OF_ALL, lifts=ALL)
def splice_at(env: Env, array: list[Any], index: int, items: Any) -> list[Any]:
    position = _insertion_index(array, index)
    return _size_checked(env, [*array[:position], *_array(env, items), *array[position:]])


@term(Term.CHANGE_AT, "change_at", "3", takes=(_as_array, _as_index, as_datum), traits=SIZE_OF_ALL, lifts=ALL)
def change_at(env: Env, array: list[Any], index: int, item: Any) -> list[Any]:
    position = _element_index(array, index)
    return [*array[:position], item, *array[position + 1 :]]


@term(Term.DELETE_AT, "delete_at", "2..3", takes=(_as_array, _as_index, _as_index), traits=SIZE_OF_FIRST, lifts=ALL)
def delete_at(env: Env, array: list[Any], index: int, *end: int) -> list[Any]:
    """Removes one element, or those in [index, end)."""
    if not end:
        position = _element_index(array, index)
        return [*array[:position], *array[position + 1 :]]
    size = len(array)
    first, last = resolve_index(index, size), resolve_index(end[0], size)
    for bound in (first, last):
        if bound > size:
            _out_of_bounds(bound, size)
    if first > last:
        fail(f"Start index `{first}` is greater than end index `{last}`.")
    return [*array[:first], *array[last:]]


# ---- arrays as sets --------------------------------------------------------------------------------------------


def _by_key(env: Env, items: list[Any]) -> dict[Any, Any]:
    """Maps the hashable key of each distinct item to its first occurrence, in their order."""
    keys = order.hashable_keys(items, env.pace)
    found = dict.fromkeys(keys)
    found.update(zip(reversed(keys), reversed(items), strict=True))  # equal times may differ in their zones
    return found


@_binary_term(Term.SET_INSERT, "set_insert", "2", traits=CHEAP | INLINABLE | SIZE_OF_ALL)
def set_insert(env: Env, array: Any, item: Any) -> list[Any]:
    return _size_checked(env, list(_by_key(env, [*_array(env, array), item]).values()))


@_binary_term(Term.SET_UNION, "set_union", "2", traits=CHEAP | INLINABLE | SIZE_OF_ALL)
def set_union(env: Env, left: Any, right: Any) -> list[Any]:
    return _size_checked(env, list(_by_key(env, [*_array(env, left), *_array(env, right)]).values()))


@_binary_term(Term.SET_INTERSECTION, "set_intersection", "2", traits=CHEAP | INLINABLE | SIZE_OF_ALL)
def set_intersection(env: Env, left: Any, right: Any) -> list[Any]:
    """The elements of both, in the order of the second."""
    common = set(order.hashable_keys(_array(env, left), env.pace))
    found = _by_key(env, _array(env, right))
    return list(compress(stepwise(found.values(), env.pace), map(common.__contains__, found)))


@_binary_term(Term.SET_DIFFERENCE, "set_difference", "2", traits=CHEAP | INLINABLE | SIZE_OF_FIRST)
def set_difference(env: Env, left: Any, right: Any) -> list[Any]:
    array = _array(env, left)
    left_out = set(order.hashable_keys(_array(env, right), env.pace))
    found = _by_key(env, array)
    return list(compress(stepwise(found.values(), env.pace), map(not_, map(left_out.__contains__, found))))


@special(Term.DIFFERENCE, "difference", "2", traits=PROPAGATES_ROWS | INLINABLE | SIZE_OF_FIRST, lifts=ALL)
def difference(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Returns the elements of a sequence that are not in another one, keeping duplicates.

    It is a filter (terms/rewrites.cc): the other sequence is evaluated only when the first row arrives, and a
    non-existence error in it filters out all rows.
    """
    node = compiler.compile_call(_DIFFERENCE, raw, path)
    if all(argument.term != Term.ARGS for argument in node.arguments):
        first, second = node.arguments
        later = Node(lambda env: partial(_others, env, second, path), second.term, second.path, second.raw)
        node.run = call_runner(_DIFFERENCE, [first, later], {}, path, has_args=False)
    return node


def _others(env: Env, node: Node, path: Path) -> Any:
    value = node.run(env)
    try:
        if grouped_value(env, value) is not None:
            raise wrong_kind("DATUM", Grouped())
        return to_list(env, as_stream(env, value))
    except ReqlError as error:
        if error.path is None:
            error.path = producer_path(env, node) if error.at == 0 else path
        raise


def _without(env: Env, value: Any, others: Any) -> Any:
    left_out: set[Any] = set()
    is_known = False

    def apply(env: Env, rows: Rows) -> Rows:
        nonlocal is_known
        if rows and not is_known:
            try:
                given = others() if others.__class__ is partial else to_list(env, as_stream(env, others))
            except ReqlNonExistenceError:
                return []
            left_out.update(order.hashable_keys(given, env.pace))
            is_known = True
        return list(compress(rows, map(not_, map(left_out.__contains__, order.hashable_keys(rows, env.pace)))))

    operation = RowOperation("filter", (), apply)
    return preserve_selection(value, as_stream(env, value).add(operation), env, operation)


_DIFFERENCE: Final = TermSpec(Term.DIFFERENCE, "difference", 2, 2, grouped="stream", body=_without)
