"""The proxy on the driver port, with a second RewindDB or a real RethinkDB as the upstream cluster."""

import socket
import struct
from contextlib import suppress
from threading import Thread

import pytest
from rethinkdb import errors, r

import rewinddb  # noqa: F401 - adds backup() to the driver
from integration import DEADLINE_S
from integration.kit.waiting import wait_until
from integration.proxy.driver_programs import run_program
from rewinddb.app.server_process import ServerProcess
from rewinddb.proxy.handshake import MAGIC_V1_0
from tests import pem

SYSTEM = r.db("rethinkdb")


def test_data_cursors_and_feeds_are_relayed(front, behind):
    with front.connect() as conn, behind.connect() as direct:
        assert conn.server() == direct.server()
        r.db_create("shop").run(conn)
        r.db("shop").table_create("orders").run(conn)
        orders = r.db("shop").table("orders")
        feed = orders.changes(include_initial=False).run(conn)
        orders.insert([{"id": number, "text": "x" * 2000} for number in range(3000)]).run(conn)
        assert {feed.next(wait=DEADLINE_S)["new_val"]["id"] for _ in range(3000)} == set(range(3000))
        assert sorted(row["id"] for row in orders.run(conn)) == list(range(3000))
        orders.insert({"id": "large", "text": "y" * 5_000_000}).run(conn)
        assert orders.get("large")["text"].count().run(conn) == 5_000_000
        orders.insert({"id": "later"}).run(conn, noreply=True)
        conn.noreply_wait()
        assert orders.get("later").run(direct) == {"id": "later"}
        with pytest.raises(errors.ReqlOpFailedError, match=r"Table `shop.nothing` does not exist"):
            r.db("shop").table("nothing").run(conn)
        r.db_drop("shop").run(conn)


def test_local_system_tables_are_served_locally(front, behind, tmp_path):
    with front.connect() as conn:
        inserted = SYSTEM.table("vaults").insert({"name": "main", "url": f"file://{tmp_path}/vault"}).run(conn)
        assert inserted["inserted"] == 1
        assert r.backup().run(conn)["state"] == "successful"
        main = SYSTEM.table("vaults").filter({"name": "main"})
        main.update({"pause": True}).run(conn, noreply=True)
        conn.noreply_wait()
        assert main.nth(0)["pause"].run(conn) is True
        main.delete().run(conn)
    assert [path.name for path in (tmp_path / "vault" / "images").iterdir()]


def test_upstream_users_have_no_local_permissions(front, behind):
    with behind.connect() as direct:
        SYSTEM.table("users").insert({"id": "bob", "password": "secret"}).run(direct)
        r.db_create("bobs").run(direct)
        r.db("bobs").grant("bob", {"read": True}).run(direct)
    with front.connect(user="bob", password="secret") as conn:
        assert r.db("bobs").table_list().run(conn) == []
        with pytest.raises(errors.ReqlPermissionError):
            SYSTEM.table("vaults").run(conn)
    with pytest.raises(errors.ReqlAuthError, match="Wrong password"):
        front.connect(user="bob", password="wrong")


def test_pools_that_discover_servers_find_the_proxy(front, behind):
    status = SYSTEM.table("server_status")
    with front.connect() as conn, behind.connect() as direct:
        [row] = status.run(conn)
        assert (row["id"], row["network"]["reql_port"]) == (direct.server()["id"], front.port)
        for feed in (status.changes(include_initial=True), status.get(row["id"]).changes(include_initial=True)):
            assert feed.run(conn).next(wait=DEADLINE_S)["new_val"]["network"]["reql_port"] == front.port
        with_changes = status.union(["separator"]).union(status.changes()).run(conn)  # as rethinkdbdash asks
        [first] = [one for one in (next(with_changes), next(with_changes)) if one != "separator"]
        assert first["network"] == row["network"]


def test_no_query_runs_before_login(front):
    query = b'[1,[15,[[14,["rethinkdb"]],"vaults"]],{}]'
    first = b'{"protocol_version":0,"authentication_method":"SCRAM-SHA-256","authentication":"n,,n=admin,r=abc"}\0'
    with socket.create_connection(("127.0.0.1", front.port), timeout=DEADLINE_S) as wire:
        wire.sendall(struct.pack("<I", MAGIC_V1_0) + first + b'{"authentication":"c=biws,r=abc,p=wrong"}\0')
        wire.sendall(struct.pack("<QI", 7, len(query)) + query)
        received = b""
        with suppress(ConnectionResetError):  # the query is never read
            while part := wire.recv(4096):
                received += part
    assert received.startswith(b"{")
    assert struct.pack("<Q", 7) not in received


@pytest.mark.parametrize("loop", ["plain", "twisted"])
def test_official_driver_works_through_proxy(front, loop):
    run_program(f"loop_{loop}.py", front)


def test_upstream_with_tls(tmp_path):
    certificate_file, key_file = pem.make(tmp_path)
    other_file, _ = pem.make(tmp_path, "other")
    tls = f"tls: {{certificate_file: {certificate_file}, key_file: {key_file}, ca_file: ''}}"
    (tmp_path / "behind.yaml").write_text(f"driver: {{{tls}}}\n")
    with ServerProcess(tmp_path / "behind", "--config", str(tmp_path / "behind.yaml")) as behind:

        def front(name, ca_file):
            upstream = f"upstream: {{servers: '127.0.0.1:{behind.port}', ca_file: '{ca_file}'}}"
            (tmp_path / f"{name}.yaml").write_text(f"driver: {{{upstream}}}\n")
            return ServerProcess(tmp_path / name, "--config", str(tmp_path / f"{name}.yaml"))

        with front("front", certificate_file) as server, server.connect() as conn:
            assert r.db_list().run(conn) == ["rethinkdb", "test"]
            rows = [{"id": number, "text": "x" * 1000} for number in range(3000)]
            r.table_create("large").run(conn)
            assert r.table("large").insert(rows).run(conn)["inserted"] == 3000
            assert sorted(row["id"] for row in r.table("large").run(conn)) == list(range(3000))
        with front("distrustful", other_file) as server, pytest.raises(errors.ReqlDriverError, match="certificate"):
            server.connect()


def test_proxy_starts_no_readers(behind, tmp_path):
    (tmp_path / "settings.yaml").write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{behind.port}'}}}}\n")
    front = ServerProcess(tmp_path / "data", "--config", str(tmp_path / "settings.yaml"), "--readers", "2")
    with front, front.connect() as conn, behind.connect() as direct:
        assert conn.server() == direct.server()
        assert [row["kind"] for row in SYSTEM.table("processes").run(conn)] == ["server"]
        assert "ignoring server.readers" in front.output


def test_client_is_closed_with_upstream_connection(tmp_path):
    behind = ServerProcess(tmp_path / "behind")
    (tmp_path / "settings.yaml").write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{behind.port}'}}}}\n")
    with ServerProcess(tmp_path / "front", "--config", str(tmp_path / "settings.yaml")) as front:
        conn = front.connect()
        feed = SYSTEM.table("table_config").changes().run(conn)
        behind.kill()
        with pytest.raises(errors.ReqlDriverError):
            feed.next(wait=DEADLINE_S)
        with pytest.raises(errors.ReqlDriverError, match="No upstream server can be reached"):
            front.connect()
        assert front.stop() == 0


def test_shutdown_lets_relayed_queries_finish(behind, tmp_path):
    (tmp_path / "settings.yaml").write_text(
        f"driver: {{upstream: {{servers: '127.0.0.1:{behind.port}'}}}}\n"
        "server: {shutdown_timeout_ms: 120_000}\n"  # on a busy machine, the query outlasts the default
    )
    with ServerProcess(tmp_path / "data", "--config", str(tmp_path / "settings.yaml")) as front:
        conn, following = front.connect(), front.connect()
        feed = SYSTEM.table("table_config").changes().run(following)
        answers = []
        query = r.range(2_000_000).map(lambda number: number % 7).sum()
        asking = Thread(target=lambda: answers.append(query.run(conn)))
        asking.start()
        with behind.connect() as observer:
            wait_until(lambda: SYSTEM.table("jobs").filter({"type": "query"}).count().run(observer) > 2)
        assert front.stop() == 0
        asking.join()
        assert answers == [sum(number % 7 for number in range(2_000_000))]
        with pytest.raises(errors.ReqlDriverError):
            feed.next(wait=DEADLINE_S)


def test_proxy_replicates_upstream_but_not_itself(front, behind):
    with front.connect() as conn:
        r.db_create("store").run(conn)
        r.db("store").table_create("users").run(conn)
        r.db("store").table("users").insert({"id": 1}).run(conn)
        sources = SYSTEM.table("sources")
        try:
            sources.insert({"id": "main", "url": f"rethinkdb://127.0.0.1:{front.port}"}).run(conn)
            assert "this server" in wait_until(lambda: sources.get("main")["error"].run(conn))
            sources.get("main").update({"url": f"rethinkdb://127.0.0.1:{behind.port}"}).run(conn)
            wait_until(lambda: sources.get("main")["in_step"].run(conn))
            assert r.db("store").table("users").coerce_to("array").run(conn, at="latest") == [{"id": 1}]
        finally:
            sources.delete().run(conn)
            r.db_drop("store").run(conn)
