"""Generated code for random row functions matches the closures, including errors and backtraces."""

from collections.abc import Callable
from typing import Any

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlError
from rewinddb.reql.compilation.index_functions import compile_function
from rewinddb.reql.runtime.row_code import USE_FALLBACK, reduce_code, row_code
from rewinddb.reql.runtime.values import begin_row
from tests.example_counts import examples

FIELDS = st.sampled_from(["a", "b", "c"])
TIMES = st.integers(0, 3).map(lambda day: {"$reql_type$": "TIME", "epoch_time": day * 86_400, "timezone": "+02:00"})
SCALARS = st.one_of(
    st.none(), st.booleans(), st.integers(-3, 3), st.sampled_from([0.5, -0.0, 2**53, "", "x", "Yy z", "é", "7"]), TIMES
)
DATA = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(FIELDS, inner, max_size=3), max_leaves=8
)
ROWS = st.lists(st.dictionaries(FIELDS, DATA, min_size=1), min_size=1, max_size=6)

OF_TWO: list[Callable[[Any, Any], Any]] = [
    lambda x, y: x + y, lambda x, y: x - y, lambda x, y: x * y, lambda x, y: x / y, lambda x, y: x % y,
    lambda x, y: x == y, lambda x, y: x != y, lambda x, y: x < y, lambda x, y: x >= y, r.and_, r.or_,
    lambda x, y: x.default(y), lambda x, y: x.contains(y), lambda x, y: x.append(y), lambda x, y: x.set_union(y),
    lambda x, y: x.set_difference(y), lambda x, y: x.merge(y), lambda x, y: x.split(y), lambda x, y: x.match(y),
    lambda x, y: x.during(y, y), lambda x, y: x.difference(y), lambda x, y: x.offsets_of(y), lambda x, y: x[y],
    lambda x, y: r.map(x, y, lambda one, other: [one, other]), lambda x, y: x.filter({"a": y}),
    lambda x, y: r.range(x).map(lambda n: [n, y]).coerce_to("array"), lambda x, y: x.merge({"a": y}),
    lambda x, y: x.union(y), lambda x, y: x.filter(lambda item: item["a"] == y, default=True),
]  # fmt: skip
OF_ONE: list[Callable[[Any, str], Any]] = [
    lambda x, field: x[field], lambda x, _: x[0], lambda x, _: x[-1], lambda x, _: x.nth(1), lambda x, _: x.count(),
    lambda x, _: ~x, lambda x, field: x.has_fields(field), lambda x, field: x.pluck(field), lambda x, _: x.keys(),
    lambda x, field: x.without(field), lambda x, _: x.upcase(), lambda x, _: x.to_json_string(), lambda x, _: x.day(),
    lambda x, _: x.coerce_to("string"), lambda x, _: x.coerce_to("number"), lambda x, _: x.type_of(),
    lambda x, _: x.date(), lambda x, _: x.to_iso8601(), lambda x, _: x.sum(), lambda x, field: x.avg(field),
    lambda x, _: x.min(), lambda x, field: x.max(field), lambda x, _: x.distinct(), lambda x, _: x.is_empty(),
    lambda x, _: x.limit(1), lambda x, _: x.skip(1), lambda x, _: x.slice(0, 1), lambda x, _: x.floor(),
    lambda x, _: x.round(), lambda x, _: x.coerce_to("array"), lambda x, field: x.pluck({field: "a"}, "b"),
    lambda x, field: x.without({field: "a"}, "b"),
    lambda x, field: x.order_by(field), lambda x, field: x.order_by(r.desc(field), "a"),
    lambda x, field: x.sum(field), lambda x, _: x.coerce_to("object"), lambda x, _: x.slice(-2),
    lambda x, field: x.merge({field: 1}), lambda x, _: x.match("x|^Y"), lambda x, _: x.match("(?i)Y"),
]  # fmt: skip

Draw = Callable[[st.SearchStrategy[Any]], Any]


class Functions:
    """Draws expressions over the variables that are in scope."""

    def __init__(self, draw: Draw) -> None:
        self._draw = draw

    def expression(self, scope: list[Any], depth: int) -> Any:
        draw = self._draw
        if depth == 0 or draw(st.integers(0, 4)) == 0:
            return self._leaf(scope)
        return draw(st.sampled_from([self._pair, self._single, self._loop, self._choice, self._made]))(scope, depth - 1)

    def _leaf(self, scope: list[Any]) -> Any:
        draw = self._draw
        if draw(st.integers(0, 4)) == 0:
            return r.expr(draw(st.sampled_from([None, True, 0, 1, 2.5, "x", [1, "x"], {"a": 1}])))
        variable = draw(st.sampled_from(scope))
        return variable if draw(st.integers(0, 3)) == 0 else variable[draw(FIELDS)]

    def _pair(self, scope: list[Any], depth: int) -> Any:
        left, right = self.expression(scope, depth), self.expression(scope, depth)
        build: Callable[[Any, Any], Any] = self._draw(st.sampled_from(OF_TWO))
        return build(left, right)

    def _single(self, scope: list[Any], depth: int) -> Any:
        value, field = self.expression(scope, depth), self._draw(FIELDS)
        build: Callable[[Any, str], Any] = self._draw(st.sampled_from(OF_ONE))
        return build(value, field)

    def _loop(self, scope: list[Any], depth: int) -> Any:
        items = self.expression(scope, depth)

        def body(*variables: Any) -> Any:
            return self.expression([*scope, *variables], depth)

        name = self._draw(
            st.sampled_from(
                ["map", "filter", "contains", "count", "concat_map", "sum", "max", "reduce", "fold", "do", "offsets_of"]
            )
        )
        if name == "fold":
            return items.fold(0, lambda total, item: body(total, item))
        if name == "reduce":
            return items.reduce(lambda one, other: body(one, other))
        return getattr(items, name)(lambda item: body(item))

    def _choice(self, scope: list[Any], depth: int) -> Any:
        return r.branch(*(self.expression(scope, depth) for _ in range(3)))

    def _made(self, scope: list[Any], depth: int) -> Any:
        one, other = self.expression(scope, depth), self.expression(scope, depth)
        return self._draw(st.sampled_from([r.expr([one, other]), r.expr({"a": one, "b": other})]))


def outcome(call: Any, *arguments: Any) -> Any:
    try:
        return repr(call(*arguments))
    except ReqlError as error:
        return type(error).__name__, error.message, error.path


def compiled(make: Any) -> Any:
    return compile_function(orjson.loads(ReQLEncoder().encode(r.expr(make))))


@pytest.mark.slow
@settings(max_examples=examples(200))
@given(st.data(), ROWS)
def test_generated_code_matches_closures(data: st.DataObject, rows: list[Any]) -> None:
    functions = Functions(data.draw)
    function = compiled(lambda row: functions.expression([row], 4))
    assert function.body is not None
    code = row_code(function.body, function.slots[0])
    if code is None:
        return
    for row in rows:
        begin_row(function)
        expected = outcome(function.datum, row)
        assert outcome(lambda row: code.each([row], function.env, function.datum, USE_FALLBACK)[0][0], row) == expected
        kept, fallback_count = code.keep([row], function.env, lambda row: False, USE_FALLBACK)
        assert fallback_count or bool(kept) == (expected not in ("None", "False"))


@pytest.mark.slow
@settings(max_examples=examples(100))
@given(st.data(), ROWS)
def test_generated_reduce_matches_closures(data: st.DataObject, rows: list[Any]) -> None:
    functions = Functions(data.draw)
    function = compiled(lambda total, row: functions.expression([total, row], 3))
    code = reduce_code(function.compiled_body, *function.slots)
    if code is None:
        return

    def by_closures() -> Any:
        total: Any = 0
        for row in rows:
            total = function.datum(total, row)
        return total

    begin_row(function)
    expected = outcome(by_closures)
    assert outcome(code, rows, function.env, function.datum, 0) == expected
