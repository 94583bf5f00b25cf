"""Generated row code matches the closures for every kind of row, including errors."""

from typing import Any

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.catalog import Index
from rewinddb.model.errors import ReqlError
from rewinddb.model.values import keys
from rewinddb.model.values.datum import dumps
from rewinddb.reql.compilation.index_functions import compile_function, index_function
from rewinddb.reql.runtime.row_code import MIN_ROWS, USE_FALLBACK, row_code
from rewinddb.reql.runtime.values import Func, begin_row

TIME = {"$reql_type$": "TIME", "epoch_time": 5, "timezone": "+00:00"}
VALUES: list[Any] = [
    None, True, False, 0, 1, 30, -2, 2.5, -0.0, 2**53, 1e308, "", "a", "Oslo", "x.y.z", "\0é", [], [1, "a"],
    [3, 1, 2.5], ["b", "a", "b"], [None, 2], {}, {"b": 1}, {"b": {"c": 2}}, TIME,
    [{"b": 3, "c": "x"}, {"b": 1, "c": "y"}],
    [{"b": 2}, {"c": 1}, None], [TIME], [[1], [2, 3]],
]  # fmt: skip
ABSENT = object()
EACH = [*VALUES, ABSENT]
ROWS: list[Any] = [
    {key: value for key, value in (("a", a), ("b", EACH[(at + step) % len(EACH)])) if value is not ABSENT}
    for at, a in enumerate(EACH)
    for step in (0, 1, 5, 8, 13, 21)
]
ROWS += [None, 3, "text", [], [{"a": 1}], TIME, {**TIME, "a": 1}]


def nested(value: Any, levels: int) -> Any:
    return value if levels == 0 else r.expr([nested(value, levels - 1)])


GENERATED = {
    "a field": lambda row: row["a"],
    "get_field": lambda row: row.get_field("b"),
    "a field of a field": lambda row: row["a"]["b"],
    "several fields": lambda row: row.has_fields("a", "b"),
    "a default": lambda row: row["a"].default(7),
    "equal": lambda row: row["a"] == row["b"],
    "not equal": lambda row: row["a"] != "Oslo",
    "less": lambda row: row["a"] < row["b"],
    "at most": lambda row: row["a"] <= 30,
    "greater": lambda row: row["a"] > 2.5,
    "at least": lambda row: row["a"] >= "Oslo",
    "a literal on the left": lambda row: r.lt(1, row["a"]),
    "compared with a sum": lambda row: row["a"] > row["b"] + 1,
    "and": lambda row: (row["a"] > 1) & (row["b"] == "Oslo"),
    "or": lambda row: (row["a"] > 1) | (row["b"] == "Oslo"),
    "not": lambda row: ~(row["a"] > 1),
    "not of any value": lambda row: ~row["a"],
    "plus": lambda row: row["a"] + row["b"],
    "minus": lambda row: row["a"] - row["b"],
    "times": lambda row: row["a"] * row["b"],
    "divided": lambda row: row["a"] / row["b"],
    "parts": lambda row: row["a"].split("."),
    "parts by a field": lambda row: row["a"].split(row["b"]),
    "how many parts": lambda row: row["a"].split(".").count(),
    "how many": lambda row: row["a"].count(),
    "an array": lambda row: [row["a"], row["b"], 1],
    "an object": lambda row: {"x": row["a"], "y": row["b"] == 1},
    "the row": lambda row: row,
    "a substring": lambda row: row["a"].slice(0, 1),
    "three in a sum": lambda row: r.add(row["a"], row["b"], 1),
    "three in order": lambda row: r.lt(row["a"], row["b"], 40),
    "a deep one": lambda row: nested(row["a"], 20),
    "a very deep one": lambda row: nested(row["a"], 60),
    "an element": lambda row: row["a"][0],
    "the last element": lambda row: row["a"][-1],
    "nth": lambda row: row["a"].nth(1),
    "as a text": lambda row: row["a"].coerce_to("string"),
    "as a number": lambda row: row["a"].coerce_to("number"),
    "texts put together": lambda row: r.expr("<") + row["a"] + row["b"].coerce_to("string"),
    "offsets": lambda row: row["a"].offsets_of(row["b"]),
    "offsets of a literal": lambda row: row["a"].offsets_of("a"),
    "difference": lambda row: row["a"].difference([1, "a", {"b": 2}]),
    "an element by a field": lambda row: row["a"][row["b"]],
    "a part that no row changes": lambda row: row["a"] == r.expr([1, "a"]).append(2).nth(0),
    "a part that no row changes, and fails": lambda row: r.branch(row["a"] == 1, r.error("no"), row["b"]),
    "a choice among what no row changes": lambda row: r.expr({"a": 7, "x": 8})[row["a"]],
    "a remainder": lambda row: row["a"] % row["b"],
    "rounded": lambda row: [row["a"].floor(), row["a"].ceil(), row["a"].round()],
    "a default of a field in a field": lambda row: row["a"]["b"]["c"].default(row["b"]),
    "a default of a sum": lambda row: (row["a"] + row["b"]).default("none"),
    "a default of a default": lambda row: row["a"]["b"].default(row["b"]["b"]).default(0),
    "a default that fails": lambda row: row["a"]["b"].default(r.error("no")),
    "and of any values": lambda row: row["a"] & row["b"] & row["a"]["b"],
    "or of any values": lambda row: row["a"] | row["b"]["b"] | 3,
    "a branch": lambda row: r.branch(row["a"] > 1, row["b"], row["b"].count() > 1, row["a"], "else"),
    "a variable": lambda row: row["a"].do(lambda a: [a, a["b"].default(0)]),
    "two variables": lambda row: r.do(row["a"], row["b"], lambda a, b: a + b),
    "remainder": lambda row: row["a"] % 2,
    "capitals": lambda row: row["a"].upcase() + row["b"].downcase(),
    "a match": lambda row: row["a"].match("(?i)o")["start"],
    "as text": lambda row: row["a"].coerce_to("string"),
    "as json": lambda row: row.to_json_string(),
    "a type": lambda row: row["a"].type_of(),
    "a year": lambda row: row["a"].year(),
    "a day in a zone": lambda row: row["a"].in_timezone("+02:00").date(),
    "during": lambda row: row["a"].during(r.epoch_time(0), r.epoch_time(9), left_bound="open"),
    "times subtracted": lambda row: row["a"] - row["b"],
    "keys": lambda row: row["a"].keys(),
    "pluck": lambda row: row["a"].pluck("b", {"c": True}),
    "without": lambda row: row.without("a", {"b": "b"}),
    "has fields inside": lambda row: row["a"].has_fields({"b": "c"}),
    "merge": lambda row: row.merge({"c": row["a"]}, {"a": {"b": 5}}),
    "merge what a function makes": lambda row: row.merge(lambda value: {"a": value["b"], "x": value["a"]["b"]}),
    "merge a literal": lambda row: row.merge({"a": r.literal({"x": row["b"]})}),
    "merge any value": lambda row: row["a"].merge(row["b"]),
    "mapped": lambda row: row["a"].map(lambda item: item + 1),
    "mapped to fields": lambda row: row["a"].map(lambda item: item["b"]),
    "the same field of all": lambda row: row["a"]["b"],
    "filtered": lambda row: row["a"].filter(lambda item: item["b"] > 1),
    "contains": lambda row: row["a"].contains(row["b"]),
    "contains by a function": lambda row: row["a"].contains(lambda item: item["b"] > row["b"]),
    "contains two": lambda row: row["a"].contains(1, "a"),
    "reduced": lambda row: row["a"].reduce(lambda one, other: one + other),
    "folded": lambda row: row["a"].fold(0, lambda total, item: total + item["b"]),
    "concatenated": lambda row: row["a"].concat_map(lambda item: item),
    "counted": lambda row: row["a"].count(lambda item: item["b"] == 1),
    "counted values": lambda row: row["a"].count(1),
    "summed": lambda row: row["a"].sum(),
    "summed fields": lambda row: row["a"].sum("b"),
    "average": lambda row: row["a"].avg().default(0),
    "average of fields": lambda row: row["a"].avg("b"),
    "least": lambda row: row["a"].min(),
    "greatest by a field": lambda row: row["a"].max("b"),
    "greatest by a function": lambda row: row["a"].max(lambda item: item["c"]),
    "ordered": lambda row: row["a"].order_by(r.desc("b"), lambda item: item["c"]),
    "ordered by itself": lambda row: row["a"].order_by(lambda item: item),
    "distinct": lambda row: row["a"].distinct(),
    "is empty": lambda row: row["a"].is_empty(),
    "the first ones": lambda row: row["a"].limit(1),
    "all but the first": lambda row: row["a"].skip(1),
    "a union of sets": lambda row: row["a"].set_union([1, 2]).set_difference(row["b"]),
    "numbers": lambda row: r.range(3).map(lambda n: row["a"] + n).coerce_to("array"),
    "as many numbers": lambda row: r.range(row["a"]).coerce_to("array"),
    "numbers from one to another": lambda row: r.range(row["b"], row["a"]).filter(lambda n: n % 2 == 1).count(),
    "a number of a range": lambda row: r.range(5).nth(row["a"]),
    "numbers in order": lambda row: r.range(1, 4).order_by(r.desc(lambda n: n)).coerce_to("array").append(row["a"]),
    "numbers of each": lambda row: row["a"].concat_map(lambda item: r.range(item)),
    "filtered with a default": lambda row: row["a"].filter(lambda item: item["b"] > 1, default=True),
    "filtered without what is absent": lambda row: row["a"].filter(lambda item: item["b"] > 1, default=False),
    "a union": lambda row: row["a"].union(row["b"], [1]),
    "filtered by a pattern": lambda row: row["a"].filter({"b": 1}),
    "filtered by a value": lambda row: row["a"].filter(True).count(),  # noqa: FBT003
    "places by a function": lambda row: row["a"].offsets_of(lambda item: item["b"] > 1),
    "two arrays at once": lambda row: r.map(row["a"], row["b"], lambda one, other: [one, other]),
    "an array and numbers": lambda row: r.map(row["a"], r.range(2), lambda one, n: [one, n]).coerce_to("array"),
    "merge into each": lambda row: row["a"].merge({"x": row["b"]}, lambda item: {"y": item["b"]}),
    "merge an object into each": lambda row: row["a"].merge({"b": {"z": 1}}),
    "fields as pairs": lambda row: row["a"].coerce_to("array"),
    "pairs as an object": lambda row: row["a"].coerce_to("object"),
    "fields changed": lambda row: row["a"].coerce_to("array").map(lambda p: [p[0], [p[1]]]).coerce_to("object"),
    "the last ones": lambda row: row["a"].slice(-2),
    "all but the ends": lambda row: row["a"].slice(1, -1),
    "a word in a text": lambda row: row["a"].match("sl") & True,
    "words without case": lambda row: row["a"].match("(?i)^O|A$|xx") & True,
    "a match by a field": lambda row: row["a"].match(row["b"]) & True,
    "a bad pattern for some": lambda row: r.branch(row["a"] == "a", row["a"].match("(") & True, row["b"]),
    "loops in loops": lambda row: row["a"].map(lambda one: row["b"].map(lambda other: [one, other])),
}
NOT_GENERATED = {
    "endless numbers": lambda row: r.range().limit(2).map(lambda n: row["a"]).coerce_to("array"),
    "a stream instead of a datum": lambda row: r.branch(
        row["a"] == 1, r.map([1], r.range(2), lambda one, n: n), row["b"]
    ),
    "filtered with an error": lambda row: row["a"].filter(lambda item: item["b"] > 1, default=r.error()),
    "a pseudo-type": lambda row: {"$reql_type$": row["a"]},
    "spread arguments": lambda row: r.eq(r.args([row["a"], 1])),
}


def function(make: Any) -> Func:
    return compile_function(orjson.loads(ReQLEncoder().encode(r.expr(make))))


def outcome(call: Any, *arguments: Any) -> Any:
    try:
        return repr(call(*arguments))
    except ReqlError as error:
        return type(error).__name__, error.message, error.path


@pytest.mark.sampled
@pytest.mark.parametrize("make", GENERATED.values(), ids=GENERATED.keys())
def test_generated_code_matches_closures(make: Any) -> None:
    func = function(make)
    assert func.body is not None
    code = row_code(func.body, func.slots[0])
    assert code is not None
    without_fallback = 0
    for row in ROWS:
        begin_row(func)
        expected = outcome(func.datum, row)
        assert outcome(lambda row: code.each([row], func.env, func.datum, USE_FALLBACK)[0][0], row) == expected, row
        kept = code.keep([row], func.env, lambda row: None, USE_FALLBACK)
        without_fallback += not kept[1]
        if not kept[1]:
            assert bool(kept[0]) == (expected not in ("None", "False")), row
        is_absent = expected[0] in ("ReqlNonExistenceError", "MissingFieldError")
        found = outcome(lambda row: code.each([row], func.env, func.datum, "absent")[0][0], row)
        assert found == expected or (is_absent and found == "'absent'"), row
    assert without_fallback > 3


@pytest.mark.slow
@pytest.mark.parametrize("make", [*GENERATED.values(), *NOT_GENERATED.values()], ids=[*GENERATED, *NOT_GENERATED])
@pytest.mark.parametrize("is_multi", [False, True])
def test_index_keys_match_closures(make: Any, is_multi: bool) -> None:
    func = function(make)
    rows = [row for row in ROWS if row.__class__ is dict and "$reql_type$" not in row]
    expected = []
    for row in rows:
        try:
            expected.append(keys.index_keys(func.datum(row), is_multi))
        except ReqlError:
            expected.append([])
    definition = {"function": func.raw, "multi": is_multi}
    keys_of, fields, decoder, _ = index_function(None, Index(1, "i", definition))  # type: ignore[arg-type]
    for decode in {decoder(fields), decoder(None)}:  # decoding extra fields changes nothing
        assert keys_of(decode(list(map(dumps, rows)))) == expected
        assert [keys_of(decode([dumps(row)]))[0] for row in rows] == expected
    if fields is not None:  # rows that agree in these fields have the same keys
        by_fields: dict[bytes, list[bytes]] = {}
        for row, found in zip(rows, expected, strict=True):
            alike = dumps({name: row[name] for name in sorted(fields) if name in row})
            assert by_fields.setdefault(alike, found) == found


@pytest.mark.parametrize("make", NOT_GENERATED.values(), ids=NOT_GENERATED.keys())
def test_unsupported_function_has_no_code(make: Any) -> None:
    func = function(make)
    assert func.body is not None and row_code(func.body, func.slots[0]) is None


def test_query_strings_are_not_executed() -> None:
    name = "a'] + __import__('os').getcwd() + row['\\\n\""
    func = function(lambda row: row[name] == name)
    assert func.body is not None
    code = row_code(func.body, func.slots[0])
    assert code is not None and code.each([{name: name}], func.env, func.datum, USE_FALLBACK) == ([True], 0)


def test_array_limit_causes_a_fallback() -> None:
    func = function(lambda row: row["a"].split(","))
    assert func.body is not None
    code = row_code(func.body, func.slots[0])
    assert code is not None
    func.env.array_limit = 3
    assert code.each([{"a": "1,2,3,4"}], func.env, lambda row: "fallback", USE_FALLBACK) == (["fallback"], 1)


def test_code_is_disabled_if_most_rows_fall_back() -> None:
    func = function(lambda row: row["a"]["b"])
    func.env.slots = [None] * 4
    rows = [{"a": [{"b": 1}, None]}] * MIN_ROWS
    assert func.each(rows) == [[1]] * MIN_ROWS
    assert func.body is None


@pytest.mark.parametrize("limit", [30, 30.5, "Oslo", None, True])
def test_lifted_literals_are_read_on_each_run(run: Any, table: Any, limit: Any) -> None:
    rows = [{"id": at, "a": VALUES[at % len(VALUES)]} for at in range(3 * MIN_ROWS)]
    table("t", rows)
    one_by_one = [row["id"] for row in rows if run(r.expr(row)["a"] > limit)]
    for _ in range(2):
        found = run(r.table("t").filter(r.row["a"] > limit)["id"])
        assert sorted(found) == one_by_one
