"""Automatic readers stop when the read load has ended, and no client notices."""

import os
from contextlib import ExitStack

import psutil
import pytest
from rethinkdb import r

from integration.kit.faults.patches import patched
from integration.kit.readers import readers_of
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = [pytest.mark.not_deployed("it is about the reader processes of one server"), pytest.mark.own_placement]

ROWS = r.table("rows")


def scan_until_a_reader_runs(conn):
    def scan():
        assert ROWS.filter(lambda row: r.range(20).sum() > row["n"]).count().run(conn) == 5000
        return readers_of(conn)

    return wait_until(scan, "a reader")[0]["pid"]


def peers_of(pid):
    return {one.raddr.port for one in psutil.Process(pid).net_connections("tcp") if one.raddr}


def test_idle_reader_stops_after_its_last_changefeed_and_starts_again(start, tmp_path):
    (busy := tmp_path / "busy").touch()
    command, environment = patched(COMMAND, "restless_readers"), os.environ | {"READERS_BUSY_FILE": str(busy)}
    server = start("--readers", "auto", "--cache-bytes", "400000000", command=command, environment=environment)
    with ExitStack() as stack:
        conn = stack.enter_context(server.connect())
        r.table_create("rows").run(conn)
        ROWS.insert(r.range(5000).map({"id": r.row, "n": 1}), durability="soft").run(conn)
        pid = scan_until_a_reader_runs(conn)
        clients = []

        def connect_to_reader():
            clients.append(stack.enter_context(server.connect()))
            return clients[-1].client_port() in peers_of(pid) and clients[-1]

        feed = ROWS.changes().run(wait_until(connect_to_reader, "a connection to the reader"))
        wait_until(connect_to_reader, "another one")
        busy.unlink()
        wait_until(lambda: "no read load" in server.output and len(peers_of(pid)) == 1, "only the feed's connection")
        ROWS.get(1).update({"n": 2}).run(conn)
        assert feed.next(wait=60)["new_val"]["n"] == 2
        feed.close()
        wait_until(lambda: not psutil.pid_exists(pid), "the end of the reader")
        assert [ROWS.get(1)["n"].run(client) for client in clients] == [2] * len(clients)
        busy.touch()
        assert scan_until_a_reader_runs(conn) != pid
    assert server.stop() == 0
    assert "starting a replacement" not in server.output
