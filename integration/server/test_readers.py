"""Reader processes: consistency, failures and connection placement."""

import os
import re
import signal
import socket
import struct
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from threading import Event

import psutil
import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpIndeterminateError, ReqlPermissionError

from integration.kit.faults.patches import patched
from integration.kit.raw_driver import DriverPool, encode
from integration.kit.readers import (
    BY_READERS,
    DEADLINE_S,
    PROCESSES,
    ROOT,
    FreshnessChecker,
    readers_of,
    wait_for_readers,
)
from integration.kit.waiting import wait_until
from integration.kit.web_requests import asker
from rewinddb.app.server_process import COMMAND
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON
from tests import pem

pytestmark = pytest.mark.not_deployed("it is about the reader processes of one server")

ROWS = r.table("rows")
CACHE = ("--cache-bytes", "400000000")
READS_PER_ROUND = 5000
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}
BLIND = {
    "command": (sys.executable, "-m", "integration.kit.faults.altered_server", "blind"),
    "environment": ENVIRONMENT,
}
GIVEN_AWAY = {"command": BY_READERS, "environment": ENVIRONMENT}


def is_running(pid):
    """An exited process remains a zombie until its new parent reaps it."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def connect_until(server):
    """Retries until a responsive process serves the connection."""
    return wait_until(lambda: server.connect(timeout=2), "a connection")


def test_no_read_misses_an_acknowledged_write(start, rng, rounds):
    server = start("--readers", "3", *CACHE)
    wait_for_readers(server, 3)
    checker = FreshnessChecker(server, rng, 8, 24)
    checker.run(READS_PER_ROUND * rounds, kill_every_s=1.5)
    checker.close()
    assert checker.stale == 0
    assert checker.lost > 0


def test_stale_reads_are_detected_without_the_page_check(start, rng):
    """Control experiment: shows that the previous test can fail."""
    server = start("--readers", "3", *CACHE, **BLIND)
    wait_for_readers(server, 3)
    checker = FreshnessChecker(server, rng, 8, 24)
    checker.run(READS_PER_ROUND)
    checker.close()
    assert checker.stale > 0


def test_readers_exit_with_their_server(start):
    server = start("--readers", "2", *CACHE)
    pids = [row["pid"] for row in wait_for_readers(server, 2)]
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        ROWS.insert({"id": 1}).run(conn)
    os.kill(pids[0], signal.SIGSTOP)  # a hung reader must not block the restart
    server.kill()
    again = start("--readers", "2", *CACHE)
    wait_until(lambda: not any(is_running(pid) for pid in pids), "the exit of the old readers")
    wait_for_readers(again, 2)
    with again.connect() as conn:
        assert ROWS.run(conn).next() == {"id": 1}
    assert again.stop() == 0
    assert not list((again.data_dir / "snapshots").glob("made-reader-*"))


def test_hung_reader_is_replaced(start):
    server = start(*CACHE, command=patched(BY_READERS, "jumping_supervisor"), cwd=ROOT)
    first, second = (row["pid"] for row in wait_for_readers(server, 2))
    with server.connect() as conn:
        r.table_create("rows").run(conn)
    drivers = [server.connect() for _ in range(4)]
    feeds = [ROWS.changes().run(driver) for driver in drivers]
    ports = {connection.raddr.port for connection in psutil.Process(first).net_connections("tcp") if connection.raddr}
    is_hung = [driver.client_port() in ports for driver in drivers]  # not always half: connection counts lag
    assert any(is_hung) and not all(is_hung)
    os.kill(first, signal.SIGSTOP)
    with connect_until(server) as conn:
        assert ROWS.insert({"id": 1}).run(conn)["inserted"] == 1  # the hung reader's feeds cannot acknowledge it
        os.kill(server.pid, signal.SIGUSR1)
        wait_until(lambda: first not in {row["pid"] for row in PROCESSES.run(conn)}, "the end of the hung reader")
    for feed, was_hung in zip(feeds, is_hung, strict=True):
        with pytest.raises(ReqlDriverError) if was_hung else nullcontext():
            assert feed.next(wait=DEADLINE_S)["new_val"] == {"id": 1}
    assert second in {row["pid"] for row in wait_for_readers(server, 2)}


@pytest.mark.own_placement
def test_connections_in_transit_to_a_dead_reader_are_served(start):
    server = start("--readers", "1", *CACHE, command=patched(COMMAND, "patient_supervisor"))
    (reader,) = wait_for_readers(server, 1)
    os.kill(reader["pid"], signal.SIGSTOP)
    with ThreadPoolExecutor(8) as threads:
        connecting = [threads.submit(server.connect) for _ in range(8)]
        wait_until(lambda: sum(connection.done() for connection in connecting) >= 4, "the server answers half of them")
        assert not all(connection.done() for connection in connecting)
        os.kill(reader["pid"], signal.SIGKILL)
        for connection in connecting:
            assert r.expr(1).run(connection.result()) == 1


def test_jobs_lists_and_kills_queries_of_all_processes(start):
    server = start(*CACHE, **GIVEN_AWAY)
    drivers = [server.connect() for _ in range(4)]
    r.table_create("rows").run(drivers[0])
    feeds = [ROWS.changes().run(driver) for driver in drivers]
    jobs = r.db("rethinkdb").table("jobs")
    with server.connect() as conn:

        def feed_jobs():
            return [job for job in jobs.run(conn) if "changes" in job["info"].get("query", "")]

        ours = wait_until(lambda: len(found := feed_jobs()) == 4 and found, "the jobs of all readers")
        for job in ours:
            assert jobs.get(job["id"]).delete().run(conn)["deleted"] == 1
        wait_until(lambda: not feed_jobs(), "the end of the jobs")
        stats = r.db("rethinkdb").table("stats").get(["cluster"])
        wait_until(lambda: stats["query_engine"]["client_connections"].run(conn) == 5, "the count of connections")
    for feed in feeds:
        with pytest.raises(ReqlOpIndeterminateError):
            feed.next(wait=DEADLINE_S)


def test_reader_logs_and_latencies_reach_the_server(start, tmp_path):
    (tmp_path / "settings.yaml").write_text("logging: {slow_query_ms: 1}")
    server = start(*CACHE, "--config", str(tmp_path / "settings.yaml"), **GIVEN_AWAY)
    slow = r.db("rethinkdb").table("logs").filter(r.row["message"].match("slow query.*range"))
    with server.connect() as conn:
        for _ in range(20):
            r.range(10_000).map(lambda n: n + 1).sum().run(conn)
        wait_until(lambda: slow.count().run(conn) == 20, "the lines of slow queries")
        ask = asker(server)
        count = re.compile(r"rewinddb_query_duration_seconds_count (\d+)")
        wait_until(lambda: int(count.search(ask("/metrics").decode())[1]) >= 20, "their durations")


def test_noreply_writes_precede_later_queries(start):
    server = start(*CACHE, **GIVEN_AWAY)
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        for number in range(200):
            ROWS.insert({"id": number}, durability="soft").run(conn, noreply=True)
            assert ROWS.get(number).run(conn) == {"id": number}
        conn.noreply_wait()
        assert ROWS.count().run(conn) == 200


def test_reader_switches_checkpoint_when_an_index_is_ready(start):
    server = start(*CACHE, **GIVEN_AWAY)
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        ROWS.insert(r.range(500).map({"id": r.row, "n": r.row % 10})).run(conn)
        feed = ROWS.changes().run(conn)
        ROWS.index_create("n").run(conn)
        ROWS.index_wait().run(conn)
        wait_until(lambda: server.output.count("requested a new checkpoint") >= 2, "new checkpoints")
        for number in range(300):  # spans the checkpoint switch
            ROWS.get(number).update({"n": 10}).run(conn)
            assert ROWS.get_all(10, index="n").count().run(conn) == number + 1
            assert feed.next(wait=DEADLINE_S)["new_val"]["id"] == number
            time.sleep(0.01)
    assert server.stop() == 0
    assert "error" not in server.output


def test_revoked_permissions_apply_in_readers(start):
    server = start(*CACHE, **GIVEN_AWAY)
    users = r.db("rethinkdb").table("users")
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        ROWS.insert({"id": 1}).run(conn)
        for turn in range(20):
            users.insert({"id": "ann", "password": f"p{turn}"}, conflict="update").run(conn)
            with server.connect(user="ann", password=f"p{turn}") as ann:
                ROWS.grant("ann", {"read": True}).run(conn)
                assert ROWS.count().run(ann) == 1
                assert [ROWS.get(1).run(ann) for _ in range(3)] == [{"id": 1}] * 3
                feed = ROWS.changes().run(ann)
                ROWS.grant("ann", {"read": False}).run(conn)
                with pytest.raises(ReqlPermissionError):
                    feed.next(wait=DEADLINE_S) if turn % 2 else ROWS.get(1).run(ann)
                for query in (ROWS.get(1), ROWS.count()):
                    with pytest.raises(ReqlPermissionError):
                        query.run(ann)


@pytest.mark.own_placement
def test_readers_start_under_read_load(start):
    server = start("--readers", "auto", *CACHE)
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        ROWS.insert(r.range(20_000).map({"id": r.row, "n": r.row % 10}), durability="soft").run(conn)
        assert [row["kind"] for row in PROCESSES.run(conn)] == ["server"]
        until = time.monotonic() + DEADLINE_S
        while not readers_of(conn):
            assert time.monotonic() < until, server.output
            for _ in range(20):
                assert ROWS.filter(r.row["n"] > 0).count().run(conn) == 18_000
    assert server.stop() == 0
    assert server.output.count("sustained read load") == 1


@pytest.mark.own_placement
def test_readers_accept_during_a_connection_burst(start):
    server = start("--readers", "1", *CACHE)
    [reader] = wait_for_readers(server, 1)
    log_in = struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON)
    is_over = Event()

    def listens():
        return any(one.status == psutil.CONN_LISTEN for one in psutil.Process(reader["pid"]).net_connections("tcp"))

    def connect_often():
        while not is_over.is_set():
            with socket.create_connection(("127.0.0.1", server.port)) as client:
                client.sendall(log_in)
                assert client.recv(8) == b"SUCCESS\0"

    assert not listens()
    with ThreadPoolExecutor(4) as pool:
        clients = [pool.submit(connect_often) for _ in range(4)]
        try:
            wait_until(listens, "a reader that listens")
            for _ in range(20):
                with server.connect() as conn:
                    assert r.expr(1).run(conn) == 1
        finally:
            is_over.set()
        for client in clients:
            client.result()
    wait_until(lambda: not listens(), "the end of that")


@pytest.mark.own_placement
def test_tls_connections_move_to_readers(start, tmp_path):
    certificate_file, key_file = pem.make(tmp_path)
    (tmp_path / "tls.yaml").write_text(
        f"driver: {{tls: {{certificate_file: {certificate_file}, key_file: {key_file}}}}}"
    )
    server = start(*CACHE, "--config", str(tmp_path / "tls.yaml"))  # the default is `auto`
    secured = {"ssl": {"ca_certs": str(certificate_file)}}
    with server.connect(**secured) as conn:
        r.table_create("rows").run(conn)
        ROWS.insert([{"id": number} for number in range(2000)]).run(conn)
        assert [row["kind"] for row in PROCESSES.run(conn)] == ["server"]
        over = Event()

        def read():
            with server.connect(**secured) as driver:
                while not over.is_set():
                    assert ROWS.filter(r.row["id"] % 2 == 0).count().run(driver) == 1000
                assert ROWS.get(7).run(driver) == {"id": 7}

        with ThreadPoolExecutor(8) as threads:
            reading = [threads.submit(read) for _ in range(8)]
            try:
                wait_until(
                    lambda: any(row["connections"] > 1 for row in readers_of(conn)),
                    "connections in a reader",
                    DEADLINE_S,
                )
            finally:
                over.set()
            for one in reading:
                one.result()


def test_scanning_connections_are_separated(start):
    server = start("--readers", "1", *CACHE)
    wait_for_readers(server, 1)
    drivers = [server.connect() for _ in range(4)]
    r.table_create("rows").run(drivers[0])
    ROWS.insert(r.range(9_000).map({"id": r.row, "n": r.row % 10}), durability="soft").run(drivers[0])
    ended = Event()

    def ask_for_rows():
        with server.connect() as conn:
            while not ended.is_set():
                assert ROWS.get(1)["n"].run(conn) == 1

    with ThreadPoolExecutor(4) as others:
        asking = [others.submit(ask_for_rows) for _ in range(4)]
        try:
            until = time.monotonic() + DEADLINE_S
            while True:
                for turn in range(80):
                    assert ROWS.filter(r.row["n"] != turn % 10).count().run(drivers[turn % 4]) == 8_100
                connections = {row["kind"]: row["connections"] for row in PROCESSES.run(drivers[0])}
                if connections["reader"] >= 3 or time.monotonic() > until:
                    break
        finally:
            ended.set()
        for one in asking:
            one.result()
    assert connections["reader"] >= 3, connections


@pytest.mark.own_placement
def test_scan_reader_gets_no_new_connections(start):
    server = start("--readers", "2", *CACHE)
    kinds = {row["kind"]: row["pid"] for row in wait_for_readers(server, 2)}
    drivers = [server.connect() for _ in range(4)]
    connections = {row["kind"]: row["connections"] for row in PROCESSES.run(drivers[0])}
    assert connections["reader for scans"] == 0 and connections["reader"] >= 2
    r.table_create("rows").run(drivers[0])
    ROWS.insert(r.range(9_000).map({"id": r.row, "n": r.row % 10}), durability="soft").run(drivers[0])
    os.kill(kinds["reader for scans"], signal.SIGKILL)
    for driver in [server.connect() for _ in range(4)]:
        assert ROWS.filter(r.row["n"] != 1).count().run(driver) == 8_100


@pytest.mark.own_placement
def test_connections_follow_their_workload(start):
    server = start("--readers", "1", *CACHE)
    (reader,) = wait_for_readers(server, 1)
    with server.connect() as conn:
        r.table_create("rows").run(conn)
        ROWS.insert(r.range(100).map({"id": r.row, "n": 0})).run(conn)
        pool = DriverPool(server.port, 8)
        responses = dict.fromkeys(map(id, pool.drivers), 0)

        def connections():
            return PROCESSES.filter({"pid": reader["pid"]}).nth(0)["connections"].run(conn)

        def ask_until(is_over, body):
            """Each driver repeats the query until the reader has the expected number of connections."""

            def handle(driver, token, answer):
                assert answer.startswith(b'{"t":1,'), answer
                assert token == responses[id(driver)]
                responses[id(driver)] += 1
                driver.send(responses[id(driver)], body)

            for driver in pool.drivers:
                driver.send(responses[id(driver)], body)
            until = time.monotonic() + DEADLINE_S
            while not is_over(connections()):
                assert time.monotonic() < until, server.output
                begun = time.monotonic()
                pool.listen(handle, lambda begun=begun: time.monotonic() - begun > 0.5, 60)
            waiting = set(map(id, pool.drivers))
            pool.listen(lambda driver, *_: waiting.discard(id(driver)), lambda: not waiting, 60)
            for driver in pool.drivers:
                responses[id(driver)] += 1

        assert connections() >= 3
        ask_until(lambda count: count == 0, encode(ROWS.get(1).update({"n": r.row["n"] + 1})))
        assert ROWS.get(1)["n"].run(conn) == sum(responses.values())
        ask_until(lambda count: count >= 3, encode(ROWS.filter(r.row["n"] >= 0).count()))
        pool.close()
