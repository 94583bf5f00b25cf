"""`profile` reports a query's tasks without changing its result."""

from collections.abc import Callable
from typing import Any

import orjson
import pytest
from rethinkdb import r

from tests.reql.conftest import SmallWorld

T = r.table("t")
ROWS = [{"id": at, "a": at % 10} for at in range(2000)]


@pytest.fixture
def world() -> SmallWorld:
    world = SmallWorld()
    world.make_table("t", ROWS)
    world.run(T.index_create("a"))
    return world


@pytest.fixture
def profile(world: SmallWorld) -> Callable[..., list[Any]]:
    """profile(query) -> its tasks, each as [description, row details, subtasks]."""

    def simple(task: dict[str, Any]) -> list[Any]:
        assert task["duration(ms)"] >= 0
        details = {name: task[name] for name in ("table", "index", "rows") if name in task}
        return [task["description"], details, [simple(inner) for inner in task["sub_tasks"]]]

    def find(query: Any) -> list[Any]:
        answer = world.start(query, profile=True)
        assert answer.profile is not None
        return [simple(task) for task in orjson.loads(answer.profile)]

    return find


@pytest.mark.slow
def test_tasks_nest_like_terms(profile: Callable[..., list[Any]]) -> None:
    read = ["Perform read.", {"table": "test.t", "rows": 1}, []]
    get = ["Evaluating get.", {}, [["Evaluating table.", {}, []], read]]
    assert profile(T.get(1)["a"]) == [["Evaluating bracket.", {}, [get]]]


def test_shows_whether_an_index_is_used(profile: Callable[..., list[Any]]) -> None:
    *_, stream = profile(T.get_all(3, index="a"))
    assert stream[2] == [["Do range scan on secondary index.", {"table": "test.t", "index": "a", "rows": 200}, []]]
    ((_, _, tasks),) = profile(T.filter(r.row["a"] != 3).count())
    assert tasks[-1] == ["Do range scan on primary index.", {"table": "test.t", "rows": 2000}, []]


def test_per_row_accesses_share_one_task(profile: Callable[..., list[Any]]) -> None:
    ((_, _, tasks),) = profile(r.range(50).for_each(lambda at: T.get(at).update({"b": 1})))
    assert tasks == [
        ["Evaluating range.", {}, []],
        ["Perform read.", {"table": "test.t", "rows": 50}, []],
        ["Perform write.", {"table": "test.t", "rows": 50}, []],
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "query",
    [
        r.expr([1, {"a": 2}]),
        T.get(5),
        T.get_all(1, 2, index="a").count(),
        T.order_by(index="a").map(r.row["id"]).limit(300),
        T.group("a").max("id"),
        T.eq_join("a", T).zip().count(),
        T.get(1).do(lambda row: r.branch(row["a"] > 5, "much", row["a"].default(0) + 1)),
        T.between(5, 9).delete(),
    ],
)
def test_result_is_unchanged(query: Any) -> None:
    answers = []
    for optargs in ({}, {"profile": True}):
        world = SmallWorld()
        world.make_table("t", ROWS)
        world.run(T.index_create("a"))
        answers.append(world.run(query, **optargs))
    assert answers[0] == answers[1]


@pytest.mark.parametrize("value", [1, None, False, r.expr(True) & True])
def test_only_a_literal_true_enables_it(world: SmallWorld, value: Any) -> None:
    assert world.start(T.get(1), profile=value).profile is None
