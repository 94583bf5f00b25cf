"""A repair changes what was selected: an empty selector is not everything, and a changed definition is a change."""

import pytest
from rethinkdb import ast, r

from rewinddb import driver_methods
from tests.backup.service.fake_server import SYSTEM

TABLE = r.table("t")


@pytest.mark.parametrize(
    ("kind", "selection"),
    [
        ("restores", {"tables": []}),
        ("restores", {"databases": [], "table": "test.t"}),
        ("restores", {"table": None}),
        ("restores", {"table": "test.t", "key": None}),
        ("undos", {"tables": []}),
        ("undos", {"keys": None}),
        ("undos", {"address": ""}),
        ("undos", {"only_fields": None}),
    ],
)
def test_empty_selector_is_refused(world, kind, selection):
    request = {"to": "latest", "replace": True} if kind == "restores" else {"query": 5}
    row = driver_methods._repair_row(request | selection)
    assert "is empty" in world.ask(SYSTEM.table(kind).insert(row))["first_error"]
    assert world.ask(SYSTEM.table(kind).is_empty())


def test_index_on_true_is_not_one_on_1(world, monkeypatch):
    def create_index(value):
        monkeypatch.setattr(ast.Func, "nextVarId", 1)
        world.ask(TABLE.index_create("active", lambda row: row["active"].eq(value)))
        world.ask(TABLE.index_wait())

    world.ask(r.table_create("t"))
    world.ask(TABLE.insert({"id": 1, "active": True}))
    create_index(value=True)
    target = f"index:{world.machine.applied_index}"
    world.ask(TABLE.index_drop("active"))
    create_index(1)
    assert "unchanged" not in world.do("restores", table="test.t", to=target, replace=True)
    assert world.ask(TABLE.get_all(r.expr(val=True), index="active").count()) == 1


def test_restore_names_each_change_of_the_definition(world):
    world.ask(r.table_create("t"))
    for name in ("kept", "dropped"):
        world.ask(TABLE.index_create(name))
    world.ask(TABLE.index_wait())
    target = f"index:{world.machine.applied_index}"
    world.ask(TABLE.index_drop("dropped"))
    world.ask(TABLE.index_create("later"))
    world.ask(TABLE.set_write_hook(lambda context, old, new: new))
    for is_dry_run in (True, False):
        assert world.do("restores", table="test.t", to=target, replace=True, dry_run=is_dry_run)["warnings"] == [
            "Restoring test.t adds the index `dropped`, removes the index `later`, removes the write hook."
        ]


def test_undo_does_not_take_a_retired_table_for_its_namesake(world):
    world.ask(r.table_create("t"))
    world.ask(TABLE.insert({"id": 1}))
    query = world.machine.applied_index
    world.ask(TABLE.config().update({"name": "old"}))
    world.ask(r.table_create("t"))
    assert "is another table" in world.do("undos", query=query, table="test.t")
    assert world.rows("old") == [{"id": 1}]
    [warning] = world.do("undos", query=query)["warnings"]
    assert "writes to test.old" in warning and "does not repair" in warning and world.rows("old") == []
