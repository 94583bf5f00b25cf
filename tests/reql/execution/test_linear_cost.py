"""The cost of a query is linear in what a user can enlarge.

`test_large_arguments` counts bytecodes, and so misses the time that is spent within a library call. This measures CPU
time at two sizes, which are far enough apart that noise does not matter: 8 times the input, 64 times if quadratic.
"""

import time

import pytest
from rethinkdb import r

from tests.reql.conftest import SmallWorld

TABLE = r.table("t")
SMALL, LARGE, MAX_GROWTH = 2500, 20_000, 24

ROWS = {
    "many fields": lambda size: {f"f{n:06}": n for n in range(size)},
    "many non-Latin fields": lambda size: {f"項目{n:06}": "値" for n in range(size)},
    "a long name": lambda size: {"a" * size + "?": 1},
    "a long non-Latin name": lambda size: {"あ" * size + "？": 1},  # noqa: RUF001
    "digits": lambda size: {"text": "1" * size + "x"},
    "non-Latin text": lambda size: {"text": "Größe 大きさ " * size},
}
QUERIES = {
    "update": lambda name: TABLE.get(1).update({"count": r.row["count"] + 1}),
    "update of a named field": lambda name: TABLE.get(1).update(
        lambda row: {name: row[name], "count": row["count"] + 1}
    ),
    "merge": lambda name: TABLE.merge({"count": 0}).coerce_to("array"),
    "without": lambda name: TABLE.without(name).coerce_to("array"),
    "filter": lambda name: TABLE.filter(r.row[name] == 1).count(),
    "join": lambda name: TABLE.eq_join("id", TABLE).zip().coerce_to("array"),
    "JSON": lambda name: r.json(TABLE.get(1).to_json_string()).count(),
    "number": lambda name: TABLE.get(1).update(lambda row: {"count": row[name].coerce_to("number")}),
}


def cost_s(row, query):
    def once():
        world = SmallWorld()
        world.make_table("t", [{"id": 1, "count": 0, **row}])
        began_s = time.thread_time()
        world.run(query(max(row)))
        return time.thread_time() - began_s

    return min(once(), once())


@pytest.mark.slow
@pytest.mark.parametrize("row", ROWS)
@pytest.mark.parametrize("query", QUERIES)
def test_cost_is_linear(query, row):
    small_s, large_s = (cost_s(ROWS[row](size), QUERIES[query]) for size in (SMALL, LARGE))
    assert large_s < MAX_GROWTH * max(small_s, 0.004)
