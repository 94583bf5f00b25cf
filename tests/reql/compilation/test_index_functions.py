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
