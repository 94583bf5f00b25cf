"""The log records the writing client through any member, and after a failover."""

import socket
from functools import partial

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS, readers_of
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

CLIENT = "127.0.0.9"  # another address than that of the servers
TABLE = r.table("items")


def writes(conn):
    found = r.db("rethinkdb").table("writes").get(["-1h", "latest", {"tables": ["test.items"]}])["writes"].run(conn)
    return [
        (one["user"], one["address"], one["inserted"], one["changed"], one["text"]) for one in found if one["tables"]
    ]


def test_origin_is_recorded_through_readers_and_followers(tmp_path, monkeypatch):
    cluster = Cluster(
        tmp_path,
        "--readers",
        "1",
        is_proxied=False,
        commands=(COMMAND, BY_READERS, COMMAND),
    )
    try:
        leader, follower, _ = cluster.grow(3).members
        assert cluster.leader() is leader
        with leader.connect() as conn:
            r.table_create("items").run(conn)
            r.db("rethinkdb").table("users").insert({"id": "app", "password": "pass"}).run(conn)
            TABLE.grant("app", {"read": True, "write": True}).run(conn)
        with follower.connect() as conn:
            wait_until(lambda: readers_of(conn), "a reader that takes connections")
        from_there = partial(socket.create_connection, source_address=(CLIENT, 0))
        monkeypatch.setattr("rethinkdb.net.socket.create_connection", from_there)
        conn = r.connect(host="127.0.0.1", port=follower.driver_port, user="app", password="pass")
        TABLE.insert({"id": 1}).run(conn)
        TABLE.insert([{"id": 2}, {"id": 3}]).run(conn)
        TABLE.update({"n": 1}).run(conn)
        expected = [
            ("app", CLIENT, 0, 3, 'r.table("items").update({n: ...})'),
            ("app", CLIENT, 2, 0, 'r.table("items").insert([...])'),
            ("app", CLIENT, 1, 0, 'r.table("items").insert({...})'),
        ]
        assert writes(conn) == expected
        leader.kill()
        wait_until(lambda: TABLE.get(1).delete().run(conn)["errors"] == 0, "a write under the next leader")
        assert TABLE.get(1).run(conn) is None
        assert writes(conn)[1:] == expected
        conn.close()
    finally:
        print(cluster.output())  # noqa: T201
        cluster.close()


@pytest.mark.not_deployed("it stops its server")
def test_server_is_the_user_of_its_own_change_after_a_restart(start):
    def lines(**options):
        found = r.db("rethinkdb").table("writes").get(["-1h", "latest", options]).run(conn)["writes"]
        return [(one["user"], one["address"], [change["what"] for change in one["changes"]]) for one in found]

    first = start()
    with first.connect() as conn:
        r.table_create("items").run(conn)
    first.stop()
    with start().connect() as conn:
        wait_until(lambda: len(lines()) > 1, "the server's report of its start")
        assert lines(user="(server)")[0] == ("(server)", "", ["members"])
        assert lines(user="admin") == [("admin", "127.0.0.1", ["table"])]
