"""The comparison of two storage directories."""

import orjson
import pytest

from rewinddb.branches.diff.job import diff_branches
from rewinddb.branches.diff.report import DiffBranches, FieldCounts, SettingChange
from rewinddb.branches.diff.rows import MAX_FIELDS, MAX_SAMPLE_BYTES
from rewinddb.model.constraints import Constraints, Unique
from rewinddb.model.log.effect import Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.pipe import NullPipe
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, new_table


def put(key, **fields):
    return (Kind.PUT_ROW, 1, primary_key_bytes(key), orjson.dumps({"id": key, **fields}))


def index(name, variable, field, index_id=2):
    return (
        Kind.CREATE_INDEX,
        1,
        index_id,
        name,
        {"function": [69, [[2, [variable]], [31, [[10, [variable]], field]]]]},
    )


def unique_index(index_id, requested_at):
    constraints = Constraints((Unique(index_id, requested_at, state="ready"),))
    return [index("a", 1, "x", index_id), (Kind.ALTER_TABLE, 1, constraints.as_options())]


@pytest.fixture
def diff(tmp_path):
    """Returns the changed tables between two states, each a table with some effects applied."""

    def diff(old, new, writes=None, **options):
        for name, effects in (("old", old), ("new", new)):
            machine = Machine(RocksEngine(tmp_path / name, SMALL))
            log = AppliedLog(machine)
            for effect in (NEW_DATABASE, new_table(1), *effects):
                log.add(effect)
            machine.flush()
            machine.close()
        folders = {"old": tmp_path / "old", "new": tmp_path / "new", "scratch": tmp_path}
        return diff_branches(DiffBranches(**folders, writes=writes, samples=2, **options), NullPipe()).tables

    return diff


def test_fields_are_counted_by_path_and_kind_of_change(diff):
    old = [put(1, a={"b": 1, "c": 1}, flag=1), put(2, a={"b": 1}), put(3, x=1, y=2)]
    [table] = diff(old, [put(1, a={"b": 2}, flag=True), put(2, a={"b": 3, "c": 1}), put(3, y=2, x=1)])
    assert table.changed == 2
    assert table.fields == [
        FieldCounts(("a", "b"), changed=2),
        FieldCounts(("a", "c"), added=1, removed=1),
        FieldCounts(("flag",), changed=1),
    ]


def test_rows_that_no_log_names_are_not_read(diff):
    assert diff([put(1, v=1)], [put(1, v=2)], writes=[]) == []


def test_fields_and_samples_are_bounded(diff):
    new = [put(1, **{f"f{n}": n for n in range(MAX_FIELDS + 5)}), put(2, v="x" * MAX_SAMPLE_BYTES), put(3), put(4)]
    [table] = diff([put(1)], new)
    assert (table.inserted, len(table.fields), table.other_field_changes) == (3, MAX_FIELDS, 5)
    assert [(sample.key, bool(sample.new_val)) for sample in table.samples] == [(1, True), (2, False), (3, True)]


def test_withheld_values_include_keys_and_nested_field_names(diff):
    old = [put("ann@example.com"), put(1, friends={"bob@example.com": 1, "eve@example.com": 1})]
    [table] = diff(old, [put(1, friends={})], shows_values=False)
    assert (table.deleted, table.fields) == (1, [FieldCounts(("friends",), changed=1)])
    assert "example.com" not in repr(table)


def test_withheld_values_include_the_functions_of_indexes_and_hooks(diff):
    hook = (Kind.SET_WRITE_HOOK, 1, {"function": [69, [[2, [1, 2, 3]], {"token": "secret"}]]})
    [table] = diff([index("a", 1, "secret"), hook], [], shows_values=False)
    assert [(one.before, one.after) for one in table.indexes] == [("a", None)]
    assert table.write_hook.before and table.write_hook.after is None
    assert "secret" not in repr(table)


@pytest.mark.parametrize(
    ("old", "expected"),
    [(unique_index(2, 10), []), ([], [SettingChange(setting="unique_indexes", before=None, after=["a"])])],
)
def test_unique_indexes_are_compared_by_name(diff, old, expected):
    assert [change for table in diff(old, unique_index(3, 20)) for change in table.settings] == expected


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (index("a", 7, "x"), []),
        (index("a", 1, "y"), [("a", "a")]),
        (index("b", 1, "x"), [("a", "b")]),
        (index("b", 1, "y"), [("a", None), (None, "b")]),
    ],
)
def test_indexes_are_compared_by_name_and_function(diff, other, expected):
    tables = diff([index("a", 1, "x")], [other])
    assert [(change.before, change.after) for table in tables for change in table.indexes] == expected
