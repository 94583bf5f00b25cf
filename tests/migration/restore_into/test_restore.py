"""A moment from a vault goes into a server that has gone on since."""

import threading
from functools import partial

import pytest
from rethinkdb import r

from rewinddb.backup.recovery import target_tables
from rewinddb.backup.recovery.restore_plan import plan_from_vault
from rewinddb.backup.recovery.target_tables import tables_at
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.vault import Vault
from rewinddb.dump.driver_client import MAX_ATTEMPTS, ConnectionParams, DriverSession
from rewinddb.dump.progress import ProgressBar
from rewinddb.migration.restore_into import restore
from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.restore import RemoteRestore
from rewinddb.migration.restore_into.table_diff import diff_ranges
from rewinddb.migration.restore_into.vault_tables import rebuilt_tables
from rewinddb.model.errors import ToolFailed
from rewinddb.model.keys import key_from_bytes, primary_key_bytes
from rewinddb.model.selection import Selection, TableName
from tests.backup.service.fake_server import FakeServer
from tests.backup.small_peer import SmallPeer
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
    """Holds `shop.users` with 1,000 rows, an index and a hook."""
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
    yield Vault(world.url("main"))
    world.stop()


def write_back(target, vault, dry_run=False, keys=None, name="users"):
    """What is planned, and done unless that is all that is wanted; warnings are errors."""
    moment = plan_from_vault(vault, parse_recovery_target("latest", 2_000_000_000_000))
    with rebuilt_tables(moment, [TableName("shop", "users")], lambda *_: None) as [past]:
        keys = None if keys is None else list(map(primary_key_bytes, keys))
        back = RemoteRestore(ConnectionParams("127.0.0.1", target.port), [(past, TableName("shop", name))], keys)
        bar = ProgressBar("write", 0, False)
        try:
            [plan] = back.survey(bar)
            if not dry_run:
                back.write([plan], bar, pytest.fail)
        finally:
            back.close()
    return plan.as_plain()


def rows(target, name="users"):
    return target.ask(r.db("shop").table(name).order_by(index="id").coerce_to("array"))


def make_shop(target):
    """The database that the tests of one server share, if it is not there yet."""
    target.ask(r.expr(["shop"]).set_difference(r.db_list()).for_each(lambda name: r.db_create(name)))


@pytest.mark.slow
@in_thread
def test_only_what_differs_is_written(target, vault):
    make_shop(target)
    whole = {"table": "shop.users", "is_new": True, "inserted": 1000, "changed": 0, "deleted": 0}
    assert write_back(target, vault, dry_run=True) == whole
    assert "users" not in target.ask(r.db("shop").table_list())
    assert write_back(target, vault) == whole
    then = rows(target)
    assert then == [{"id": at, "n": 2 * at} for at in range(1000)]
    assert target.ask(USERS.index_list()) == ["n"]
    assert "hooked" in target.ask(USERS.get_write_hook()["query"])

    target.ask(
        USERS.between(100, 150).delete(), USERS.get(700).update({"n": 0}), USERS.insert([{"id": "a"}, {"id": -1}])
    )
    differs = {"table": "shop.users", "is_new": False, "inserted": 50, "changed": 1, "deleted": 2}
    assert write_back(target, vault, dry_run=True) == differs
    some = write_back(target, vault, keys=[100, 700, "a", "b"])
    assert some == {**differs, "inserted": 1, "deleted": 0, "not_there": ["a", "b"]}
    assert write_back(target, vault) == {**differs, "inserted": 49, "changed": 0}
    assert rows(target) == then
    assert write_back(target, vault) == {**differs, "inserted": 0, "changed": 0, "deleted": 0}


@in_thread
def test_what_would_be_lost_is_known_before_it_is(target, vault):
    write_back(target, vault, name="present")
    present = r.db("shop").table("present")
    moment = plan_from_vault(vault, parse_recovery_target("latest", 2_000_000_000_000))
    with rebuilt_tables(moment, [TableName("shop", "users")], lambda *_: None) as [past]:
        back = RemoteRestore(ConnectionParams("127.0.0.1", target.port), [(past, TableName("shop", "present"))], None)
        for change, takes_away in (
            (present.get(1).delete(), False),  # which would come back
            (present.get(2).update({"n": 0}, ignore_write_hook=True), True),
            (present.get(2).update({"n": 4}, ignore_write_hook=True), False),
            (present.insert({"id": "late"}), True),
        ):
            target.ask(change)
            [plan] = back.survey(ProgressBar("write", 0, False))
            assert plan.is_destructive == takes_away
        back.close()


@in_thread
def test_a_run_that_was_interrupted_is_finished_by_the_next(target, vault):
    """It had made the table, and no rows, no index and no hook yet."""
    make_shop(target)
    target.ask(r.db("shop").table_create("half"))
    assert write_back(target, vault, name="half")["inserted"] == 1000
    half = r.db("shop").table("half")
    assert target.ask(half.index_list()) == ["n"] and "hooked" in target.ask(half.get_write_hook()["query"])
    assert rows(target, "half")[7] == {"id": 7, "n": 14}


@in_thread
def test_rows_that_the_server_does_not_delete_are_told_of(target, vault):
    """Else the table would be called as it was, and is not."""
    write_back(target, vault, name="guarded")
    guarded = r.db("shop").table("guarded")
    target.ask(guarded.insert({"id": "late"}))
    with target.connect() as connection:
        server_side = RemoteTable(
            DriverSession(ConnectionParams("127.0.0.1", target.port)), TableName("shop", "guarded"), "id"
        )
        guarded.set_write_hook(lambda context, old, new: r.error("Nothing goes.")).run(connection)
        with pytest.raises(ToolFailed, match=r"Rows of shop\.guarded could not be deleted: .*Nothing goes"):
            server_side.delete([primary_key_bytes("late")], ignores_hook=False)
        assert guarded.get("late").run(connection) is not None
        assert server_side.delete([primary_key_bytes("late"), primary_key_bytes("no")], ignores_hook=True) == 1


@in_thread
def test_a_connection_that_breaks_is_made_anew(target, vault):
    write_back(target, vault, name="read")
    session = DriverSession(ConnectionParams("127.0.0.1", target.port))
    side = RemoteTable(session, TableName("shop", "read"), "id")
    keys = [primary_key_bytes(number) for number in (1, 2)]
    assert len(side.rows(keys)) == 2
    session.connection.close()
    assert sorted(side.rows(keys)) == [b'{"id":1,"n":2}', b'{"id":2,"n":4}']


@pytest.mark.slow
@in_thread
def test_the_tables_of_a_moment_are_described_as_they_were(target):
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


@in_thread
def test_what_cannot_be(target, vault):
    make_shop(target)
    target.ask(r.db("shop").table_create("other", primary_key="number"))
    with pytest.raises(ToolFailed, match="another primary key there, `number`; at that moment it was `id`"):
        write_back(target, vault, name="other")
    with pytest.raises(ToolFailed, match=r"no table shop\.none to put documents into"):
        write_back(target, vault, name="none", keys=[1])


# ---- small tables, of which ranges have few rows ------------------------------------------------------------------

T = r.db("test").table("t")
THEN = [{"key": at, "n": at} for at in range(12)]


@pytest.fixture
def then():
    """The server at the moment: `test.t` with the rows THEN, an index and a hook."""
    peer = SmallPeer()
    peer.make_table("t", THEN, primary_key="key")
    peer.run(T.index_create("n"))
    peer.run(T.set_write_hook(hook))
    return peer


@pytest.fixture
def past(then, monkeypatch):
    monkeypatch.setattr(restore, "diff_ranges", partial(diff_ranges, rows=2))
    monkeypatch.setattr(target_tables, "DriverSession", lambda server, options: DriverSession(server))
    [table] = tables_at(then, "then", Selection.parse([]))
    return table


def now_with(rows):
    peer = SmallPeer()
    peer.make_table("t", rows, primary_key="key")
    return peer


def carried_out(past, now, keys=None):
    """The plan, once it is written."""
    back, bar = (
        RemoteRestore(now, [(past, past.name)], keys and list(map(primary_key_bytes, keys))),
        ProgressBar("write", 0, False),
    )
    try:
        [plan] = back.survey(bar)
        back.write([plan], bar, pytest.fail)
    finally:
        back.close()
    return plan


def test_ranges_that_differ_are_joined_and_written_and_then_all_is_put_on_disk(past):
    now = now_with([*({**row, "n": -1} if row["key"] in (2, 5, 9) else row for row in THEN), {"key": 20}])
    plan = carried_out(past, now)
    assert [tuple(end and key_from_bytes(end) for end in ends) for ends in plan.ranges] == [(1, 5), (7, 9), (11, None)]
    assert (plan.inserted, plan.changed, plan.deleted) == (0, 3, 1)
    assert now.run(T.order_by("key")) == THEN
    assert now.asked_of("sync") == now.asked[-1:]
    assert now.open_connections == 0
    assert (now.run(T.index_list()), now.run(T.get_write_hook())) == ([], None), "a table with rows keeps what it has"


def test_a_table_without_rows_gets_what_it_lacks_and_keeps_its_own_index_and_hook(past, then):
    now = now_with([])
    now.run(T.index_create("n", r.row["other"]))
    now.run(T.set_write_hook(lambda context, old, new: r.error("Nothing goes.")))
    own = r.expr([T.index_status("n").pluck("query"), T.get_write_hook()])
    before = now.run(own)
    carried_out(past, now)
    assert (now.run(T.order_by("key")), now.run(own)) == (THEN, before)
    now.run(T.insert({"key": 20}, ignore_write_hook=True))
    carried_out(past, now)
    assert now.run(T.order_by("key")) == THEN


def test_single_documents_bring_nothing_else_with_them(past):
    now = now_with([])
    plan = carried_out(past, now, keys=[3, 30])
    assert (plan.inserted, plan.not_there) == (1, [30])
    assert (now.run(T), now.run(T.index_list()), now.run(T.get_write_hook())) == ([THEN[3]], [], None)
    assert carried_out(past, now, keys=[30]).not_there == [30]
    assert now.run(T) == [THEN[3]]


def test_a_moment_that_cannot_be_read_is_told_and_no_writer_is_left(past, then):
    now, threads, tries = now_with([]), set(threading.enumerate()), []
    then.loses = lambda query: query.statement == "get_all" and not tries.append(query)
    with pytest.raises(ToolFailed, match=r"connection was lost while test\.t was read: Connection is closed"):
        carried_out(past, now)
    assert len(tries) == MAX_ATTEMPTS
    assert [thread for thread in set(threading.enumerate()) - threads if thread.name == "write rows"] == []
    assert now.asked_of("sync") == []


def test_rows_are_read_although_the_connection_is_lost_some_times(past, then):
    losses = [True] * (MAX_ATTEMPTS - 1)
    then.loses = lambda query: bool(losses) and losses.pop()
    assert past.side.rows([primary_key_bytes(3)]) == [b'{"key":3,"n":3}']


def test_a_table_of_a_moment_tells_how_many_rows_it_had_and_whether_it_was_in_step(past, then):
    assert (past.name, past.primary_key, past.rows, past.gap) == (TableName("test", "t"), "key", len(THEN), None)
    then.tells = lambda query, value: {**value, "not_in_step": {"since": 5}} if query.statement == "info" else value
    [behind] = tables_at(then, "then", Selection.parse([]))
    assert behind.gap == {"table": "test.t", "since": 5}


def test_rows_that_the_server_does_not_take_are_told_of(past):
    now = now_with([THEN[0]])
    now.tells = lambda query, value: {"errors": 1, "first_error": "No room."} if query.statement == "insert" else value
    with pytest.raises(ToolFailed, match="No room"):
        carried_out(past, now, keys=[3])
    assert now.asked_of("sync") == []
