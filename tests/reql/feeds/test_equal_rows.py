"""A row that is written again with equal data of another form is unchanged, and no feed tells of it."""

from __future__ import annotations

from typing import Any

import pytest
from rethinkdb import r

from tests.reql.feeds.test_resume import Fed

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


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("write", WRITES)
def test_equal_data_in_another_form_are_no_change(form: str, write: str) -> None:
    value, same = FORMS[form]
    fed = Fed()
    fed.run(T.index_create("at"))
    fed.run(T.insert({"id": 1, "at": value, "n": 1}))
    queries = [
        T.changes(), T.get(1).changes(), T.filter({"n": 1}).changes(), T.changes(squash=True),
        T.order_by(index="at").limit(1).changes(),
    ]  # fmt: skip
    feeds = [fed.open(query)[0] for query in queries]
    [before] = fed.run(T, time_format="raw")
    answer = fed.run(WRITES[write](same))
    assert (answer["unchanged"], answer["replaced"], answer["errors"]) == (1, 0, 0)
    assert fed.run(T, time_format="raw") == [before]
    assert [fed.news(feed) for feed in feeds] == [[]] * len(feeds)
    fed.run(T.get(1).update({"at": same, "n": 2}))
    assert [len(fed.news(feed)) for feed in feeds] == [1] * len(feeds)


def test_what_only_python_calls_equal_is_a_change() -> None:
    fed = Fed()
    fed.run(T.insert({"id": 1, "n": 1}))
    assert fed.run(T.get(1).update({"n": True}, return_changes=True))["changes"][0]["new_val"]["n"] is True


def test_changes_that_lead_back_to_equal_data_are_none_when_squashed() -> None:
    fed = Fed()
    fed.run(T.insert({"id": 1, "at": UTC}))
    feed, _ = fed.open(T.changes(squash=True))
    for value in (None, SOUTH):
        fed.run(T.get(1).update({"at": value}))
    assert fed.news(feed) == []
