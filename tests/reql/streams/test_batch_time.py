"""A response batch ends at its time limit, even if single rows are slow."""

import json
from typing import Any

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.reql.context.responses import PARTIAL
from rewinddb.reql.syntax.chunk_size import may_be_slow_per_row
from tests.reql.conftest import SmallWorld

T = r.table("t")
ROWS = 1000
LOOP = r.range(50).sum()  # in a function, it marks the query as possibly slow per row


class TimedWorld(SmallWorld):
    """A world whose clock advances only while rows are processed."""

    def __init__(self) -> None:
        self.time_s = self.row_s = 0.0
        self.worked = 0
        super().__init__()
        self.make_table("t", [{"id": at, "n": at} for at in range(ROWS)])
        self.run(T.index_create("n"))

    def now_s(self) -> float:
        return self.time_s

    def new_uuid(self) -> str:
        """Makes `r.uuid()` stand in for slow work."""
        self.time_s += self.row_s
        self.worked += 1
        return super().new_uuid()


def unexpectedly_slow(row: Any) -> Any:
    return {"id": row["id"], "uuid": r.uuid()}


def slow(row: Any) -> Any:
    return {"id": row["id"], "uuid": r.uuid(), "sum": LOOP}


SLOW = {
    "table": T.map(slow),
    "index": T.order_by(index="n").map(slow),
    "keys": T.get_all(*range(ROWS)).map(slow),
    "keys of an index": T.get_all(*range(ROWS), index="n").map(slow),
    "numbers": r.range(ROWS).map(lambda n: slow({"id": n})),
    "filter": T.filter(lambda row: r.expr(slow(row))["uuid"].ne("")),
    "limit": T.map(slow).limit(ROWS),
    "union": T.map(slow).union(T),
    "merged union": T.order_by(index="id").map(slow).union(T.order_by(index="id"), interleave="id"),
    "concat_map": T.concat_map(lambda row: [slow(row)]),
    "two sequences": r.map(T, T, lambda row, _: slow(row)),
    "eq_join": T.map(slow).eq_join("id", T),
}


@pytest.mark.parametrize("name", SLOW)
def test_batch_ends_at_its_time_limit(name: str) -> None:
    world = TimedWorld()
    world.row_s = 0.03
    answer = world.start(SLOW[name], max_batch_seconds=0.4)
    assert answer.kind == PARTIAL and answer.items
    assert world.time_s <= 0.1 + 0.03 * 3
    for _ in range(3):
        before_s = world.time_s
        assert answer.cursor is not None
        answer = answer.cursor.next_batch()
        assert len(answer.items) >= 8 and world.time_s - before_s <= 0.4 + 0.03 * 3


@pytest.mark.slow
def test_no_row_is_lost_or_repeated_between_batches() -> None:
    for name, query in SLOW.items():
        world = TimedWorld()
        expected = 2 * ROWS if "union" in name else ROWS
        world.row_s = 0.01
        rows = world.run(query, max_batch_seconds=0.3)
        assert len(rows) == expected, name
        assert world.worked == ROWS, name


def test_unexpectedly_slow_rows_delay_only_the_first_batch() -> None:
    world = TimedWorld()
    world.row_s = 0.05
    answer = world.start(T.map(unexpectedly_slow))
    assert len(answer.items) == 16
    before_s = world.time_s
    assert answer.cursor is not None
    assert len(answer.cursor.next_batch().items) == 10
    assert world.time_s - before_s < 0.6


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (T.filter({"n": 1}), False),
        (T.map(lambda row: T.get(row["n"])), False),
        (T.map(lambda row: row["tags"].map(lambda tag: tag + 1).sum()), False),
        (r.range(10).map(lambda n: n + 1), False),
        (T.map(lambda row: T.filter({"n": row["id"]}).count()), True),
        (T.map(lambda row: r.range(row["id"]).sum()), True),
        (T.map(r.js("(function (row) { return row; })")), True),
        (T.map(lambda row: {"a": r.http("http://a")}), True),
        (T.filter(lambda row: T.get(T.sum("n")).eq(row)), True),
    ],
)
def test_slow_row_detection(query: Any, expected: bool) -> None:
    assert may_be_slow_per_row(json.loads(ReQLEncoder().encode(query))) is expected
