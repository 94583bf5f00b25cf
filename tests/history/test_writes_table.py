"""The system table `writes`: contents, filters and permissions."""

from unittest.mock import ANY

import pytest
from rethinkdb import r

from rewinddb.history.queries.write_search import WritesFilter
from rewinddb.history.tables import parse_writes_key
from rewinddb.model.errors import ReqlCompileError, ReqlError, ReqlOpFailedError
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.service.fake_server import SYSTEM

T, U = r.table("t"), r.table("u")
ALWAYS = "1970-01-01T00:00:00Z"  # the fake server's clock stands still


def writes(world, user="admin", **request):
    return world.ask(SYSTEM.table("writes").get([ALWAYS, "latest", request]), user=user)["writes"]


@pytest.fixture
def written(world):
    """Two tables with writes of two users."""
    for name in "tu":
        world.ask(r.table_create(name))
    world.ask(SYSTEM.table("users").insert([{"id": "ann", "password": "hunter2"}, {"id": "bob", "password": False}]))
    world.ask(T.grant("ann", {"read": True, "write": True}))
    world.ask(T.insert([{"id": 1, "secret": "sesame"}, {"id": 2}]), user="ann")
    world.ask(U.insert({"id": 3}))
    return world


def test_range_accepts_reql_times(written):
    answer = written.ask(SYSTEM.table("writes").get([r.epoch_time(0), r.epoch_time(2e9)]))
    assert answer["writes"] == writes(written)


def test_range_accepts_log_indexes_and_drops(written):
    def between(since, until):
        return [row["text"] for row in written.ask(SYSTEM.table("writes").get([since, until]))["writes"]]

    newest, second = writes(written)[:2]
    index = int(newest["query"].partition(".")[0])
    assert between(f"index:{index - 1}", "latest") == [newest["text"]]
    assert between(f"index:{index - 2}", f"index:{index - 1}") == [second["text"]]
    assert between(f"index:{index}", "latest") == []
    written.ask(r.table_drop("u"))
    assert between("before-drop:test.u", "latest") == ['r.table_drop("u")']


def test_writes_and_catalog_changes_are_listed(written):
    newest, second, *others = writes(written)
    assert (newest["user"], newest["text"], newest["inserted"]) == ("admin", 'r.table("u").insert({...})', 1)
    assert (second["user"], second["tables"], second["inserted"]) == ("ann", ["test.t"], 2)
    assert [change for one in others for change in one["changes"] if change["what"] == "users"] == [
        {"change": change, "what": "users", "name": name, "bring_back": None, "log_index": ANY}
        for change, name in (("changed", "ann"), ("created", "ann"), ("created", "bob"))
    ]
    assert not [secret for secret in ("hunter2", "sesame") if secret in str([newest, second, *others])]


@pytest.mark.slow
def test_document_versions_name_their_writer(written):
    """Also after a base backup, where the origin was defined before it."""
    world = written
    world.add_vault()
    assert world.do("backups")["state"] == "successful"
    world.ask(T.get(1).update({"secret": "password"}), user="ann")
    world.shipped()
    versions = world.ask(SYSTEM.table("history").get(["test", "t", 1]))["versions"]
    assert [(one["change"], one["user"]) for one in versions] == [("created", "ann"), ("changed", "ann")]


@pytest.mark.slow
def test_vault_supplies_released_log(written):
    world = written
    world.add_vault()
    assert world.do("backups")["state"] == "successful"
    world.ask(T.grant("bob", {"read": True, "write": True}))
    world.ask(T.insert({"id": 3}), user="bob")
    world.ask(T.get(1).delete(), user="bob")
    world.shipped()
    before = writes(world, each=True, limit=2)
    world.log.store.roll()
    world.ask(U.insert({"id": 4}))
    world.log.store.release_before(world.machine.applied_index)
    world.pass_time(5)
    assert world.log.store.first_index() > int(before[0]["query"])
    assert writes(world, each=True)[1:3] == before


def test_users_see_only_readable_tables(written):
    assert [one["tables"] for one in writes(written, user="ann")] == [["test.t"]]
    assert writes(written, user="bob") == []
    written.ask(T.grant("ann", {"read": False}))
    assert writes(written, user="ann") == []


@pytest.mark.slow
def test_label_separates_queries_of_same_shape(written):
    for number, label in enumerate((None, "import 1", "import 1", "import 2")):
        written.ask(T.insert({"id": 100 + number}), **({"query_label": label} if label else {}))
    text = 'r.table("t").insert({...})'
    lines = [(line["text"], line["inserted"]) for line in writes(written, limit=3)]
    assert lines == [(f"import 2: {text}", 1), (f"import 1: {text}", 2), (text, 1)]
    for label in ("", "a\nb", "x" * 61, 5, r.uuid()):
        with pytest.raises(ReqlCompileError):
            written.ask(T.insert({}), query_label=label)


def test_drops_include_restore_command(written):
    written.ask(T.index_create("n.m", r.row["a"]["b"], multi=True))
    written.ask(T.index_drop("n.m"))
    written.ask(r.table_drop("u"))
    table, index, made = writes(written, limit=3)
    assert [(change["change"], change["bring_back"]) for change in made["changes"]] == [("created", None)]
    assert [change["bring_back"] for change in table["changes"]] == [f"rewinddb undrop test.u --drop {table['query']}"]
    assert writes(written, drops=True) == [table]
    assert index["changes"][0]["name"] == "test.t.n.m"
    assert index["changes"][0]["bring_back"].startswith('r.db("test").table("t").indexCreate(\'n.m\', function(')
    assert index["changes"][0]["bring_back"].endswith("{multi: true})")


def test_filter_by_user_table_and_key(written):
    assert [one["user"] for one in writes(written, user="admin", tables=["test"])][:2] == ["admin", "ann"]
    assert [one["inserted"] for one in writes(written, tables=["test.t"], key=2)] == [1]
    named = written.ask(SYSTEM.table("writes").get([ALWAYS, "latest", {"user": "ann"}]))
    assert [one["user"] for one in named["writes"]] == ["ann"]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("key", "why"),
    [
        ("x", "get"),
        (["-1h"], "get"),
        (["-1h", 5], "get"),
        (["-1h", "latest", "t"], "get"),
        (["-1h", "latest", {"colour": 1}], "has no field `colour`"),
        (["-1h", "latest", {"limit": 1001}], "from 1 to 1000"),
        (["-1h", "latest", {"key": 1}], "`key`"),
        (["-1h", "latest", {"tables": ["test"], "key": 1}], "`key`"),
        (["-1h", "latest", {"tables": ["te.s.t"]}], "Invalid db or db"),
        (["latest", "-1h"], "the earlier one first"),
        (["index:5", "index:4"], "the earlier one first"),
        (["soon", "latest"], "is not a recovery target"),
    ],
)
def test_invalid_key_is_rejected(written, key, why):
    with pytest.raises(ReqlOpFailedError, match=why):
        written.ask(SYSTEM.table("writes").get(key))


def test_fields_and_defaults():
    assert parse_writes_key(["-10s", "latest"], 60_000) == WritesFilter(50_000, 60_000, limit=1000)
    options = {"user": "ann", "address": "10.0.0.7", "largest": True, "limit": 1}
    parsed = parse_writes_key(["-10s", "-10s", {**options, "tables": ["a.b"], "each": True, "key": 0}], 60_000)
    tables, key = (TableName("a", "b"),), primary_key_bytes(0)
    assert parsed == WritesFilter(50_000, 50_000, tables=tables, key=key, is_each=True, **options)


@pytest.mark.parametrize(
    ("key", "why"),
    [
        (5, "get"),
        ("ab", "get"),
        (["-1s", "latest", {}, 1], "get"),
        (["-1s", "latest", {"table": "a.b", "key": {}}], "Primary keys must be"),
        (["-1s", "latest", {"tables": ["a.b", "a.c"], "key": 1}], "`key`"),
        (["-1s", "-2s"], "the earlier one first"),
    ],
)
def test_invalid_key_is_rejected_before_job_starts(key, why):
    with pytest.raises(ReqlError, match=why):
        parse_writes_key(key, 60_000)
