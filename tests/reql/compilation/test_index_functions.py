"""Index functions run while the log is applied, so no row may make them raise."""

import pytest
from rethinkdb import r

from tests.reql.conftest import SmallWorld


def nested(row):
    return row["items"].fold([], lambda inner, _: [inner])


@pytest.mark.slow
@pytest.mark.parametrize("function", [nested, lambda row: nested(row).to_json_string()])
def test_row_whose_value_is_nested_too_deeply_is_not_indexed(function):
    world, table = SmallWorld(), r.db("test").table("t")
    world.make_table("t", [])
    world.run(table.index_create("depth", function))
    world.run(table.index_wait())
    assert world.run(table.insert([{"id": 1, "items": [0] * 20_000}, {"id": 2, "items": [0]}]))["inserted"] == 2
    assert world.run(table.order_by(index="depth")["id"].coerce_to("array")) == [2]


@pytest.mark.parametrize(
    "function",
    [
        lambda row: row["items"].map(lambda item: item).filter({"n": 1}).count(),
        lambda row: row["items"].inner_join([1], lambda item, n: item["n"] == n).count(),
        lambda row: row["items"].order_by("n").limit(1).count(),
    ],
)
def test_function_may_use_terms_that_are_planned_on_tables(function):
    world, table = SmallWorld(), r.db("test").table("t")
    world.make_table("t", [{"id": 1, "items": [{"n": 1}, {"n": 2}]}, {"id": 2, "items": []}])
    world.run(table.index_create("count", function))
    world.run(table.index_wait())
    assert world.run(table.get_all(1, index="count")["id"].coerce_to("array")) == [1]
