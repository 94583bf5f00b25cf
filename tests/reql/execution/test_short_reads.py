"""Short reads without a fiber match the general path, or fall back to it."""

from typing import Any

import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder

from rewinddb.model.errors import ReqlError

T = r.table("t")
ROWS = [{"id": n, "n": n, "l": [1, 2], "o": {"x": "a"}} for n in range(5)] + [{"id": 9, "l": list(range(5000))}]

SHORT = {
    "a field": lambda n: T.get(n)["n"],
    "fields": lambda n: T.get(n).pluck("id", "o"),
    "a default": lambda n: T.get(n + 4).default({"n": n}),
    "a default for a field": lambda n: T.get(n)["missing"].default(n),
    "a row in a row": lambda n: T.get(n).merge(lambda row: {"next": T.get(row["n"] + 1)["n"].default(None)}),
    "do": lambda n: T.get(n).do(lambda row: r.branch(row["n"] > 1, {"big": row["n"]}, "small")),
    "several rows": lambda n: r.expr([T.get(n), T.get(n + 1), n]),
    "an element": lambda n: T.get(n)["l"].contains(n),
    "a row": lambda n: r.branch(n > 0, T.get(n), None),
    "rows under keys": lambda n: T.get_all(n, n + 1).count(),
    "rows under a key of an index": lambda n: T.get_all(n, index="n").nth(0).default(None),
    "a range": lambda n: T.between(n, n + 2, index="n")["id"].sum(),
    "rows of a table": lambda n: r.expr([T.count(), n]),
    "a loop": lambda n: r.expr([3, 1, n]).map(lambda x: x + n).order_by(lambda x: 0 - x),
    "lists": lambda n: r.expr([r.table_list().order_by(lambda name: name), n]),
    "arrays side by side": lambda n: r.map(["a", "b"], r.range(5), lambda x, y: r.object(x, y + n)).coerce_to("array")[
        1
    ],
    "texts": lambda n: r.expr(f"a,{n}").split(",")[1].upcase() + "!",
    "times": lambda n: r.epoch_time(n).to_iso8601(),
    "the time": lambda n: r.expr([r.now().to_epoch_time(), T.get(n)]),
}
OTHERS = {
    "an error": lambda n: T.get(n)["missing"],
    "a wrong type": lambda n: T.get(n)["n"] + "a",
    "no such table": lambda n: r.table("no").get(n)["n"],
    "a long array": lambda n: T.get(9)["l"].sum(lambda x: x + n),
    "a loop that turns out long": lambda n: T.get(9)["l"].sum() + n,
    "many rows": lambda n: T.get_all(*range(n, 3000)).map(lambda row: row["l"].map(lambda x: x + n).sum()).sum(),
    "a whole table": lambda n: T.filter({"n": n}).count(),
    "a range of numbers": lambda n: r.range(100_000).map(lambda x: x + n).sum(),
    "a stream": lambda n: T.filter({"n": n}),
    "a system table": lambda n: r.db("rethinkdb").table("table_config").get(f"{n}").default(n),
    "random": lambda n: r.random(n + 1),
    "a write": lambda n: r.expr([T.get(n).update({"seen": True})["replaced"]]),
}


def outcome(world: Any, query: Any) -> Any:
    try:
        answer = world.start(query)
    except ReqlError as error:
        return type(error)
    return answer.kind, answer.items


def body_of(query: Any) -> bytes:
    return str(ReQLEncoder().encode([1, query, {}])).encode()


@pytest.mark.parametrize("name", SHORT)
def test_fast_path_matches_general_path(world: Any, table: Any, name: str) -> None:
    table("t", ROWS)
    world.run(T.index_create("n"))
    world.start(SHORT[name](0))
    for n in (1, 2, 3):
        text = world.evaluator.try_inline(body_of(SHORT[name](n)), world.context("admin"))
        assert outcome(world, SHORT[name](n)) == ("atom", [text])


@pytest.mark.parametrize("name", OTHERS)
def test_other_queries_fall_back(world: Any, table: Any, name: str) -> None:
    table("t", ROWS)
    world.run(T.index_create("n"))
    outcome(world, OTHERS[name](0))
    assert world.evaluator.try_inline(body_of(OTHERS[name](1)), world.context("admin")) is None


def test_falls_back_without_permission_or_lease(world: Any, table: Any) -> None:
    table("t", ROWS)
    query = SHORT["a field"]
    world.start(query(0))
    assert world.evaluator.try_inline(body_of(query(1)), world.context("jane")) is None
    world.log.has_lease = False
    assert world.evaluator.try_inline(body_of(query(1)), world.context("admin")) is None


@pytest.mark.sampled
@pytest.mark.parametrize("name", [*SHORT, *OTHERS])
def test_rows_are_counted_once(world: Any, table: Any, name: str) -> None:
    """Also when the query restarts on the general path."""
    table("t", ROWS)
    world.run(T.index_create("n"))
    query = {**SHORT, **OTHERS}[name]
    traffic = world.traffic(world.data.catalog.databases["test"].tables["t"].table_id)
    read = []
    for is_tried in (False, True, True):
        before = traffic.read
        if not is_tried or world.evaluator.try_inline(body_of(query(1)), world.context("admin")) is None:
            outcome(world, query(1))
        read.append(traffic.read - before)
    assert read == [read[0]] * 3


@pytest.mark.parametrize(("row_s", "is_inline"), [(1e-6, True), (5e-4, False)])
def test_falls_back_if_few_rows_take_long(
    world: Any, table: Any, monkeypatch: Any, row_s: float, is_inline: bool
) -> None:
    table("t", [{"id": n, "l": [1]} for n in range(200)])
    traffic = world.traffic(world.data.catalog.databases["test"].tables["t"].table_id)
    monkeypatch.setattr(world, "cpu_seconds", lambda: traffic.read * row_s)
    query = T.between(0, 200).filter(lambda row: T.get(0)["l"].contains(row["id"])).count()
    world.start(query)
    assert world.evaluator.try_inline(body_of(query), world.context("admin")) == (b"1" if is_inline else None)
