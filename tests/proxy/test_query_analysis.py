"""Query analysis: which queries can be retried, can run on any member, or accept stale data."""

import orjson
import pytest
from rethinkdb import ast, r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.query_analysis import accepts_outdated, is_emergency_repair, may_write, rewrite_for_any_member

SYSTEM = r.db("rethinkdb")
T = r.table("t")

STALE = {"read_mode": "outdated"}
PLAIN, OUTDATED = r.table("t"), r.table("t", **STALE)


def body_of(query, **options):
    return orjson.dumps([1, orjson.loads(ast.ReQLEncoder().encode(query)), options])


def test_may_write():
    assert may_write(body_of(T.insert({})))
    assert may_write(body_of(r.expr([1]).map(lambda n: T.get(n).delete())))
    assert may_write(body_of(r.expr([1]).for_each(lambda n: n)))
    assert not may_write(body_of(T.get(1)))
    assert not may_write(body_of({"a": ["insert"]}))


def test_emergency_repair_is_detected_by_its_option():
    assert is_emergency_repair(body_of(T.reconfigure(emergency_repair="unsafe_rollback")))
    assert not is_emergency_repair(body_of(T.reconfigure(shards=1, replicas=1)))
    assert not is_emergency_repair(body_of(T.insert({"emergency_repair": "unsafe_rollback"})))


@pytest.mark.parametrize(
    "query",
    [
        r.expr(1),
        r.db_list(),
        SYSTEM.table("current_issues").pluck("type", "critical").group("type").count(),
        SYSTEM.table("stats").eq_join(r.row["id"].nth(1), SYSTEM.table("server_config")),
        T.status(),
        r.db("test").table("t").config()["shards"],
        r.db("test").wait(timeout=3),
        r.expr([T.wait(), r.db("test").config()]),
        T.info()["doc_count_estimates"].sum(),
        T.index_list(),
        T.index_status(),
        T.get_write_hook(),
    ],
)
def test_metadata_queries_run_on_any_member(query):
    assert orjson.loads(rewrite_for_any_member(body_of(query, profile=True))) == [
        1,
        orjson.loads(ast.ReQLEncoder().encode(query)),
        {"profile": True, "read_mode": "outdated"},
    ]


@pytest.mark.parametrize(
    "query",
    [
        T,
        r.db("test").table("t"),
        T.config().update({"name": "u"}),
        r.expr([T.status(), T.count()]),
        T.get(1).info(),
        SYSTEM.table("stats").merge(lambda row: {"n": T.count()}),
        SYSTEM.table("stats").changes(),
        SYSTEM.table("jobs").delete(),
    ],
)
def test_other_queries_need_the_leader(query):
    assert rewrite_for_any_member(body_of(query)) is None


def test_majority_read_mode_is_preserved():
    query = body_of(SYSTEM.table("table_config"), read_mode="majority")
    assert b"outdated" not in rewrite_for_any_member(query)


def test_malformed_query_raises():
    with pytest.raises(ReqlError):
        rewrite_for_any_member(b"{")
    assert rewrite_for_any_member(b"[1,[15]]") is None


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        (OUTDATED.count(), {}, True),
        (PLAIN.count(), STALE, True),
        (r.table_list(), STALE, True),
        (r.db("rethinkdb").table("branches", **STALE).insert({}), {}, True),
        (r.table("branches").insert({}), {**STALE, "db": r.db("rethinkdb")}, True),
        (PLAIN.filter({"state": "outdated"}), {}, False),
        (PLAIN.filter(STALE), {}, False),
        (r.table("outdated").count(), {}, False),
        (r.table_list().contains("outdated"), {}, False),
        (PLAIN.wait(wait_for="ready_for_outdated_reads"), {}, False),
        (OUTDATED.union(r.table("other")), {}, False),
        (r.table("t", read_mode="single").count(), STALE, False),
        (PLAIN.insert({}), STALE, False),
        (PLAIN.sync(), STALE, False),
        (PLAIN.grant("guest", {"read": False}), STALE, False),
        (r.table_create("t"), STALE, False),
        (r.db("test").config().update({"name": "test"}), STALE, False),
        (SYSTEM.table("users").filter({"id": "guest"}).delete(), STALE, False),
        (r.branch(SYSTEM.table("branches").is_empty(), SYSTEM.table("users"), None).delete(), STALE, False),
        (SYSTEM.table("branches").get(SYSTEM.table("users").nth(0)["id"]).delete(), STALE, True),
        (PLAIN.get_write_hook(), STALE, True),
        (PLAIN.index_wait(), STALE, True),
    ],
)
def test_only_the_read_mode_option_accepts_outdated_data(query, options, expected):
    assert accepts_outdated(ReQLEncoder().encode([1, query, options]).encode(), is_local="branches".__eq__) is expected


def test_malformed_query_does_not_accept_outdated_data():
    assert not accepts_outdated(b'[1,"outdated"')
