"""Cases found by drivers' test suites: error order, arguments from `r.args`, and long chains."""

import json
import sys
from functools import reduce

import orjson
import pytest
from rethinkdb import ast, r

from rewinddb.model.errors import (
    ReqlClientError,
    ReqlOpFailedError,
    ReqlQueryLogicError,
    ReqlResourceLimitError,
    ReqlUserError,
)
from rewinddb.reql.context.responses import PARTIAL, SEQUENCE
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.server.host.event_loop import RECURSION_LIMIT


@pytest.fixture
def server_recursion_limit():
    before = sys.getrecursionlimit()
    sys.setrecursionlimit(RECURSION_LIMIT)
    yield
    sys.setrecursionlimit(before)


@pytest.mark.slow
def test_long_call_chain_runs(run, server_recursion_limit):
    assert run(reduce(lambda sum, _: sum + 1, range(687), r.expr(1))) == 688


def test_deep_json_is_validated_like_other_json(server_recursion_limit):
    deep = b"[" * 3000 + b'"%b"' + b"]" * 3000
    assert parse_query(b"[1," + deep % b"\\u00e4" + b"]") == [1, json.loads(deep % "ä".encode())]
    for wrong in (b"[1," + deep % b"\\ud800" + b"]", b"[1,[NaN," + deep % b"" + b"]]", b"[1," + deep):
        with pytest.raises(ReqlClientError):
            parse_query(wrong)
    with pytest.raises(ReqlResourceLimitError):
        parse_query(b"[1," + b"[" * 1_000_000 + b"]" * 1_000_000 + b"]")


def test_the_function_of_do_may_come_from_args(run):
    assert run(ast.FunCall(r.args([3, 4]))) == 3
    with pytest.raises(ReqlQueryLogicError, match="Expected 1 or more arguments but found 0"):
        run(ast.FunCall(r.args([])))


def test_join_checks_its_right_side_before_its_condition(run, table):
    table("t", [])
    for join in (r.expr([1]).inner_join, r.expr([1]).outer_join):
        with pytest.raises(ReqlQueryLogicError, match="Expected type SEQUENCE but found FUNCTION"):
            run(join(lambda left, right: left == right, r.table("t")))


def test_missing_index_fails_when_the_stream_is_read(run, table):
    table("t", [])
    rows = r.table("t").get_all(1, index="missing")
    with pytest.raises(ReqlQueryLogicError, match="Expected type DATUM but found SELECTION"):
        run(rows.do(lambda found: found + 1))
    for query in (rows, rows.count(), rows.delete(), rows.changes()):
        with pytest.raises(ReqlOpFailedError, match="Index `missing` was not found"):
            run(query)


def test_too_deeply_nested_row_is_not_stored(run, table, server_recursion_limit):
    table("t", [])

    def deep(levels):
        return r.range(levels).fold(1, lambda inner, _: [inner])

    assert run(r.table("t").insert({"id": 1, "deep": deep(1000)}))["inserted"] == 1
    assert run(r.table("t").get(1)["deep"].count()) == 1
    for write in (
        r.table("t").insert({"id": 2, "deep": deep(1100)}),
        r.table("t").get(1).update({"deep": deep(1100)}, non_atomic=True),
    ):
        done = run(write)
        assert (done["errors"], done["first_error"]) == (1, "A value cannot be nested more than 1024 levels deep.")
    assert run(r.table("t")["deep"].count()) == 1


def test_range_returns_full_batches_before_an_error(world):
    numbers = r.range().map(lambda number: r.branch(number < 1200, number, r.error("no more")))
    answer = world.start(numbers)
    assert [orjson.loads(item) for item in answer.items] == list(range(500))
    assert [orjson.loads(item) for item in answer.cursor.next_batch().items] == list(range(500, 1000))
    with pytest.raises(ReqlUserError, match="no more"):
        answer.cursor.next_batch()


def test_range_ending_on_a_batch_boundary_closes_the_cursor(world):
    assert world.start(r.range(500)).kind == SEQUENCE
    first = world.start(r.range(10, 1010))
    assert (first.kind, len(first.items)) == (PARTIAL, 500)
    assert (first.cursor.next_batch().kind, world.start(r.range(501).limit(500)).kind) == (SEQUENCE, SEQUENCE)
