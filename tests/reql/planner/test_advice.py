"""Index suggestions for table scans, and their line in the slow-query log."""

import re

import msgspec
import pytest
from rethinkdb import r

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind
from rewinddb.proxy.query_log import QueryLog
from rewinddb.reql.context.index_suggestion import Bound, IndexSuggestion
from rewinddb.reql.planner.text_advice import suggest_index
from tests.proxy.query_bodies import body_of
from tests.reql.conftest import SmallWorld

T = r.table("t")


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (T.filter({"a": {"b": 1}, "c": False}).count(), {"field": "c", "equals": False}),
        (T.filter({"a": {"b": 1}}), {"field": "a.b", "equals": 1}),
        (T.order_by("x").filter(r.row["a"] == 1), {"field": "a", "equals": 1}),
        (T.filter(lambda x: (x["a"] > 1) & (x["b"] == "s")), {"field": "b", "equals": "s"}),
        (T.filter(lambda x: (x["a"] == 1) | (x["a"] == 2)), {"field": "a", "equals": r.args([1, 2])}),
        (T.filter(lambda x: r.expr([2, 3]).contains(x["a"])), {"field": "a", "equals": r.args([2, 3])}),
        (
            T.filter(r.row["a"].during(1, 2)),
            {"field": "a", "low": Bound(1, is_closed=True), "high": Bound(2, is_closed=False)},
        ),
        (
            T.filter(lambda x: r.lt(1, x["a"]) & (x["b"] < 9) & (x["a"] <= 5)),
            {"field": "a", "low": Bound(1, is_closed=False), "high": Bound(5, is_closed=True)},
        ),
    ],
    ids=range(8),
)
def test_equality_and_range_scans_get_a_suggestion(query, expected):
    equals = msgspec.json.decode(body_of(expected.get("equals")))[1]
    fields = expected | {"path": tuple(expected["field"].split(".")), "equals": equals}
    assert suggest_index(body_of(query, db=r.db("shop"))) == IndexSuggestion("shop", "t", **fields)


def test_json_keeps_the_fields_that_the_web_route_has_always_returned():
    found = suggest_index(body_of(T.filter(r.row["a"] > 1)))
    released = {"db": "test", "table": "t", "field": "a", "equals": None, "high": None}
    assert msgspec.to_builtins(found) == released | {"low": {"value": 1, "is_closed": False}, "path": ("a",)}


NO_SUGGESTION = [
    T.get_all(1).filter({"a": 1}),
    T.limit(5).filter({"a": 1}),
    T.order_by(index="id").filter({"a": 1}),
    T.filter({"a": 1}).changes(),
    T.filter({"a": 1}, default=True),
    T.filter({"a": None}),
    T.filter(lambda x: (x["a"] == 1) | (x["b"] == 2)),
    T.filter(lambda x: x["a"] == x["b"]),
    r.table("u").map(lambda outer: T.filter(lambda _: outer["a"] == 1).count()),
    r.db("rethinkdb").table("jobs").filter({"type": "query"}),
]


@pytest.mark.parametrize("query", NO_SUGGESTION, ids=range(len(NO_SUGGESTION)))
def test_queries_that_an_index_cannot_replace_get_none(query):
    assert suggest_index(body_of(query)) is None


def test_slow_query_log_suggests_without_revealing_data(caplog):
    catalog = Catalog()
    catalog.apply((int(Kind.CREATE_DATABASE), "d", "test"))
    catalog.apply((int(Kind.CREATE_TABLE), 1, "u", "d", "t", "isbn", {}))
    for query in (T.filter(r.row["age"] > "hunter2"), T.filter({"isbn": "hunter2"}), T.filter({"jo@example.com": 1})):
        QueryLog(catalog=catalog).slow("ann", ("::1", 9), body_of(query), 1.0)
    QueryLog(catalog=catalog).slow("ann", ("::1", 9), b"[1,[39,[]]]", 1.0)
    ranged, primary, hidden, _malformed = caplog.messages
    assert 'index_create("age")' in ranged and 'between(..., r.maxval, index="age", left_bound="open")' in ranged
    assert "index_create" not in primary and 'get_all(..., index="isbn")' in primary
    assert "index" not in hidden
    assert "hunter2" not in caplog.text and "jo@" not in caplog.text


@pytest.mark.parametrize(
    ("predicate", "indexes", "creates"),
    [
        ({"a": 1}, {}, True),
        ({"a": 1}, {"a": r.row["b"]}, True),
        ({"a": 1}, {"other": r.row["a"]}, False),
        (r.row["a"] >= 1, {"a": [r.row["a"], r.row["b"]]}, True),
        (r.row["o"]["o"] <= 1, {"o_o": r.row["b"]}, True),
    ],
    ids=range(5),
)
def test_advice_works_when_pasted(caplog, predicate, indexes, creates):
    world = SmallWorld()
    world.make_table("t", [{"id": n, "a": n, "b": -n, "o": {"o": n}} for n in range(4)])
    for name, function in indexes.items():
        world.run(T.index_create(name, function))
    query_log = QueryLog(shows_data=True, catalog=world.machine.catalog)
    query_log.slow("ann", ("::1", 9), body_of(T.filter(predicate)), 1.0)
    advice = caplog.messages[0].partition("table scan, ")[2].replace("...", "1")
    *setup, lookup = re.split(r",? and (?:use )?", advice.removeprefix("run ").removeprefix("use "))
    assert bool(setup) == creates
    for text in setup:
        world.run(eval(text))
    assert world.run(eval(lookup)) == world.run(T.filter(predicate))


def test_slow_query_log_names_the_index_and_the_rows_read(caplog):
    world = SmallWorld()
    world.make_table("t", [{"id": n, "a": n % 2, "b": n} for n in range(4)])
    world.run(T.index_create("by_a", r.row["a"]))
    for query in (T.filter({"a": 1}), T.filter({"b": 1})):
        QueryLog(catalog=world.machine.catalog).slow("ann", ("::1", 9), body_of(query), 1.0, world.start(query))
    assert caplog.messages[0].endswith('; read 2 rows with index "by_a"')
    assert "; read 4 rows; to avoid the table scan" in caplog.messages[1]
