"""Live replication from a second RewindDB, and from a real RethinkDB if one is available."""

import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlAuthError, ReqlDriverError, ReqlError, ReqlPermissionError

from integration import DEADLINE_S
from integration.kit.clusters import Cluster
from integration.kit.replication import SHOP, Rewind, follow, in_sync, odd_documents, rewinddb, same, status, tables
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from integration.kit.waiting import wait_until


def test_rows_and_schema_stay_in_sync_under_writes(source, there, conn):
    SHOP.table_create("orders", primary_key="number").run(there)
    SHOP.table_create("odd").run(there)
    SHOP.table("odd").insert(list(odd_documents())).run(there)
    SHOP.table("orders").insert(r.range(6000).map(lambda at: {"number": at, "total": at % 7})).run(there)
    SHOP.table("orders").index_create("total").run(there)
    SHOP.table("orders").index_create("parts", lambda row: [row["total"], row["number"]], multi=True).run(there)
    SHOP.table("orders").set_write_hook(lambda context, old, new: new).run(there)
    stopped = threading.Event()

    def write(seed):
        rng = random.Random(seed)
        with source.connect() as writer:
            while not stopped.is_set():
                key = rng.randrange(-50, 6050)
                row = SHOP.table("orders").get(key)
                if rng.random() < 0.3:
                    row.delete().run(writer)
                else:
                    SHOP.table("orders").insert({"number": key, "total": rng.random()}, conflict="replace").run(writer)

    writers = [threading.Thread(target=write, args=(seed,)) for seed in range(3)]
    for writer in writers:
        writer.start()
    try:
        follow(conn, source)
        wait_until(lambda: tables(conn).get("shop.orders", {}).get("state") == "in step")
    finally:
        stopped.set()
        for writer in writers:
            writer.join()
    wait_until(lambda: same(there, conn, SHOP.table("orders")))
    in_sync(conn, "shop.odd", "shop.orders")
    assert same(there, conn, SHOP.table("odd"))
    orders = SHOP.table("orders")
    for side in (there, conn):
        orders.index_wait().run(side)
    for query in (
        orders.index_status().pluck("index", "multi", "geo"),
        orders.get_all(3, index="total").count(),
        orders.between(3, 4, index="parts").count(),
        orders.get_write_hook()["query"],
    ):
        assert query.run(conn) == query.run(there)
    assert SHOP.table("orders").info()["id"].run(conn) == SHOP.table("orders").info()["id"].run(there)


def test_replicated_table_is_read_only_until_stopped(source, there, conn):
    SHOP.table_create("users").run(there)
    SHOP.table("users").insert({"id": 1}).run(there)
    follow(conn, source)
    in_sync(conn, "shop.users")
    users = SHOP.table("users")
    refused = [
        users.insert({"id": 2}),
        users.get(1).delete(),
        users.update({"a": 1}),
        users.index_create("a"),
        users.set_write_hook(lambda context, old, new: new),
        SHOP.table_drop("users"),
        r.db_drop("shop"),
    ]
    for query in refused:
        with pytest.raises(ReqlError, match="live copy of another server's"):
            query.run(conn)
    for change in ({"name": "others"}, {"durability": "soft"}):
        assert "live copy" in users.config().update(change).run(conn)["first_error"]
    SYSTEM.table("sources").get("main").delete().run(conn)
    assert users.insert({"id": 2}).run(conn)["inserted"] == 1
    users.insert({"id": 3}).run(there)
    assert users.count().run(conn) == 2


def test_resync_writes_only_differences(source, there, conn):
    SHOP.table_create("users").run(there)
    SHOP.table("users").insert(r.range(3000).map(lambda at: {"id": at, "n": 0})).run(there)
    follow(conn, source)
    in_sync(conn, "shop.users")
    with SHOP.table("users").changes().run(conn) as reported:
        source.kill()
        wait_until(lambda: not status(conn)["in_step"])
        assert wait_until(lambda: status(conn)["error"])
        assert SHOP.table("users").count().run(conn) == 3000
        assert wait_until(
            lambda: [issue for issue in SYSTEM.table("current_issues").run(conn) if "source" in issue["type"]]
        )
        source.start()
        with source.connect() as again:
            SHOP.table("users").wait().run(again)
            SHOP.table("users").get(7).update({"n": 1}).run(again)
            SHOP.table("users").get(8).delete().run(again)
            SHOP.table("users").insert({"id": "new"}).run(again)
            wait_until(lambda: same(again, conn, SHOP.table("users")))
        in_sync(conn, "shop.users")
        assert status(conn)["error"] is None
        changes = [reported.next(wait=DEADLINE_S) for _ in range(3)]
        with suppress(ReqlDriverError):
            while True:
                changes.append(reported.next(wait=0.5))
    assert sorted(str((change["new_val"] or change["old_val"])["id"]) for change in changes) == ["7", "8", "new"]


@pytest.mark.not_deployed("it runs an altered server")
def test_tables_are_renamed_dropped_and_recreated(source, there, impatient):
    conn = impatient.connect()
    for name in ("one", "two", "gone"):
        SHOP.table_create(name).run(there)
        SHOP.table(name).insert({"id": name}).run(there)
    follow(conn, source)
    in_sync(conn, "shop.one", "shop.two", "shop.gone")
    SHOP.table("one").config().update({"name": "three"}).run(there)
    SHOP.table("two").index_create("a").run(there)
    SHOP.table_drop("gone").run(there)
    in_sync(conn, "shop.three", "shop.two")
    wait_until(lambda: SHOP.table("two").index_list().run(conn) == ["a"])
    SHOP.table_drop("two").run(there)
    SHOP.table_create("two").run(there)
    SHOP.table("two").insert({"id": "another"}).run(there)
    wait_until(lambda: SHOP.table("two")["id"].coerce_to("array").run(conn) == ["another"])
    assert SHOP.table("three")["id"].coerce_to("array").run(conn) == ["one"]
    r.db("shop").config().update({"name": "store"}).run(there)
    in_sync(conn, "store.three", "store.two")
    assert r.db_list().run(conn) == r.db_list().run(there)


def test_different_cluster_at_same_address_leaves_replica_intact(tmp_path, conn):
    source = Rewind(tmp_path / "old")
    with source.connect() as there:
        r.db_create("shop").run(there)
        SHOP.table_create("users").run(there)
        SHOP.table("users").insert({"id": 1}).run(there)
    follow(conn, source)
    in_sync(conn, "shop.users")
    source.kill()
    source.folder = tmp_path / "new"
    source.start()
    try:
        wait_until(lambda: "another cluster" in (status(conn)["error"] or ""))
        assert SHOP.table("users").count().run(conn) == 1
    finally:
        source.kill()


@pytest.mark.not_deployed("it stops its server")
def test_initial_scan_resumes_after_restart(source, there, start, tmp_path):
    SHOP.table_create("users").run(there)
    SHOP.table("users").insert(r.range(20_000).map(lambda at: {"id": at, "text": "a" * 100})).run(there)
    copy = start(data_dir=tmp_path / "copy")
    with copy.connect() as conn:
        follow(conn, source, max_bytes_per_second=200_000)
        count = SHOP.table("users").count()
        wait_until(lambda: "shop.users" in tables(conn) and count.run(conn) > 4000)
        assert tables(conn)["shop.users"]["state"] == "catching up"
    copy.kill()
    copy = start(data_dir=tmp_path / "copy")
    with copy.connect() as conn:
        assert 4000 < count.run(conn) < 20_000
        with pytest.raises(ReqlError, match="live copy"):
            SHOP.table("users").delete().run(conn)
        in_sync(conn, "shop.users")
        assert same(there, conn, SHOP.table("users"))


def test_busy_source_is_throttled(source, there, conn):
    SHOP.table_create("users").run(there)
    SHOP.table("users").insert(r.range(5000).map(lambda at: {"id": at, "text": "x" * 100})).run(there)
    stopped = threading.Event()

    def ask():
        with source.connect() as other:
            while not stopped.is_set():
                SHOP.table("users").get(1).run(other)

    asking = threading.Thread(target=ask)
    asking.start()
    try:
        follow(conn, source, max_bytes_per_second=100_000)
        wait_until(lambda: status(conn)["held_back"])
        SYSTEM.table("sources").get("main").update({"full_speed": True, "max_bytes_per_second": 0}).run(conn)
        in_sync(conn, "shop.users")
        assert status(conn)["full_speed"]
        assert same(there, conn, SHOP.table("users"))
    finally:
        stopped.set()
        asking.join()
    assert not status(conn)["held_back"]


def test_problems_are_reported(source, there, conn, tmp_path):
    SHOP.table_create("users").run(there)
    r.db_create("shop").run(conn)
    SHOP.table_create("users").run(conn)
    follow(conn, source)
    wait_until(lambda: tables(conn).get("shop.users", {}).get("state") == "not followed")
    assert "another table `users`" in tables(conn)["shop.users"]["error"]
    assert not status(conn)["in_step"]
    SHOP.table("users").config().update({"name": "own"}).run(conn)
    in_sync(conn, "shop.users")
    SYSTEM.table("sources").delete().run(conn)

    password = tmp_path / "password"
    password.write_text("wrong\n")
    follow(conn, source, password_file=str(password))
    assert "password" in wait_until(lambda: status(conn)["error"])
    SYSTEM.table("sources").delete().run(conn)

    SYSTEM.table("users").insert({"id": "guest", "password": False}).run(there)
    row = {"id": "main", "url": f"rethinkdb://guest@127.0.0.1:{source.port}"}
    SYSTEM.table("sources").insert(row).run(conn)
    assert "permission" in wait_until(lambda: status(conn)["error"])


@pytest.mark.not_deployed("it runs an altered server")
def test_users_are_replicated_without_passwords(source, there, impatient):
    server, conn = impatient, impatient.connect()
    for name in ("open", "secret"):
        SHOP.table_create(name).run(there)
    SYSTEM.table("users").insert({"id": "bob", "password": "there"}).run(there)
    SYSTEM.table("users").insert({"id": "nobody", "password": False}).run(there)
    r.grant("bob", {"read": True, "write": True}).run(there)
    SHOP.table("secret").grant("bob", {"read": False}).run(there)
    r.db_create("own").run(conn)
    r.db("own").table_create("private").run(conn)
    follow(conn, source)
    in_sync(conn, "shop.open", "shop.secret")
    assert status(conn)["users_without_password"] == ["bob", "nobody"]
    for password in ("", "wrong"):
        with pytest.raises(ReqlAuthError, match="Wrong password"):
            server.connect(user="bob", password=password)
    with server.connect(user="bob", password="there") as of_bob, server.connect(user="nobody") as of_nobody:
        assert SHOP.table("open").count().run(of_bob) == 0
        with pytest.raises(ReqlPermissionError):
            SHOP.table("open").count().run(of_nobody)
    SYSTEM.table("users").get("bob").update({"password": "here"}).run(conn)
    assert status(conn)["users_without_password"] == ["nobody"]
    with pytest.raises(ReqlAuthError, match="Wrong password"):
        server.connect(user="bob", password="there")
    with server.connect(user="bob", password="here") as of_bob:
        assert SHOP.table("open").count().run(of_bob) == 0
        for table in (SHOP.table("secret"), r.db("own").table("private"), SYSTEM.table("vaults")):
            with pytest.raises(ReqlPermissionError):
                table.count().run(of_bob)
        SHOP.table("secret").grant("bob", {"read": None}).run(there)
        wait_until(lambda: not _is_refused(SHOP.table("secret"), of_bob))
    SYSTEM.table("users").get("bob").delete().run(there)
    wait_until(lambda: SYSTEM.table("users").get("bob").run(conn) is None)
    source.kill()
    with pytest.raises(ReqlDriverError, match="could not be checked by the server that has it"):
        server.connect(user="nobody")


def test_server_cannot_replicate_itself(conn, server):
    follow(conn, server)
    assert "this server" in wait_until(lambda: status(conn)["error"])


def test_next_leader_resumes_and_all_members_reject_writes(source, there, tmp_path):
    SHOP.table_create("users").run(there)
    SHOP.table("users").insert({"id": 1}).run(there)
    folder = tmp_path / "members"
    folder.mkdir()
    cluster = Cluster(folder).grow(3)
    try:
        old = cluster.leader()
        with old.connect() as conn:
            follow(conn, source)
            in_sync(conn, "shop.users")
        old.kill()
        SHOP.table("users").insert({"id": 2}).run(there)
        left = wait_until(lambda: [member for member in cluster.members if member is not old], "members that are left")
        for member in left:
            with member.connect() as conn:
                wait_until(lambda conn=conn: SHOP.table("users").count().run(conn) == 2, "the new row")
                with pytest.raises(ReqlError, match="live copy"):
                    SHOP.table("users").insert({"id": 3}).run(conn)
                in_sync(conn, "shop.users")
        source.kill()
        for member in left:
            with member.connect() as conn:
                issues = SYSTEM.table("current_issues", read_mode="outdated")["type"]
                wait_until(lambda conn=conn, asked=issues: "source_unavailable" in asked.run(conn), "an alarm")
    finally:
        cluster.close()


def test_replica_has_history_and_restored_server_does_not_replicate(source, there, start, tmp_path):
    users = SHOP.table("users")
    SHOP.table_create("users").run(there)
    users.insert({"id": 1, "name": "old"}).run(there)
    vault = (tmp_path / "vault").as_uri()
    copy = start(data_dir=tmp_path / "copy")
    with copy.connect() as conn:
        add_vault(conn, vault)
        follow(conn, source)
        in_sync(conn, "shop.users")
        done(conn)
        users.get(1).update({"name": "new"}).run(there)
        wait_until(lambda: users.get(1)["name"].run(conn) == "new")
        shipped(conn)
        versions = rewinddb("history", "shop.users", "1", "-c", f"127.0.0.1:{copy.port}")
        assert "old" in versions and "new" in versions
        rewinddb("restore", "--to", "latest", "--vault", vault, "--data-dir", str(tmp_path / "restored"))
    restored = start(data_dir=tmp_path / "restored")
    with restored.connect() as conn:
        assert list(SYSTEM.table("sources").run(conn)) == []
        assert users.get(1)["name"].run(conn) == "new"
        assert users.get(1).update({"name": "mine"}).run(conn)["replaced"] == 1


def changed(key):
    """Creates a row, increments it, and eventually deletes it."""
    return lambda row: r.branch(
        row.eq(None), {"id": key, "n": 0}, r.branch(row["n"] > 3, None, {"id": key, "n": row["n"].add(1)})
    )


def test_comparison_under_concurrent_writes(source, there, conn, server):
    for name in ("busy", "odd"):
        SHOP.table_create(name).run(there)
    SHOP.table("odd").insert(list(odd_documents())).run(there)
    busy = SHOP.table("busy")
    busy.insert(r.range(5000).map(lambda at: {"id": at, "n": 0})).run(there)
    follow(conn, source)
    in_sync(conn, "shop.busy", "shop.odd")
    stopped, written = threading.Event(), [0, 0]

    def write(seed):
        rng = random.Random(seed)
        with source.connect() as writer:
            while not stopped.is_set():
                key = rng.randrange(5000)
                answer = busy.get(key).replace(changed(key), durability="soft").run(writer)
                assert not answer["errors"], answer
                written[seed] += 1

    connect_flags = ("-c", f"127.0.0.1:{server.port}")
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, seed) for seed in range(2)]
        try:
            wait_until(lambda: min(written) > 100 or any(writer.done() for writer in writers))
            reported = json.loads(rewinddb("replicate", "--compare", "--json", *connect_flags))["tables"]
        finally:
            stopped.set()
        for writer in writers:
            writer.result()
    found = {table["table"]: table["compared"] for table in reported}
    assert {name: compared["different"] for name, compared in found.items()} == {"shop.busy": 0, "shop.odd": 0}
    assert found["shop.odd"]["rows"] == SHOP.table("odd").count().run(there)
    assert found["shop.busy"]["rows"] > 3000
    assert "all equal" in rewinddb("replicate", "--compare", "shop.odd", *connect_flags)
    assert tables(conn)["shop.odd"]["compared"]["time"] > tables(conn)["shop.busy"]["compared"]["time"]


def _is_refused(table, conn):
    try:
        table.count().run(conn)
    except ReqlPermissionError:
        return True
    return False
