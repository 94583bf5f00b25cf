"""Point-in-time recovery on a server that has no vault."""

import pytest
from rethinkdb import r

from rewinddb.model.text.formatting import format_time
from tests.backup.service.fake_server import SYSTEM, FakeServer

HOUR_MS = 3_600_000


@pytest.fixture
def world(tmp_path, monkeypatch):
    made = FakeServer(tmp_path, monkeypatch, disk_percent=20)
    yield made
    made.stop()


def pass_hours(world, hours):
    """Advances time, ticking the checkpoint manager."""
    for _ in range(hours):
        world.now_ms += HOUR_MS
        world.clock.advance(3600)
        world.checkpoints.tick()


def release_log(world):
    """Releases the whole local log, as after many writes."""
    store = world.log.store
    store.roll()
    world.ask(r.table("t").insert({"id": "later"}))
    world.engine.flush()
    store.release_before(store.last_index())
    assert store.first_index() > 1


@pytest.fixture
def then(world):
    """Zeroes the prices of ten rows, releases the log, and returns the time before the update."""
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert([{"id": at, "price": at} for at in range(10)]))
    world.ask(r.table("t").index_create("price"))
    pass_hours(world, 2)
    world.ask(r.table("t").get(3).update({"price": 33}))
    world.now_ms += 60_000
    then = format_time(world.now_ms)
    world.now_ms += 60_000
    world.ask(r.table("t").update({"price": 0}))
    release_log(world)
    return then


PRICES = [0, 1, 2, 33, *range(4, 10)]


def test_restore_table(world, then):
    row = world.do("restores", to=then, table="test.t", replace=True)
    assert row["state"] == "successful", row
    assert [row["price"] for row in world.rows("t")] == PRICES
    assert row["plan"]["image"] == world.checkpoints.available[1].name
    assert row["warnings"] == []


@pytest.mark.slow
def test_restore_documents(world, then):
    request = {"to": then, "table": "test.t", "keys": [3, 5, 77]}
    assert world.do("restores", **request, dry_run=True)["not_there"] == [77]
    assert "no row for 1 of the keys" in world.do("restores", **request)
    assert [row.get("price") for row in world.rows("t")][:7] == [0, 0, 0, 33, 0, 5, 0]


@pytest.mark.slow
def test_undrop(world, then):
    world.ask(r.table_drop("t"))
    assert world.do("restores", undrop="test.t")["state"] == "successful"
    assert len(world.rows("t")) == 11


def test_document_history(world, then):
    found = world.ask(SYSTEM.table("history").get(["test", "t", 3]))
    assert [(one["change"], one["row"]["price"]) for one in found["versions"]] == [
        ("created", 3),
        ("changed", 33),
        ("changed", 0),
    ]


def test_diff(world, then):
    [found] = world.ask(SYSTEM.table("differences").get([then, "latest"]))["tables"]
    assert (found["after"], found["changed"], found["inserted"]) == ("test.t", 9, 1)


def test_activity(world, then):
    found = world.ask(SYSTEM.table("activity").get([format_time(world.now_ms - 4 * HOUR_MS), "latest"]))
    assert sum(found["written"]) == 21


def test_short_window_is_an_issue_for_a_day(world):
    world.ask(r.table_create("t"))
    pass_hours(world, 30)
    assert world.service.issues() == []
    world.ask(r.table("t").insert({"id": 1}))
    world.checkpoints.replaced()  # by a snapshot from a server with another history
    [issue] = world.service.issues()
    assert (issue.kind, issue.description[:21]) == ("past_short", "Nothing can be undone")
    pass_hours(world, 5)
    [issue] = world.service.issues()
    assert "the last 5 hours" in issue.description
    pass_hours(world, 20)
    assert world.service.issues() == []
