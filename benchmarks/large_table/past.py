"""One `get` with the run option `at`, whose cost must not depend on the size of the table."""

import statistics
import time
from typing import Final

from rethinkdb import r

from benchmarks.large_table.built_table import BuiltTable
from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.large_table.orders import ORDERS, order

TARGETS: Final = 7  # each is read once, so that no result is cached
POLL_INTERVAL_S: Final = 0.1
KEY: Final = order(7)["id"]


def measure_after_erasure(table: BuiltTable) -> None:
    with table.serve() as server:
        targets = _write_targets(server)
        server.command("erase", "test.orders", order(0)["id"])
        _measure_gets(table, server, targets, "past `get` before an erasure")
        assert ORDERS.get(order(0)["id"]).run(server.conn, at=targets[0]) is None


def measure_from_vault(table: BuiltTable) -> None:
    """The server keeps no checkpoints, as when the target is older than its local history."""
    with table.serve(checkpoints={"disk_percent": 0}, log={"retain_bytes": 0}) as server:
        server.command("vault", "add", "main", server.process.data_dir.with_name("vault").as_uri())
        server.command("backup")
        targets = _write_targets(server)
        while r.db("rethinkdb").table("vaults").nth(0)["gap"].run(server.conn) != 0:
            time.sleep(POLL_INTERVAL_S)
        _measure_gets(table, server, targets, "past `get` from a vault")


def _write_targets(server: MeasuredServer) -> list[str]:
    """Returns times at which another row had different values. The row KEY stays as it was built."""
    targets = []
    for number in range(TARGETS):
        ORDERS.get(order(1)["id"]).update({"total": -number}).run(server.conn)
        time.sleep(POLL_INTERVAL_S)
        targets.append(server.now())
        time.sleep(POLL_INTERVAL_S)
    return targets


def _measure_gets(table: BuiltTable, server: MeasuredServer, targets: list[str], task: str) -> None:
    costs = []
    for target in targets:
        with server.measuring() as cost:
            assert ORDERS.get(KEY).run(server.conn, at=target, time_format="raw") == order(7)
        costs.append(cost)
    table.report(f"{task}, CPU ms", 1000 * statistics.median(cost.cpu_s for cost in costs))
    table.report(f"{task}, MB of disk", round(max(cost.disk_mb for cost in costs)))
