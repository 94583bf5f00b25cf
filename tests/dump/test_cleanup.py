"""A failed load drops only what it created, and reports what remains."""

import pytest
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.dump.cleanup import CreatedObjects, drop_on_failure
from rewinddb.dump.driver_client import r
from rewinddb.dump.loader import LoadedTable
from rewinddb.model.selection import TableName
from tests.dump.fake_server import FakeServer, fail_query

NEW = r.db("new")
T, U = TableName("new", "t"), TableName("new", "u")
INCOMPLETE = "These tables are incomplete: {}. Drop them before you try again."
FORCE = " Or run it again with --force, which {}."


def loading():
    server, created = FakeServer(), CreatedObjects()
    created.record_databases(server.run(r.db_create("new")))
    for name in (T, U):
        created.record_table(name, server.run(NEW.table_create(name.table)))
        created.loaded.append(LoadedTable(name, "id", is_new=True, rows_written=1))
    return server, created


def fail(server, created, keep=False):
    """Fails a load and returns the warnings."""
    warnings = []
    with pytest.raises(KeyboardInterrupt), drop_on_failure(server.target, created, keep, warnings.append):
        raise KeyboardInterrupt
    assert not any(link.is_open() for link in server.connections)
    return warnings


@pytest.mark.parametrize(
    ("meanwhile", "left"),
    [
        ([], None),
        ([NEW.table_drop("t")], None),
        ([r.db_drop("new")], None),
        ([NEW.table_create("mine")], ["mine"]),
        ([NEW.table_drop("t"), NEW.table_create("t")], ["t"]),
        ([r.db_drop("new"), r.db_create("new")], []),
    ],
)
def test_objects_created_by_others_are_kept(meanwhile, left):
    server, created = loading()
    for query in meanwhile:
        server.run(query)
    assert fail(server, created) == []
    assert server.run(r.branch(r.db_list().contains("new"), NEW.table_list(), None)) == left


@pytest.mark.parametrize("answer", [{}, {"config_changes": None}, {"config_changes": [{"new_val": None}]}, None])
def test_table_of_unknown_origin_is_reported_not_dropped(answer):
    server, created = loading()
    created.record_table(T, answer)
    assert fail(server, created) == [INCOMPLETE.format(T) + FORCE.format("replaces their rows")]
    assert server.run(NEW.table_list()) == ["t"]


def test_only_remaining_tables_are_reported():
    server, created = loading()
    server.before = fail_query(1, ReqlOpFailedError("Not now."))
    assert fail(server, created) == [
        "The partly loaded tables could not be dropped: drop table: new.u: Not now.",
        INCOMPLETE.format(U) + FORCE.format("replaces their rows"),
    ]


@pytest.mark.parametrize("has_generated_keys", [False, True])
def test_force_is_not_suggested_if_it_would_duplicate_rows(has_generated_keys):
    server, created = loading()
    created.loaded += [
        LoadedTable(TableName("test", "a"), "id", is_new=False, rows_written=3, has_generated_keys=has_generated_keys),
        LoadedTable(TableName("test", "b"), "id", is_new=False),
    ]
    force = "" if has_generated_keys else FORCE
    assert fail(server, created, keep=True) == [
        INCOMPLETE.format("new.t, new.u") + force.format("replaces their rows"),
        "Existing tables hold some of the new rows: test.a (3).",
    ]
    created.all_rows_loaded = True
    assert fail(server, created) == [
        "All rows were loaded, but a later step failed, such as creating indexes." + force.format("completes it")
    ]
    assert server.run(NEW.table_list()) == ["t", "u"]
