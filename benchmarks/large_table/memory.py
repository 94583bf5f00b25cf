"""The memory of a server at rest, which must not grow with the table."""

import random
import time
from contextlib import ExitStack
from typing import Any, Final

from rethinkdb import r

from benchmarks.branches import create_branch
from benchmarks.large_table.built_table import BuiltTable
from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.large_table.orders import ORDERS, OTHER, as_term, order
from integration.kit.clusters import free_port_range

SCANNED_ROWS: Final = 400_000  # more than any one cache holds
GETS: Final = 80_000  # the same for the cache of single rows
KEYS_PER_GET: Final = 50
TARGETS: Final = 3
REST_S: Final = 15  # for the processes to return their free memory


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
