"""`rewinddb restore --into`: restoring tables of a replica into its source."""

import signal
import subprocess
import sys

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit import vaults
from integration.kit.replication import SHOP, Rewind, follow, in_sync, odd_documents, rewinddb, rows
from integration.kit.vaults import add_vault, done, shipped
from integration.kit.waiting import wait_until

USERS = SHOP.table("users")


def restore(*arguments, **options):
    return rewinddb("restore", *arguments, **options)


def hook(context, old, new):
    return r.branch(new.eq(None), new, new.merge({"hooked": True}))


@pytest.fixture
def server(start, tmp_path):
    """A dedicated server, because it gets a vault."""
    return start(data_dir=tmp_path / "copy")


@pytest.fixture
def moment(source, there, conn, tmp_path):
    """A recovery target at which the replicated table had a few thousand rows, some of them unusual."""
    SHOP.table_create("users").run(there)
    USERS.index_create("n").run(there)
    USERS.set_write_hook(hook).run(there)
    USERS.insert(list(odd_documents()), ignore_write_hook=True).run(there)
    USERS.insert(r.range(4500).map(lambda at: {"id": at.add(10), "n": at}), ignore_write_hook=True).run(there)
    add_vault(conn, (tmp_path / "vault").as_uri())
    follow(conn, source)
    in_sync(conn, "shop.users")
    done(conn)
    return vaults.moment(conn)


def test_differing_rows_are_counted_and_written(source, there, conn, server, moment):
    before = rows(there, USERS)
    flags = ("--to", moment, "--into", f"rethinkdb://127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}")
    USERS.between(100, 200).delete().run(there)
    USERS.get("types").delete().run(there)
    USERS.get(4000).update({"n": None}).run(there)
    USERS.insert([{"id": "new"}, {"id": [5]}]).run(there)
    USERS.filter({"hooked": True}).update({"hooked": r.literal()}, ignore_write_hook=True).run(there)
    after = rows(there, USERS)
    counts = "101 rows would be inserted, 1 changed, 2 deleted"
    assert counts in restore(*flags, "-i", "shop.users", "--dry-run")
    assert "--replace" in restore(*flags, "-i", "shop.users", code=1)
    assert rows(there, USERS) == after

    one = restore(*flags, "-i", "shop.users", "--key", "150", "--key", "new", code=1)
    assert "1 row inserted" in one and 'no document "new"' in one
    assert USERS.get(150).run(there) == {"id": 150, "n": 140}
    assert "100 rows inserted, 1 changed, 2 deleted" in restore(*flags, "-i", "shop.users", "--replace")
    assert rows(there, USERS) == before
    assert "0 rows would be inserted, 0 changed, 0 deleted" in restore(*flags, "--dry-run")
    in_sync(conn, "shop.users")
    wait_until(lambda: rows(conn, USERS) == before)


def test_dropped_database_is_restored_after_interruption(
    source,
    there,
    conn,
    server,
    moment,
    tmp_path,
):
    before = rows(there, USERS)
    index = USERS.index_status().pluck("index", "function").run(there)
    r.db_drop("shop").run(there)
    shipped(conn)
    flags = ["--to", moment, "--into", f"rethinkdb://127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}"]
    command = [sys.executable, "-m", "rewinddb", "restore", *flags, "-i", "shop"]
    running = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    wait_until(
        lambda: r.db_list().contains("shop").run(there) and SHOP.table_list().contains("users").run(there), pause_s=0.05
    )
    running.send_signal(signal.SIGINT)
    output, _ = running.communicate(timeout=DEADLINE_S)
    assert (running.returncode == 1 and "same command" in output) or "successful" in output
    restore(*flags, "-i", "shop")
    assert rows(there, USERS) == before
    assert USERS.index_status().pluck("index", "function").run(there) == index
    assert "hooked" in USERS.get_write_hook()["query"].run(there)

    # The state after a run that was interrupted right after creating the table and its index.
    SHOP.table_create("old").run(there)
    SHOP.table("old").index_create("n").run(there)
    vault = (tmp_path / "vault").as_uri()
    restore(*flags, "-i", "shop.users", "--as", "shop.users=shop.old", "--vault", vault)
    assert rows(there, SHOP.table("old")) == before
    assert "hooked" in SHOP.table("old").get_write_hook()["query"].run(there)


def test_invalid_request_fails_before_writing(source, there, conn, server, moment, tmp_path):
    connect_flags = ("-c", f"127.0.0.1:{server.port}")
    url = f"rethinkdb://127.0.0.1:{source.port}"
    wrong = tmp_path / "password"
    wrong.write_text("wrong\n")
    flags = ("--to", moment, "-i", "shop.users", *connect_flags)
    assert "password" in restore(*flags, "--into", url, "--into-password-file", str(wrong), code=1)
    assert "rethinkdb://" in restore(*flags, "--into", "postgres://there", code=2)
    assert "--into" in restore(*flags, "--into-password-file", str(wrong), code=2)
    assert "shop.none" in restore("--to", moment, *connect_flags, "-i", "shop.none", "--into", url, code=1)
    SHOP.table_create("other", primary_key="number").run(there)
    assert "primary key" in restore(*flags, "--into", url, "--as", "shop.users=shop.other", code=1)


def test_table_without_a_write_hook_needs_no_config_permission(source, there, server, moment):
    USERS.set_write_hook(None).run(there)
    USERS.get(150).delete().run(there)
    r.db("rethinkdb").table("users").insert({"id": "clerk", "password": False}).run(there)
    USERS.grant("clerk", {"read": True, "write": True}).run(there)
    for name in ("table_config", "server_status"):
        r.db("rethinkdb").table(name).grant("clerk", {"read": True}).run(there)
    flags = ("--to", moment, "--into", f"rethinkdb://clerk@127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}")
    assert "1 row inserted" in restore(*flags, "-i", "shop.users")


@pytest.mark.parametrize("has_hook", [False, True])
def test_rescue_needs_the_config_permission_only_to_bypass_a_write_hook(source, there, conn, server, has_hook):
    r.db_create("shop").run(conn)
    for side in (conn, there):
        SHOP.table_create("users").run(side)
    USERS.set_write_hook(hook if has_hook else None).run(there)
    r.db("rethinkdb").table("users").insert({"id": "rescuer", "password": False}).run(there)
    USERS.grant("rescuer", {"read": True, "write": True, "config": has_hook}).run(there)
    for name in ("table_config", "server_status"):
        r.db("rethinkdb").table(name).grant("rescuer", {"read": True}).run(there)
    since = vaults.moment(conn)
    USERS.insert({"id": 1, "n": None}).run(conn)
    user = "admin" if isinstance(source, Rewind) else "rescuer"  # only `admin` may read the erasure list
    flags = ("--into", f"rethinkdb://{user}@127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}")
    restore("--since", since, "--to", "latest", *flags)
    assert list(USERS.run(there)) == [{"id": 1, "n": None}]


def test_rescue_bypasses_the_write_hook_of_a_table_that_it_creates(source, there, conn, server):
    r.db_create("shop").run(conn)
    since = vaults.moment(conn)
    for query in (SHOP.table_create("users"), USERS.insert({"id": 1}), USERS.set_write_hook(hook)):
        query.run(conn)
    flags = ("--into", f"rethinkdb://127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}")
    restore("--since", since, "--to", "latest", *flags)
    USERS.insert({"id": 2}).run(there)
    assert USERS.order_by("id").run(there) == [{"id": 1}, {"id": 2, "hooked": True}]
