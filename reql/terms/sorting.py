"""In-memory sorting of rows by ascending or descending functions (order_util.cc).

Rows are normally sorted by precomputed native keys. If a function fails, they are compared pairwise as in RethinkDB, so
that it is evaluated only where the order depends on it.
"""

from collections.abc import Callable
from functools import cmp_to_key
from typing import Any, NamedTuple

from rewinddb.model.errors import ReqlError, ReqlNonExistenceError
from rewinddb.model.pacing import MaybeYield, sort_stepwise, stepwise
from rewinddb.model.values import order
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.registry import CONSTANT_NOW, SINGLE_SERVER, fail
from rewinddb.reql.terms.fields import ABSENT, each_or, func_or_field


class SortKey(NamedTuple):
    """One sort key. Rows for which `func` has no value sort first, or last if descending."""

    func: Func
    descending: bool


def value_node(node: Node) -> Node:
    """Returns an argument's node without its `asc` or `desc` wrapper."""
    return node.arguments[0] if node.term in (Term.ASC, Term.DESC) else node


def evaluate_sort_keys(env: Env, nodes: list[Node]) -> list[SortKey]:
    """Evaluates the sort key arguments. Errors without a path belong to the term itself."""
    out = []
    for node in nodes:
        reject_args(node)
        value = node.run(env)
        source = value_node(node)
        try:
            func = func_or_field(env, value, source.path[:-1], source.path[-1])  # type: ignore[arg-type]
        except ReqlError as error:
            if error.path is None:
                error.path = source.path
            raise
        if func.determinism & ~(CONSTANT_NOW | SINGLE_SERVER):
            fail("Sorting by a non-deterministic function is not supported.")
        out.append(SortKey(func, node.term == Term.DESC))
    return out


def reject_args(node: Node) -> None:
    if node.term == Term.ARGS:
        fail("r.args is not supported in an order_by or union command yet.")


class Sorter:
    """Sorts rows, computing their keys as they are added.

    Args:
        count: Only this many leading rows are needed, so most others are discarded early.
        decode: Recovers a row from the form in which it is kept.
    """

    __slots__ = ("_columns", "_count", "_decode", "_kept", "_sort_keys")

    def __init__(
        self, sort_keys: list[SortKey], count: int | None = None, decode: Callable[[Any], Any] | None = None
    ) -> None:
        self._sort_keys = sort_keys
        self._count = count
        self._decode = decode
        self._kept: list[Any] = []
        self._columns: list[list[Any]] | None = [[] for _ in sort_keys]

    def add_rows(self, rows: Rows, kept: list[Any]) -> None:
        """Adds rows, with what to keep of each."""
        self._kept += kept
        if self._columns is not None:
            try:
                for column, sort_key in zip(self._columns, self._sort_keys, strict=True):
                    column += each_or(sort_key.func, rows, ABSENT)
            except ReqlError:
                self._columns = None  # compare pairwise instead; the failing key may never be needed
        if self._count is not None and len(self._kept) > 2 * self._count + 1024 and self._columns is not None:
            self._cut(self._order()[: self._count])

    @property
    def is_plain(self) -> bool:
        """Whether no function has failed, so that it does not matter which rows are compared."""
        return self._columns is not None

    def rows(self) -> list[Any]:
        """Returns the kept rows in order. The sort is stable."""
        kept = self._kept
        if len(kept) < 2:
            ordered = list(kept)
        elif self._columns is None:
            ordered = sort_pairwise(kept, self._sort_keys, self._decode)
        else:
            ordered = [kept[index] for index in self._order()]
        return ordered if self._count is None else ordered[: self._count]

    def _order(self) -> list[int]:
        assert self._columns is not None
        indexes = list(range(len(self._kept)))
        for column, sort_key in zip(reversed(self._columns), reversed(self._sort_keys), strict=True):
            pace = sort_key.func.env.pace
            sort_stepwise(indexes, _keys(column, pace), pace, reverse=sort_key.descending)
        return indexes

    def _cut(self, indexes: list[int]) -> None:
        assert self._columns is not None
        self._kept = [self._kept[index] for index in indexes]
        self._columns = [[column[index] for index in indexes] for column in self._columns]


def sort_rows(rows: Rows, sort_keys: list[SortKey]) -> Rows:
    sorter = Sorter(sort_keys)
    sorter.add_rows(rows, rows)
    return sorter.rows()


def _keys(values: list[Any], pace: MaybeYield) -> Any:
    if ABSENT not in values:
        return order.sort_keys(values, pace)
    following = iter(order.sort_keys([value for value in values if value is not ABSENT], pace))
    return [(0,) if value is ABSENT else (1, next(following)) for value in stepwise(values, pace)]


def compare_rows(sort_keys: list[SortKey]) -> Callable[[Any, Any], int]:
    """Returns a row comparator that evaluates the sort functions only as far as needed."""

    def compare(left: Any, right: Any) -> int:
        for func, descending in sort_keys:
            func.env.pace()
            first, second = _value(func, left), _value(func, right)
            if first is ABSENT or second is ABSENT:
                sign = (second is ABSENT) - (first is ABSENT)
            else:
                sign = order.compare(first, second, func.env.pace)
            if sign:
                return -sign if descending else sign
        return 0

    return compare


def _value(func: Func, row: Any) -> Any:
    try:
        return func.datum(row)
    except ReqlNonExistenceError:
        return ABSENT


def sort_pairwise(kept: list[Any], sort_keys: list[SortKey], decode: Callable[[Any], Any] | None = None) -> list[Any]:
    """Sorts the kept rows with pairwise comparisons."""
    compare = compare_rows(sort_keys)
    if decode is None:
        return sorted(kept, key=cmp_to_key(compare))
    rows = [decode(item) for item in kept]

    def compare_indexes(left: int, right: int) -> int:
        return compare(rows[left], rows[right])

    return [kept[index] for index in sorted(range(len(rows)), key=cmp_to_key(compare_indexes))]
