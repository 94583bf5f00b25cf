"""A write query does not read its own writes."""

from typing import Any

import pytest
from rethinkdb import r

T = r.table("t")
ROW_COUNTS = [5, 16, 17, 300, 1100]  # less than a chunk of a scan, just one, and several


def copies(row: Any) -> Any:
    return row.without("id").merge({"copied": True})


@pytest.mark.sampled
@pytest.mark.parametrize("count", ROW_COUNTS)
@pytest.mark.parametrize(
    "copy",
    [
        T.insert(T.map(copies)),
        T.insert(T.filter({"old": True}).without("id")),
        T.insert(T.between(r.minval, r.maxval, index="n").without("id")),
        T.insert(T.order_by(index="n").without("id")),
        T.insert(T.get_all(0, 1, 2, index="group").without("id")),
        T.insert(T.eq_join("n", T, index="n").zip().without("id")),
        T.insert(T.eq_join("n", T, index="n").map(lambda pair: pair["left"].merge({"id": [pair["right"]["id"]]}))),
        T.insert(T.distinct(index="id").map(lambda id: {"of": id})),
        T.for_each(lambda row: T.insert(copies(row))),
        T.order_by(index="n").for_each(lambda row: T.insert(copies(row))),
        T.for_each(lambda row: [T.insert(copies(row)), T.get(row["id"]).update({"seen": True})]),
    ],
)
def test_table_is_copied_into_itself_once(world: Any, table: Any, copy: Any, count: int) -> None:
    table("t", [{"id": at, "n": at, "group": at % 3, "old": True} for at in range(count)])
    for name in ("n", "group"):
        world.run(T.index_create(name))
    assert world.run(copy)["inserted"] == count
    assert world.run(T.count()) == 2 * count


@pytest.mark.sampled
@pytest.mark.parametrize("count", ROW_COUNTS)
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (T.between(0, r.maxval, index="n").update({"n": r.row["n"] + 1}), {"replaced": 1}),
        (T.order_by(index="n").update({"n": r.row["n"] + 1}), {"replaced": 1}),
        (T.order_by(index="n").replace(lambda row: row.merge({"n": row["n"] + 1})), {"replaced": 1}),
        (T.order_by(index=r.desc("n")).update({"n": r.row["n"] - 1}), {"replaced": 1}),
        (T.get_all(0, 1, 2, index="group").update({"group": r.row["group"] + 1, "n": r.row["n"] + 1}), {"replaced": 1}),
    ],
)
def test_row_that_moves_in_the_index_is_changed_once(
    world: Any, table: Any, change: Any, expected: dict[str, int], count: int
) -> None:
    table("t", [{"id": at, "n": at, "group": at % 3} for at in range(count)])
    for name in ("n", "group"):
        world.run(T.index_create(name))
    before = {row["id"]: row["n"] for row in world.run(T)}
    answer = world.run(change)
    assert {name: answer[name] for name in expected} == {name: each * count for name, each in expected.items()}
    assert {abs(row["n"] - before[row["id"]]) for row in world.run(T)} == {1}


@pytest.mark.sampled
@pytest.mark.parametrize("count", ROW_COUNTS)
def test_write_functions_see_the_state_before_the_write(run: Any, table: Any, count: int) -> None:
    table("t", [{"id": at, "n": 1} for at in range(count)])
    run(T.update({"n": T.sum("n")}, non_atomic=True))
    assert run(T["n"].distinct()) == [count]
    run(T.filter(lambda row: T.get(0)["n"] == count).replace(lambda row: row.without("n")))
    assert run(T.has_fields("n").count()) == 0
    assert run(T.filter(lambda row: T.count() == count).delete())["deleted"] == count


def test_for_each_subqueries_see_earlier_writes(run: Any, table: Any) -> None:
    table("t", [{"id": at} for at in range(40)])
    run(T.for_each(lambda row: T.insert({"id": [row["id"]], "rows": T.count()})))
    assert sorted(run(T.has_fields("rows")["rows"])) == list(range(40, 80))


def test_soft_writes_are_visible_to_the_rest_of_the_query(run: Any, table: Any) -> None:
    table("t", [{"id": 1, "n": 0}])
    increments = r.range(5).for_each(lambda _: T.get(1).update(lambda row: {"n": row["n"] + 1}, durability="soft"))
    insert = T.insert({"id": 2}, durability="soft")
    assert run(r.expr([increments["replaced"], T.get(1)["n"], insert["inserted"], T.count()])) == [5, 5, 1, 2]


def fails_at(number: int) -> Any:
    return lambda row: r.branch(row["id"] == number, r.error("bad"), True)


@pytest.mark.parametrize(
    "write",
    [
        T.filter(fails_at(1000)).delete(),
        T.filter(fails_at(1000)).update({"n": 1}),
        T.order_by(index="id").filter(fails_at(1000)).replace(lambda row: row.merge({"n": 1})),
        r.table("u").insert(T.filter(fails_at(1000))),
        r.table("u").insert(r.range(1100).map(lambda n: {"id": n}).filter(fails_at(1000))),
        T.filter(fails_at(1000)).for_each(lambda row: r.table("u").insert(row)),
    ],
)
def test_read_error_prevents_all_writes_of_the_batch(run: Any, table: Any, failure: Any, write: Any) -> None:
    table("t", [{"id": at} for at in range(1100)])
    table("u", [])
    assert failure(write)[1] == "bad"
    assert run(r.expr([T.count(), T.has_fields("n").count(), r.table("u").count()])) == [1100, 0, 0]


def test_large_rows_are_written_before_all_are_read(run: Any, table: Any, failure: Any) -> None:
    table("t", [{"id": at, "text": "x" * 2000} for at in range(1100)])
    assert failure(T.filter(fails_at(1000)).delete())[1] == "bad"
    assert 200 < run(T.count()) < 1000


def test_later_terms_see_the_writes(run: Any, table: Any) -> None:
    table("t", [{"id": at, "n": at} for at in range(40)])
    assert run(r.expr([T.insert(T.without("id"))["inserted"], T.count()])) == [40, 80]
    failing = T.for_each(lambda row: r.branch(row["id"] == 20, row["no"], T.insert({"id": [row["id"]]})))
    assert run(r.expr([failing.default("x"), T.count()])) == ["x", 100]


@pytest.mark.parametrize("optargs", [{"atomic": True}, {}], ids=["atomic", "plain"])
def test_function_of_a_sorted_update_sees_the_state_before_it(run: Any, table: Any, optargs: Any) -> None:
    table("t", [{"id": n, "a": 1} for n in range(300)])
    run(T.order_by("a").update({"a": T.get(0)["a"] + 1}, non_atomic=True), **optargs)
    assert set(run(T["a"])) == {2}


def test_query_in_place_of_a_function_runs_after_its_input_if_atomic(run: Any, table: Any) -> None:
    table("t", [])
    assert run(T.insert({}).do(T.count()), atomic=True) == 1
    assert run(r.do(T.insert({}), T.insert({}), T.count()), atomic=True) == 3
    assert run(T.insert({}).do(T.count())) == 3  # as in RethinkDB
