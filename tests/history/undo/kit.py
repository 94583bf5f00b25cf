"""A shop with a mistaken write, and undos of it."""

import pytest
from rethinkdb import r
from twisted.internet.defer import Deferred

from rewinddb.history.undo import writing
from tests.backup.service.fake_server import SYSTEM
from tests.commit_kit import intercept_commits

ITEMS = r.table("items")
ROWS = 60


@pytest.fixture
def shop(world, monkeypatch):
    """Anna sets all prices to 0. Bob then sells three items, and corrects one price."""
    monkeypatch.setattr(writing, "MAX_ROWS", 10)
    world.data._now_ms = lambda: world.now_ms
    world.ask(r.table_create("items"))
    world.ask(ITEMS.insert([{"id": number, "price": number + 1, "stock": 9} for number in range(ROWS)]))
    for name in ("anna", "bob"):
        world.ask(SYSTEM.table("users").insert({"id": name, "password": "secret"}))
        world.ask(r.db("test").grant(name, {"read": True, "write": True}))
    world.turn()
    world.before = world.rows("items")
    world.wrong = written(world, ITEMS.update({"price": 0}), "anna")
    world.ask(ITEMS.get_all(1, 2, 3).update({"stock": r.row["stock"] - 1}), "bob")
    world.ask(ITEMS.get(5).update({"price": 7}), "bob")
    return world


def written(world, query, user="admin"):
    """Runs a query and returns its ID."""
    name = str(world.log.applied_index + 1)
    said = world.ask(query, user)
    assert not said["errors"] and world.log.applied_index >= int(name)
    return name


def undo(world, *queries, asker="admin", **fields):
    """The row of a finished undo, or its error."""
    row = {**({"queries": list(queries)} if queries else {}), **fields, "wait": True}
    said = world.ask(SYSTEM.table("undos").insert(row, return_changes="always"), asker)
    return said["first_error"] if said["errors"] else said["changes"][0]["new_val"]


def begin(world, *queries, rows=20, asker="admin", **fields):
    """Starts an undo on a slow disk, and waits until it has written some rows."""

    def slow(effects, query, submit):
        applied = submit()
        if query.text.startswith("undo"):
            synced = Deferred()
            world.clock.callLater(0.2, synced.callback, None)
            world.fibers.wait(synced)
        return applied

    intercept_commits(world.data, slow)
    said = world.ask(SYSTEM.table("undos").insert({"id": "u", "queries": list(queries), **fields}), asker)
    assert said["inserted"] == 1, said
    world.until(lambda: (job := world.documents.queues["undos"].running) and job.row.rows >= rows)


def states(world):
    return [row["state"] for row in world.ask(SYSTEM.table("undos").coerce_to("array"))]
