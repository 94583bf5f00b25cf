"""Index suggestions for table scans, and their line in the slow-query log."""

import pytest
from rethinkdb import r

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.proxy.index_suggestion import Bound, IndexSuggestion, suggest_index
from rewinddb.proxy.query_log import QueryLog
from tests.proxy.test_query_log import body_of

T = r.table("t")


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (T.filter({"a": {"b": 1}, "c": False}).count(), {"field": "c", "equals": False}),
        (T.order_by("x").filter(r.row["a"] == 1), {"field": "a", "equals": 1}),
        (T.filter(lambda x: (x["a"] > 1) & (x["b"] == "s")), {"field": "b", "equals": "s"}),
        (
            T.filter(lambda x: r.lt(1, x["a"]) & (x["b"] < 9) & (x["a"] <= 5)),
            {"field": "a", "low": Bound(1, False), "high": Bound(5, True)},
        ),
    ],
    ids=range(4),
)
def test_equality_and_range_scans_get_a_suggestion(query, expected):
    assert suggest_index(body_of(query, db=r.db("shop"))) == IndexSuggestion("shop", "t", **expected)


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
