"""Restoring tables from a vault into another server whose data has changed since."""

import re
import threading
from copy import replace
from functools import partial

import pytest
from rethinkdb import r

from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.dump.driver_client import MAX_ATTEMPTS, ConnectionParams, DriverSession
from rewinddb.dump.progress import ProgressBar
from rewinddb.migration.replication.documents import Placement
from rewinddb.migration.restore_into import restore, target_tables
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.restore import RemoteRestore
from rewinddb.migration.restore_into.table_diff import diff_ranges
from rewinddb.migration.restore_into.target_tables import tables_at
from rewinddb.migration.restore_into.vault_tables import rebuilt_tables
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Selection, TableName
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.server.system_tables import SystemTable
from tests.backup.service.fake_server import FakeServer
from tests.backup.vault_kit import OfflineVault
from tests.migration.fake_remote_server import FakeRemoteServer
from tests.whole_server import in_thread, whole_server

USERS = r.db("shop").table("users")


def hook(context, old, new):
    return r.branch(new.eq(None), new, new.merge({"hooked": True}))


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("target") / "data") as server:
        yield server


@pytest.fixture
def vault(tmp_path, monkeypatch):
    world = FakeServer(tmp_path, monkeypatch)
    for query in (
        r.db_create("shop"),
        r.db("shop").table_create("users"),
        USERS.index_create("n"),
        USERS.insert(r.range(1000).map(lambda at: {"id": at, "n": at.mul(2)})),
        USERS.set_write_hook(hook),
    ):
        world.ask(query)
    world.add_vault()
    world.do("backups")
    world.shipped()
    yield OfflineVault(world.url("main"))
    world.stop()


def restore_into(target, vault, dry_run=False, keys=None, name="users"):
    """Returns the plan, after applying it unless `dry_run`. Warnings fail the test."""
    moment = plan_from_vault(vault, parse_recovery_target("latest", 2_000_000_000_000))
    with rebuilt_tables(moment, [TableName("shop", "users")], lambda *_: None) as [past]:
        keys = None if keys is None else list(map(primary_key_bytes, keys))
        restore = RemoteRestore(ConnectionParams("127.0.0.1", target.port), [(past, TableName("shop", name))], keys)
        bar = ProgressBar("write", 0, show=False)
        try:
            [plan] = restore.survey(bar)
            if not dry_run:
                restore.write([plan], bar, pytest.fail)
        finally:
            restore.close()
    return plan.as_plain()


def rows(target, name="users"):
    return target.ask(r.db("shop").table(name).order_by(index="id").coerce_to("array"))


def make_shop(target):
    target.ask(r.expr(["shop"]).set_difference(r.db_list()).for_each(lambda name: r.db_create(name)))


@pytest.mark.slow
@in_thread
def test_only_differing_rows_are_written(target, vault):
    make_shop(target)
    whole = {"table": "shop.users", "is_new": True, "inserted": 1000, "changed": 0, "deleted": 0}
    assert restore_into(target, vault, dry_run=True) == whole
    assert "users" not in target.ask(r.db("shop").table_list())
    assert restore_into(target, vault) == whole
    then = rows(target)
    assert then == [{"id": at, "n": 2 * at} for at in range(1000)]
    assert target.ask(USERS.index_list()) == ["n"]
    assert "hooked" in target.ask(USERS.get_write_hook()["query"])

    target.ask(
        USERS.between(100, 150).delete(), USERS.get(700).update({"n": 0}), USERS.insert([{"id": "a"}, {"id": -1}])
    )
    differs = {"table": "shop.users", "is_new": False, "inserted": 50, "changed": 1, "deleted": 2}
    assert restore_into(target, vault, dry_run=True) == differs
    some = restore_into(target, vault, keys=[100, 700, "a", "b"])
    assert some == {**differs, "inserted": 1, "deleted": 0, "not_there": ["a", "b"]}
    assert restore_into(target, vault) == {**differs, "inserted": 49, "changed": 0}
    assert rows(target) == then
    assert restore_into(target, vault) == {**differs, "inserted": 0, "changed": 0, "deleted": 0}


@pytest.mark.slow
@in_thread
def test_plan_shows_whether_it_is_destructive(target, vault):
    restore_into(target, vault, name="present")
    present = r.db("shop").table("present")
    moment = plan_from_vault(vault, parse_recovery_target("latest", 2_000_000_000_000))
    with rebuilt_tables(moment, [TableName("shop", "users")], lambda *_: None) as [past]:
        restore = RemoteRestore(
            ConnectionParams("127.0.0.1", target.port), [(past, TableName("shop", "present"))], None
        )
        for change, is_destructive in (
            (present.get(1).delete(), False),  # the restore only reinserts it
            (present.get(2).update({"n": 0}, ignore_write_hook=True), True),
            (present.get(2).update({"n": 4}, ignore_write_hook=True), False),
            (present.insert({"id": "late"}), True),
        ):
            target.ask(change)
            [plan] = restore.survey(ProgressBar("write", 0, show=False))
            assert plan.is_destructive == is_destructive
        restore.close()


@pytest.mark.slow
@in_thread
def test_interrupted_run_is_resumed(target, vault):
    make_shop(target)
    target.ask(r.db("shop").table_create("half"))
    assert restore_into(target, vault, name="half")["inserted"] == 1000
    half = r.db("shop").table("half")
    assert target.ask(half.index_list()) == ["n"] and "hooked" in target.ask(half.get_write_hook()["query"])
    assert rows(target, "half")[7] == {"id": 7, "n": 14}


@pytest.mark.slow
@in_thread
def test_refused_delete_raises(target, vault):
    restore_into(target, vault, name="guarded")
    guarded = r.db("shop").table("guarded")
    target.ask(guarded.insert({"id": "late"}))
    with target.connect() as connection:
        server_side = RemoteTable(
            DriverSession(ConnectionParams("127.0.0.1", target.port)), TableName("shop", "guarded"), "id"
        )
        guarded.set_write_hook(lambda context, old, new: r.error("Nothing goes.")).run(connection)
        with pytest.raises(ToolFailed, match=r"shop\.guarded.*Nothing goes"):
            server_side.delete([primary_key_bytes("late")], ignores_hook=False)
        assert guarded.get("late").run(connection) is not None
        assert server_side.delete([primary_key_bytes("late"), primary_key_bytes("no")], ignores_hook=True) == 1


@pytest.mark.slow
@in_thread
def test_broken_connection_is_reopened(target, vault):
    restore_into(target, vault, name="read")
    session = DriverSession(ConnectionParams("127.0.0.1", target.port))
    side = RemoteTable(session, TableName("shop", "read"), "id")
    keys = [primary_key_bytes(number) for number in (1, 2)]
    assert len(side.rows(keys)) == 2
    session.connection.close()
    assert sorted(side.rows(keys)) == [b'{"id":1,"n":2}', b'{"id":2,"n":4}']


@pytest.mark.slow
@in_thread
def test_tables_are_described_as_of_recovery_target(target):
    target.ask(
        r.db_create("then"),
        r.db("then").table_create("t", primary_key="key"),
        r.db("then").table("t").index_create("n"),
        r.db("then").table("t").index_wait(),
        r.db("then").table("t").insert([{"key": number, "n": number} for number in range(5)]),
    )
    moment = target.ask(r.now().to_iso8601())
    target.ask(r.db("then").table("t").insert({"key": "late"}), r.db("then").table_create("late"))
    server = ConnectionParams("127.0.0.1", target.port)
    [table] = tables_at(server, moment, Selection.parse(["then"]))
    assert (table.name, table.info.primary_key) == (TableName("then", "t"), "key")
    assert [index.name for index in table.info.indexes] == ["n"]
    keys = [primary_key_bytes(key) for key in (3, "late")]
    assert table.side.rows(keys) == [b'{"key":3,"n":3}']


@pytest.mark.slow
@in_thread
def test_incompatible_target_is_rejected(target, vault):
    make_shop(target)
    target.ask(r.db("shop").table_create("other", primary_key="number"))
    with pytest.raises(ToolFailed, match=r"`number`.*`id`"):
        restore_into(target, vault, name="other")
    with pytest.raises(ToolFailed, match=r"shop\.none"):
        restore_into(target, vault, name="none", keys=[1])


# -- small tables with short ranges

T = r.db("test").table("t")
THEN = [{"key": at, "n": at} for at in range(12)]


@pytest.fixture
def then():
    """The server at the recovery target: `test.t` with the rows THEN, an index and a hook."""
    peer = FakeRemoteServer()
    peer.system.add(SystemTable("replica_states", lambda *_: [], lambda env, key, _: {"id": key, "tables": []}))
    peer.make_table("t", THEN, primary_key="key")
    peer.run(T.index_create("n"))
    peer.run(T.set_write_hook(hook))
    return peer


@pytest.fixture
def past(then, monkeypatch):
    monkeypatch.setattr(restore, "diff_ranges", partial(diff_ranges, rows=2))
    monkeypatch.setattr(target_tables, "DriverSession", lambda server, options=None: DriverSession(server))
    [table] = tables_at(then, "then", Selection.parse([]))
    return table


def now_with(rows):
    peer = FakeRemoteServer()
    peer.make_table("t", rows, primary_key="key")
    return peer


def apply_plan(past, now, keys=None):
    """Applies the plan and returns it."""
    restore, bar = (
        RemoteRestore(now, [(past, past.name)], keys and list(map(primary_key_bytes, keys))),
        ProgressBar("write", 0, show=False),
    )
    try:
        [plan] = restore.survey(bar)
        restore.write([plan], bar, pytest.fail)
    finally:
        restore.close()
    return plan


def test_adjacent_ranges_are_merged_and_table_is_synced(past):
    now = now_with([*({**row, "n": -1} if row["key"] in (2, 5, 9) else row for row in THEN), {"key": 20}])
    plan = apply_plan(past, now)
    assert [tuple(end and key_from_bytes(end) for end in ends) for ends in plan.ranges] == [(1, 5), (7, 9), (11, None)]
    assert (plan.inserted, plan.changed, plan.deleted) == (0, 3, 1)
    assert now.run(T.order_by("key")) == THEN
    changes = [found for query in now.queries for found in re.findall(r"\.(insert|delete|replace|sync)\(", str(query))]
    assert changes.index("sync") == len(changes) - 1 > 0
    assert now.open_connections == 0
    assert (now.run(T.index_list()), now.run(T.get_write_hook())) == ([], None), "a table with rows keeps what it has"


def test_empty_table_keeps_its_own_index_and_hook(past, then):
    now = now_with([])
    now.run(T.index_create("n", r.row["other"]))
    now.run(T.set_write_hook(lambda context, old, new: r.error("Nothing goes.")))
    own = r.expr([T.index_status("n").pluck("query"), T.get_write_hook()])
    before = now.run(own)
    apply_plan(past, now)
    assert (now.run(T.order_by("key")), now.run(own)) == (THEN, before)
    now.run(T.insert({"key": 20}, ignore_write_hook=True))
    apply_plan(past, now)
    assert now.run(T.order_by("key")) == THEN


def test_key_restore_writes_only_those_rows(past):
    now = now_with([])
    plan = apply_plan(past, now, keys=[3, 30])
    assert (plan.inserted, plan.not_there) == (1, [30])
    assert (now.run(T), now.run(T.index_list()), now.run(T.get_write_hook())) == ([THEN[3]], [], None)
    assert apply_plan(past, now, keys=[30]).not_there == [30]
    assert now.run(T) == [THEN[3]]


def test_read_failure_raises_and_stops_writers(past, then):
    now, threads, tries = now_with([]), set(threading.enumerate()), []
    then.should_disconnect = lambda query: query.statement == "limit" and not tries.append(query)
    with pytest.raises(ToolFailed, match=r"test\.t.*Connection is closed"):
        apply_plan(past, now)
    assert len(tries) == MAX_ATTEMPTS
    assert [thread for thread in set(threading.enumerate()) - threads if thread.name == "write rows"] == []
    assert now.queries_ending_in("sync") == []


def test_read_is_retried_after_lost_connection(past, then):
    losses = [True] * (MAX_ATTEMPTS - 1)
    then.should_disconnect = lambda query: bool(losses) and losses.pop()
    assert past.side.rows([primary_key_bytes(3)]) == [b'{"key":3,"n":3}']


@pytest.mark.slow
def test_past_table_has_row_count_and_sync_gap(past, then):
    assert (past.name, past.primary_key, past.rows, past.gap) == (TableName("test", "t"), "key", len(THEN), None)
    gap = {"since": "2026-03-01T12:00:00.001Z", "until": None}
    then.rewrite_result = lambda query, value: {**value, "not_in_step": gap} if query.statement == "info" else value
    [behind] = tables_at(then, "then", Selection.parse([]))
    assert behind.gap == {"table": "test.t", **gap}
    assert apply_plan(behind, now_with(THEN[1:])).inserted == 1
    with pytest.raises(ToolFailed, match=r"nearest proved time is 2026-03-01T12:00:00\.000Z"):
        apply_plan(behind, now := now_with([{"key": 20}]))
    assert now.run(T) == [{"key": 20}]


@pytest.mark.parametrize("present", [[], THEN[:1]])
def test_plan_that_only_inserts_keeps_what_is_written_meanwhile(past, present):
    now, bar, later = now_with(present), ProgressBar("write", 0, show=False), [{"key": 3, "n": None}, {"key": 3.5}]
    writer = RemoteRestore(now, [(past, past.name)], None)
    plans = writer.survey(bar)
    now.run(T.insert(later))
    writer.write(plans, bar, pytest.fail)
    assert now.run(T.order_by("key")) == [*THEN[:3], *later, *THEN[4:]]


def test_refused_insert_raises(past):
    now = now_with([THEN[0]])
    now.rewrite_result = lambda query, value: (
        {**value, "inserted": 0, "errors": 1, "first_error": "No room."} if query.statement == "insert" else value
    )
    with pytest.raises(ToolFailed, match="No room"):
        apply_plan(past, now, keys=[3])
    assert now.queries_ending_in("sync") == []


@pytest.mark.slow
@in_thread
def test_restore_interrupted_after_creating_the_table_keeps_its_settings(target, past, monkeypatch):
    info = replace(past.info, settings={"durability": "soft"})
    soft = replace(past, info=info, placement=Placement(id=past.uuid, grants={}))
    server, run = ConnectionParams("127.0.0.1", target.port), DriverSession.run

    def interrupt_wait(session, action, query, **options):
        if getattr(query, "statement", None) == "wait":
            raise KeyboardInterrupt
        return run(session, action, query, **options)

    with monkeypatch.context() as patch:
        patch.setattr(DriverSession, "run", interrupt_wait)
        with pytest.raises(KeyboardInterrupt):
            apply_plan(soft, server)
    apply_plan(soft, server)

    assert target.ask(T.config()["durability"]) == "soft"
    assert target.ask(r.db("test").table_list()) == ["t"]
