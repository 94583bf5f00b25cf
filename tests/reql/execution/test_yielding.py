"""A running query yields to others, however slow its rows are."""

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.reql.execution import evaluator
from rewinddb.reql.execution.evaluator import MAX_INLINE_QUERY_BYTES
from rewinddb.reql.runtime.row_code import FIRST_ROWS
from rewinddb.reql.syntax.query_parser import LARGE_QUERY_BYTES
from rewinddb.reql.syntax.shapes import lift
from rewinddb.reql.tables import row_writer
from tests.commit_kit import intercept_commits
from tests.reql.conftest import SmallWorld

ROWS = 300


class CountingFibers:
    """Counts yields, and reports that each row of a write takes `row_s` seconds."""

    is_late = False

    def __init__(self, fibers, row_s=0.0):
        self.fibers, self.row_s = fibers, row_s
        self.count = self.rows = self.total_rows = 0
        self.wait, self.wait_for = fibers.wait, fibers.wait_for
        self.current = None

    def maybe_yield(self):
        self.count += 1
        self.rows = 0
        return self.is_late

    def run_s(self):
        self.rows += 1
        self.total_rows += 1
        return self.rows * self.row_s


FUNCTIONS = pytest.mark.parametrize(
    "query",
    [
        r.range(ROWS).map(lambda n: r.do(n, lambda n: n.coerce_to("string"))).count(),
        r.range(ROWS).coerce_to("array").filter(lambda n: r.do(n, lambda n: n.coerce_to("string") != "")).count(),
        r.range(ROWS).map(r.range(ROWS), lambda a, b: r.object("a", a, "b", b)).count(),
        r.range(ROWS).reduce(lambda a, b: r.do(a, lambda a: a.coerce_to("number") + b)),
        r.range(ROWS).fold(0, lambda a, b: r.do(a, lambda a: a.coerce_to("number") + b)),
        r.range(ROWS).coerce_to("array").order_by(lambda n: r.do(n, lambda n: n.coerce_to("string"))).count(),
    ],
)


@FUNCTIONS
def test_functions_yield_within_a_chunk(query):
    world = SmallWorld()
    world.fibers = fibers = CountingFibers(world.fibers)
    world.run(query)
    assert fibers.count >= ROWS / 32


@FUNCTIONS
def test_slow_rows_yield_after_each_row(query, monkeypatch):
    world = SmallWorld()
    world.fibers = fibers = CountingFibers(world.fibers)
    monkeypatch.setattr(CountingFibers, "is_late", True)
    world.run(query)
    assert fibers.count >= ROWS - 2 * FIRST_ROWS


def test_large_query_yields_around_lifting(monkeypatch):
    """Parsing and lifting are both slow, and a query that runs a second without yielding is aborted."""
    world, steps = SmallWorld(), []
    monkeypatch.setattr(CountingFibers, "maybe_yield", lambda fibers: steps.append("yield"))
    monkeypatch.setattr(evaluator, "lift", lambda query, pace: steps.append("literals") or lift(query))
    world.fibers = CountingFibers(world.fibers)
    world.run(r.expr({"text": "x" * LARGE_QUERY_BYTES}).keys())
    assert steps[:3] == ["yield", "literals", "yield"]


@pytest.mark.parametrize(("core_share", "batch_rows"), [(1, 10), (0.2, 30), (0, 125)])
def test_slow_write_is_committed_in_smaller_batches(core_share, batch_rows):
    world = SmallWorld()
    world.run(r.db_create("d"))
    world.run(r.db("d").table_create("t"))
    world.run(r.db("d").table("t").insert([{"id": n} for n in range(ROWS)]))
    began = world.data.applied_index
    world.fibers = CountingFibers(world.fibers, row_writer.MAX_BATCH_S / 10)
    world.cpu_seconds = lambda: core_share * world.fibers.total_rows * world.fibers.row_s
    assert world.run(r.db("d").table("t").update({"a": 1}, durability="soft"))["replaced"] == ROWS
    assert world.data.applied_index - began == pytest.approx(ROWS / batch_rows + 1, abs=1)


@pytest.mark.slow
def test_split_over_the_array_limit_is_rejected():
    world = SmallWorld()
    for text in ("a" * 100_001, "é" * 100_001):
        with pytest.raises(ReqlResourceLimitError):
            world.run(r.expr(text).split(""))
    assert world.run(r.expr("é" * 100_000).split("").count()) == 100_000


@pytest.mark.slow
def test_distinct_sorts_large_inputs():
    world = SmallWorld()
    rows = r.range(9000).map(lambda n: {"at": (n * 7919) % 9001}).coerce_to("array")
    assert world.run(rows.distinct()["at"] == rows["at"].order_by(lambda at: at)) is True


def test_large_query_yields_between_parsing_and_execution():
    world = SmallWorld()
    world.make_table("t", [])
    world.fibers = fibers = CountingFibers(world.fibers)
    written = []
    intercept_commits(world.data, lambda effects, query, submit: written.append(fibers.count) or submit())
    world.run(r.table("t").insert([{"id": at, "text": "x" * 1000} for at in range(MAX_INLINE_QUERY_BYTES // 1000)]))
    assert written[0] > 1
    written.clear()
    before = fibers.count
    world.run(r.table("t").insert([{"id": -at} for at in range(1, 100)]))
    assert written == [before]  # a small query does not yield before it runs


def test_large_document_is_not_parsed_inline():
    world = SmallWorld()
    world.make_table("t", [])
    for size, is_inline in ((1000, True), (MAX_INLINE_QUERY_BYTES, False)):
        insert = r.table("t").insert({"id": size, "text": "x" * size})
        assert world.run(insert)["inserted"] == 1  # the shape is known from here on
        query = r.table("t").get(size).update({"text": "y" * size})
        assert world.run(query)["replaced"] == 1
        body = ReQLEncoder().encode([1, r.table("t").get(size).update({"text": "z" * size}), {}]).encode()
        assert (world.evaluator.try_inline(body, world.context("admin")) is not None) == is_inline


def test_yields_within_a_value_are_no_steps_of_an_index_function(monkeypatch):
    """Otherwise an index would lose rows that an earlier release has indexed."""
    monkeypatch.setattr("rewinddb.reql.runtime.values.MAX_YIELDS_PER_ROW", 1)
    world = SmallWorld()
    world.make_table("t", [{"id": 1, "items": [[n] for n in range(2000)]}])
    world.run(r.table("t").index_create("is_set", lambda row: row["items"] == row["items"].set_union([])))
    assert world.run(r.table("t").get_all(r.expr(val=True), index="is_set").count()) == 1
