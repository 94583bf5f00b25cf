"""What must not grow with the table: memory at rest, the stall after a deletion, and the snapshots of a new member."""

from __future__ import annotations

import random
import re
import select
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from itertools import count
from secrets import token_urlsafe
from typing import Any, Final

from rethinkdb import r
from rethinkdb.errors import ReqlError

from benchmarks import app_user
from benchmarks.branches import create_branch
from benchmarks.closed_loop import encode
from benchmarks.large_table.built_table import BuiltTable
from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.large_table.orders import ORDERS, OTHER, as_term, order
from integration.kit.clusters import free_port, free_port_range
from integration.kit.faults.narrow_link import NarrowLink
from rewinddb.app.server_process import ServerProcess

SCANNED_ROWS: Final = 400_000  # more than any one cache holds
GETS: Final = 80_000  # the same for the cache of single rows
KEYS_PER_GET: Final = 50
TARGETS: Final = 3
REST_S: Final = 15  # for the processes to return their free memory
POLL_S: Final = 0.002
LINK_BYTES_PER_S: Final = 12e6
WRITE_SHARE: Final = 0.75
ROW_BYTES: Final = 100_000
TEXTS: Final = 32  # so many that no message has one twice


def measure_memory(table: BuiltTable) -> None:
    with table.serve("--readers", "1", branches={"first_port": free_port_range()}) as server, ExitStack() as stack:
        branch = create_branch(server.conn, "trial")
        targets = []
        for number in range(TARGETS):
            OTHER.get(1).update({"n": number}).run(server.conn)
            targets.append(server.now())
        for conn in (*_one_connection_per_process(server, stack), stack.enter_context(r.connect(port=branch["port"]))):
            _fill_caches(conn, table.rows)
        for target in targets:
            _scan(server.conn, table.rows, at=target)
        time.sleep(REST_S)
        table.report("memory at rest with a reader, a branch and three `at` targets, MB", server.memory_mb())


def _one_connection_per_process(server: MeasuredServer, stack: ExitStack) -> list[Any]:
    """Connects until the reader has received a connection."""
    readers = r.db("rethinkdb").table("processes").filter({"kind": "reader"})
    while True:
        conn = stack.enter_context(server.process.connect())
        if readers.sum("connections").run(server.conn):
            return [server.conn, conn]
        time.sleep(0.5)


def _scan(conn: Any, rows: int, **options: str) -> None:
    scanned = min(rows, SCANNED_ROWS)
    assert ORDERS.limit(scanned).filter({"status": "open"}).count().run(conn, **options) == scanned


def _fill_caches(conn: Any, rows: int) -> None:
    _scan(conn, rows)
    for _ in range(min(rows, GETS) // KEYS_PER_GET):
        keys = [order(number)["id"] for number in random.sample(range(rows), KEYS_PER_GET)]
        assert ORDERS.get_all(r.args(as_term(keys))).count().run(conn) == KEYS_PER_GET


def measure_deletion(table: BuiltTable) -> None:
    looks = r.expr(
        [
            ORDERS.is_empty(),
            ORDERS.order_by(index=r.desc("id")).is_empty(),
            ORDERS.order_by(index=r.desc("created")).is_empty(),
            ORDERS.between(r.minval, r.maxval, index="customer").is_empty(),
        ]
    )
    with table.serve(checkpoints={"disk_percent": 0}) as server:
        assert ORDERS.delete(durability="soft").run(server.conn)["deleted"] == table.rows
        with server.measuring() as cost, ThreadPoolExecutor() as threads:
            stall = threads.submit(_longest_stall_ms, server, is_over := threading.Event())
            try:
                assert all(looks.run(server.conn))
                ORDERS.index_create("total").run(server.conn)
                ORDERS.index_wait().run(server.conn)
            finally:
                is_over.set()
        table.report("first reads after deleting every row, longest stall, CPU ms", stall.result())
        table.report("first reads after deleting every row, CPU s", cost.cpu_s)


def _longest_stall_ms(server: MeasuredServer, is_over: threading.Event) -> float:
    """The most CPU time that the main thread used while a get was known to be unanswered.

    The time of the response would also count how long this thread then waited for a core, beside a busy server.
    """
    longest_ms, body = 0.0, encode(OTHER.get(0))
    with app_user.logged_in(server.process.port) as connection:
        while not is_over.wait(POLL_S):
            connection.sendall(struct.pack("<QI", 0, len(body)) + body)
            sent_ms = now_ms = server.main_thread_ms()
            while not select.select([connection], [], [], 0)[0]:
                longest_ms = max(longest_ms, now_ms - sent_ms)
                time.sleep(POLL_S)
                now_ms = server.main_thread_ms()
            assert b'"t":1,' in connection.recv(4096)
    return longest_ms


def measure_new_member(table: BuiltTable) -> None:
    """The leader keeps little log by its settings, as the default is little beside 100 GB."""
    log = {"segment_bytes": 4 << 20, "retain_bytes": 0, "catch_up_bytes": 16 << 20}
    settings: dict[str, dict[str, Any]] = {"log": log, "checkpoints": {"disk_percent": 0}}
    port, is_over = free_port(), threading.Event()
    with (
        table.serve("--cluster-port", str(free_port()), **settings) as server,
        closing(NarrowLink(port, LINK_BYTES_PER_S)) as link,
        ThreadPoolExecutor() as threads,
    ):
        token = server.command("member", "invite", "--learner")["token"]
        flags = ("--join", token, "--name", "b", "--cluster-port", str(port), "--advertise", f"127.0.0.1:{link.port}")
        writing, began_s = threads.submit(_write, server, is_over), time.monotonic()
        try:
            folder, config = server.process.data_dir.with_name("new"), server.process.data_dir.with_name("config.yaml")
            with ServerProcess(
                folder, *flags, "--config", str(config), command=table.program, deadline_s=86_400
            ) as new:
                while not _has_caught_up(new, server) and _count_snapshots(server) == 1 and not writing.done():
                    time.sleep(1)
        finally:
            is_over.set()
        table.report("a new member, share of the link that writes take, %", 100 * writing.result() / LINK_BYTES_PER_S)
        table.report("a new member, seconds", time.monotonic() - began_s)
        table.report("a new member, snapshots", _count_snapshots(server))


def _count_snapshots(server: MeasuredServer) -> int:
    return len(re.findall("created a snapshot", server.process.output))


def _write(server: MeasuredServer, is_over: threading.Event) -> float:
    """Writes random text, which compression shrinks by only a quarter. Returns the achieved bytes per second."""
    began_s, texts = time.monotonic(), [token_urlsafe(ROW_BYTES * 3 // 4) for _ in range(TEXTS)]
    with server.process.connect() as conn:
        for number in count(1):
            OTHER.get(1).replace({"id": 1, "n": number, "text": texts[number % TEXTS]}, durability="soft").run(conn)
            if is_over.wait(began_s + number * ROW_BYTES / (WRITE_SHARE * LINK_BYTES_PER_S) - time.monotonic()):
                break
    return number * ROW_BYTES / (time.monotonic() - began_s)


def _has_caught_up(new: ServerProcess, leader: MeasuredServer) -> bool:
    """Whether it is less than a second behind."""
    newest = OTHER.get(1)["n"].default(0)
    with suppress(ReqlError), new.connect() as conn:
        lag = -newest.run(conn, read_mode="outdated") + newest.run(leader.conn)
        return bool(lag * ROW_BYTES < LINK_BYTES_PER_S)
    return False
