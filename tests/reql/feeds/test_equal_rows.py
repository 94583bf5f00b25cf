"""Rewriting a row with an equal value in another representation is not a change, and no feed reports it."""

from typing import Any

import pytest
from rethinkdb import r

from tests.reql.feeds.log_kit import FeedWorld

T = r.table("t")
UTC, SOUTH = r.iso8601("2024-05-01T10:00:00+00:00"), r.iso8601("2024-05-01T12:00:00+02:00")
FORMS = {
    "an instant in another time zone": (UTC, SOUTH),
    "within an array": ([UTC, 1], [SOUTH, 1]),
    "zero": (0, r.expr(-1) / r.expr(10) * 0),
    "a whole number": (
        r.expr(2),
        r.expr({"$reql_type$": "TIME", "epoch_time": 2.0, "timezone": "+00:00"}).to_epoch_time(),
    ),
}
WRITES: dict[str, Any] = {
    "update": lambda value: T.get(1).update({"at": value}),
    "update by a function": lambda value: T.get(1).update(lambda row: row.merge({"at": value})),
    "replace": lambda value: T.get(1).replace({"id": 1, "at": value, "n": 1}),
    "upsert": lambda value: T.insert({"id": 1, "at": value, "n": 1}, conflict="replace"),
    "upsert of some fields": lambda value: T.insert([{"id": 1, "at": value}], conflict="update"),
    "upsert by a function": lambda value: T.insert(
        {"id": 1, "at": value}, conflict=lambda id, old, new: old.merge(new)
    ),
    "update of a selection": lambda value: T.filter({"n": 1}).update({"at": value}),
    "for_each": lambda value: r.expr([1]).for_each(lambda id: T.get(id).update({"at": value})),
    "not atomic": lambda value: T.get(1).update({"at": T.get(1).do(lambda row: value)}, non_atomic=True),
}


@pytest.mark.sampled
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("write", WRITES)
def test_equal_value_in_another_representation_is_unchanged(form: str, write: str) -> None:
    value, same = FORMS[form]
    world = FeedWorld()
    world.run(T.index_create("at"))
    world.run(T.insert({"id": 1, "at": value, "n": 1}))
    queries = [
        T.changes(), T.get(1).changes(), T.filter({"n": 1}).changes(), T.changes(squash=True),
        T.order_by(index="at").limit(1).changes(),
    ]  # fmt: skip
    feeds = [world.open(query)[0] for query in queries]
    [before] = world.run(T, time_format="raw")
    answer = world.run(WRITES[write](same))
    assert (answer["unchanged"], answer["replaced"], answer["errors"]) == (1, 0, 0)
    assert world.run(T, time_format="raw") == [before]
    assert [world.read_changes(feed) for feed in feeds] == [[]] * len(feeds)
    world.run(T.get(1).update({"at": same, "n": 2}))
    assert [len(world.read_changes(feed)) for feed in feeds] == [1] * len(feeds)


def test_true_and_one_are_different_values() -> None:
    world = FeedWorld()
    world.run(T.insert({"id": 1, "n": 1}))
    assert world.run(T.get(1).update({"n": True}, return_changes=True))["changes"][0]["new_val"]["n"] is True


def test_squash_omits_changes_that_return_to_an_equal_value() -> None:
    world = FeedWorld()
    world.run(T.insert({"id": 1, "at": UTC}))
    feed, _ = world.open(T.changes(squash=True))
    for value in (None, SOUTH):
        world.run(T.get(1).update({"at": value}))
    assert world.read_changes(feed) == []
