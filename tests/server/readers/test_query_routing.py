"""Routing of queries between a reader and the server."""

import json

import pytest
from rethinkdb import r

from integration.kit.raw_driver import encode
from rewinddb.server.readers.query_routing import needs_server, root_needs_server

TABLE = r.table("t")


def is_routed_to_server(query, **optargs):
    _, raw, options = json.loads(encode(query, **optargs))
    return needs_server(raw, options)


@pytest.mark.parametrize(
    "query",
    [
        TABLE,
        TABLE.get(1),
        TABLE.get_all("a", index="n").filter(r.row["x"] > 1).order_by("y").limit(3),
        TABLE.map(lambda row: r.branch(row["a"], row["b"], TABLE.get(row["c"]))).sum(),
        TABLE.changes(include_initial=True),
        TABLE.get(1).changes(),
        TABLE.order_by(index="id").limit(3).changes(),
        r.expr({"rethinkdb": "majority"}),
        TABLE.filter(r.row["due"] < r.now()),
    ],
)
def test_reads_run_in_the_reader(query):
    assert not is_routed_to_server(query)
    assert not is_routed_to_server(query, read_mode="outdated", db=r.db("test"))


@pytest.mark.parametrize(
    "query",
    [
        TABLE.insert({"id": 1}),
        TABLE.get(1).update({"a": 1}),
        r.expr([1]).for_each(lambda id: TABLE.get(id).delete()),
        r.expr([TABLE.count(), TABLE.get(1).delete()]),
        r.branch(TABLE.get(1)["a"], r.table_create("x"), None),
        r.db("rethinkdb").table("stats"),
        TABLE.map(lambda row: r.db("rethinkdb").table("jobs").count()),
        r.http("http://127.0.0.1:1/"),
        r.js("1"),
        r.now().to_iso8601(),
        TABLE.index_status(),
        TABLE.config(),
        TABLE.sync(),
    ],
)
def test_other_queries_need_the_server(query):
    assert is_routed_to_server(query)


@pytest.mark.parametrize("option", [{"read_mode": "majority"}, {"view": "x"}, {"at": "-1m"}, {"db": r.db("rethinkdb")}])
def test_options_that_need_the_server(option):
    assert is_routed_to_server(TABLE, **option)


def test_resumed_feed_needs_the_server():
    assert needs_server([152, [[15, ["t"]]], {"resume_after": "x:1-0"}], {})


def test_write_is_detected_without_parsing():
    assert root_needs_server(encode(TABLE.insert({"id": 1})))
    assert not root_needs_server(encode(TABLE.get(1)))
    assert not root_needs_server(b"[1,1]")
