"""Creating databases, tables, indexes and hooks, and the order in which that happens."""

from types import SimpleNamespace

import pytest

from rewinddb.dump.cleanup import CreatedObjects
from rewinddb.dump.driver_client import DriverSession, r
from rewinddb.dump.formats.archive_format import IndexInfo, TableInfo
from rewinddb.dump.loader import LoadedTable
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.schema import TableLoadPlan, check_counts, prepare_tables, restore_indexes, restore_write_rules
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import TableName
from tests.dump.fake_server import ORDERS, FakeServer, populated_server

OLD, NEW = (2, 3, 6), (2, 4, 4)
T, U = TableName("test", "t"), TableName("test", "u")


def prepared(server, *plans, force=False, version=NEW, **create):
    return prepare_tables(DriverSession(server.target), plans, version, CreatedObjects(), force=force, create=create)


@pytest.mark.parametrize(
    ("described", "flag", "expected"), [(None, None, None), ("a", None, "a"), (None, "b", "b"), ("a", "b", "a")]
)
@pytest.mark.parametrize("there", [None, "id", "a", "b"])
def test_primary_key_comes_from_info_then_option(described, flag, expected, there):
    server, plan, create = (
        FakeServer(),
        TableLoadPlan(U, T, TableInfo(described)),
        {"primary_key": flag} if flag else {},
    )
    if there is not None:
        server.make_table("t", [], there)
    if there is not None and expected not in (None, there):
        with pytest.raises(ToolFailed, match=rf"'test.t' .* different primary key: {there} \(expected: {expected}\)"):
            prepared(server, plan, force=True, **create)
        return
    [(source, table)] = prepared(server, plan, force=True, **create).items()
    key = there or expected or "id"
    assert (source, table.name, table.primary_key, table.is_new, table.has_hook) == (U, T, key, there is None, False)
    assert server.run(r.table("t").info()["primary_key"]) == key


@pytest.mark.parametrize("settings", [{}, {"durability": "soft"}, {"write_acks": "single", "name": "other"}])
def test_new_table_has_settings_and_is_ready(settings):
    server = FakeServer()
    prepared(server, TableLoadPlan(T, T, TableInfo(settings=settings)), shards=2)
    config = server.run(r.table("t").config())
    assert config["durability"] == settings.get("durability", "hard") and len(config["shards"]) == 2
    assert config["write_acks"] == settings.get("write_acks", "majority")
    assert "Wait" in server.kinds(), "a new table of RethinkDB takes no rows for a while"


@pytest.mark.slow
def test_created_and_loaded_tables_are_recorded():
    server, made, new = populated_server(), CreatedObjects(), TableName("new", "t")
    plans = [TableLoadPlan(name, name, TableInfo()) for name in (new, T, TableName("shop", "orders"))]
    tables = prepare_tables(DriverSession(server.target), plans, NEW, made, force=True, create={})
    assert made.databases == {"new": server.run(r.db("new").info()["id"])}
    assert made.tables == {name: server.run(r.db(name.database).table("t").info()["id"]) for name in (new, T)}
    assert made.loaded == list(tables.values())
    assert [table.has_hook for table in made.loaded] == [False, False, True]


def test_old_server_is_not_queried_for_hooks():
    server = FakeServer()
    server.make_table("t", [])
    assert not prepared(server, TableLoadPlan(T, T, TableInfo()), force=True, version=OLD)[T].has_hook
    assert "GetWriteHook" not in server.kinds()


def test_existing_tables_are_reported_with_force_hint():
    server = FakeServer()
    for name in "tu":
        server.make_table(name, [])
    one = "Table 'test.t' already exists, run with --force to import into the existing table"
    two = "The following tables already exist, run with --force to import into the existing tables:\n  test.t\n  test.u"
    twice = ".\nRows without a primary key that were already imported would be duplicated"
    for have_keys, why in (
        ({T: True, TableName("test", "new"): False}, one),
        ({T: False}, one + twice),
        ({U: True, T: True}, two),
        ({U: True, T: False}, two + twice),
    ):
        with pytest.raises(ToolFailed) as failed:
            prepared(server, *(TableLoadPlan(name, name, TableInfo(), keys) for name, keys in have_keys.items()))
        assert failed.value.message == why


def test_index_polling_backs_off(monkeypatch):
    server, pauses = populated_server(), []
    function = server.run(ORDERS.index_status().nth(0)["function"])
    info = TableInfo(indexes=(IndexInfo("a", function), IndexInfo("b", function)))
    for name in "tu":
        server.make_table(name, [])
    steps = [0.1, 0.3, 0.2, 0.4, 0.5, 0.6, 0.7, 0.8]

    def slowly(recorded, answer):
        if recorded.kind == "IndexStatus" and answer and steps:
            answer[1] |= {"ready": False, "progress": steps.pop(0)}
        return answer

    server.after = slowly
    monkeypatch.setattr("rewinddb.dump.schema.time", SimpleNamespace(sleep=pauses.append))
    bar = ProgressBar("restore", 10, show=False)
    bar.add(parts=10)
    plans = [TableLoadPlan(name, name, info) for name in (T, U)]
    assert restore_indexes(DriverSession(server.target), plans, NEW, pytest.fail, bar) == 4
    assert (steps, pauses, bar.parts) == ([], [0.01, 0.02, 0.04, 0.08, 0.16, 0.32, 0.5, 0.5], 400)


def test_each_hook_is_set_or_reported():
    server, warnings = populated_server(), []
    info = TableInfo(hook=server.run(ORDERS.get_write_hook()["function"]))
    server.make_table("t", [])
    plans = [TableLoadPlan(T, T, TableInfo()), TableLoadPlan(U, U, info), TableLoadPlan(T, T, info)]
    assert restore_write_rules(DriverSession(server.target), plans, OLD, warnings.append) == []
    assert restore_write_rules(DriverSession(server.target), plans, NEW, warnings.append) == [T]
    assert [line.partition(" was not restored")[0] for line in warnings] == [
        f"The write hook of {name}" for name in (U, T, U)
    ]
    assert server.run(r.table("t").get_write_hook()["function"]) == info.hook


@pytest.mark.parametrize(
    ("is_new", "read", "written", "why"),
    [
        (True, 2, 2, None),
        (False, 1, 1, None),
        (False, 2, 1, "2 rows were read for test.t, 1 written."),
        (True, 1, 1, "test.t holds 2 rows, but 1 were written to it."),
        (True, 3, 3, "test.t holds 2 rows, but 3 were written to it."),
    ],
)
def test_each_table_is_synced_and_counted(is_new, read, written, why):
    server = FakeServer()
    server.make_table("u", [])
    server.make_table("t", [{"id": 1}, {"id": 2}])
    tables = [LoadedTable(U, "id", is_new=True), LoadedTable(T, "id", is_new, rows_read=read, rows_written=written)]
    if why is None:
        check_counts(DriverSession(server.target), tables)
        assert server.kinds().count("Sync") == 2
    else:
        with pytest.raises(ToolFailed) as failed:
            check_counts(DriverSession(server.target), tables)
        assert str(failed.value) == why
