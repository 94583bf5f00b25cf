"""Work on every row, beside RethinkDB if the variable RETHINKDB names its binary.

Each server loads the table, builds its indexes, starts again, and dumps and updates all rows. RethinkDB has no unique
indexes, so all three are plain ones here. The two take turns at each step.
"""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from rethinkdb import r

from benchmarks import closed_loop, timing
from benchmarks.large_table.built_table import BATCH_ROWS, SETTINGS, BuiltTable
from benchmarks.large_table.orders import INDEXES, ORDERS, UNIQUE_INDEX, as_term, check_orders, order
from integration.kit.driver_tools import driver_tool
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

CLIENTS: Final = 4
LOADED_AT_ONCE: Final = 100_000  # rows, whose queries are encoded before the clock starts
MAX_RETHINKDB_ROWS: Final = 1_000_000  # which take it an hour
QUIET_CORES: Final = 0.03  # below this, the background work of a step has ended


class _RewindDB:
    name = ""

    def __init__(self, table: BuiltTable) -> None:
        self._table = table
        (table.work_dir / "bulk.yaml").write_text(json.dumps(SETTINGS))
        self.start()

    def start(self) -> None:
        flags = ("--config", str(self._table.work_dir / "bulk.yaml"), "--readers", "0")
        self._process = ServerProcess(self._table.work_dir / "bulk", *flags, command=self._table.program)
        self.pid, self.port, self.stop = self._process.pid, self._process.port, self._process.stop

    def dump_command(self) -> list[str]:
        return [*self._table.program, "dump"]


class _RethinkDB:
    name = " by RethinkDB"

    def __init__(self, table: BuiltTable) -> None:
        self._server = RethinkDB(table.work_dir / "rethinkdb", cache_mb=256)
        self.pid, self.port, self.stop = self._server.process.pid, self._server.port, self._server.stop

    def start(self) -> None:
        self._server.start()
        self.pid = self._server.process.pid

    def dump_command(self) -> list[str]:
        return [*driver_tool("dump"), "-q"]


_Server = _RewindDB | _RethinkDB


class _Meter:
    """Adds up the CPU time of a server and of the commands, and the elapsed time."""

    def __init__(self, server: _Server) -> None:
        self.cpu_s = self.wall_s = 0.0
        self._server = server

    @contextmanager
    def running(self) -> Iterator[None]:
        began_s, began_cpu_s = time.monotonic(), self._spent_s()
        yield
        self.wall_s += time.monotonic() - began_s
        while True:
            spent_s = self._spent_s()
            time.sleep(1)
            if self._spent_s() - spent_s < QUIET_CORES:
                break
        self.cpu_s += spent_s - began_cpu_s

    def _spent_s(self) -> float:
        return timing.cpu_seconds(None) + closed_loop.cpu_seconds(self._server.pid)


def measure_bulk_work(table: BuiltTable) -> None:
    steps: dict[str, Callable[[BuiltTable, _Server, _Meter], None]] = {
        "load": _load,
        "build of three indexes": _build_indexes,
        "start": _restart,
        "dump": _dump,
        "update of every row": _update,
    }
    with ExitStack() as stack:
        servers: list[_Server] = []
        for kind in (_RewindDB, *([_RethinkDB] if BINARY and table.rows <= MAX_RETHINKDB_ROWS else [])):
            servers.append(kind(table))
            stack.callback(lambda server=servers[-1]: server.stop())  # type: ignore[misc]
        for name, step in steps.items():
            for server in servers:
                step(table, server, meter := _Meter(server))
                table.report(f"{name}{server.name}, s", meter.wall_s)
                table.report(f"{name}{server.name}, CPU s", meter.cpu_s)


def _run(server: _Server, query: Any) -> Any:
    with r.connect("127.0.0.1", server.port) as conn:
        return query.run(conn)


def _load(table: BuiltTable, server: _Server, meter: _Meter) -> None:
    _run(server, r.branch(r.db_list().contains("test"), None, r.db_create("test")))
    _run(server, r.table_create("orders"))
    for first in range(0, table.rows, LOADED_AT_ONCE):
        numbers = range(first, min(first + LOADED_AT_ONCE, table.rows))
        batches = (list(map(order, numbers[at : at + BATCH_ROWS])) for at in range(0, len(numbers), BATCH_ROWS))
        bodies = [closed_loop.encode(ORDERS.insert(as_term(batch), durability="soft")) for batch in batches]
        with meter.running():
            closed_loop.run(server.port, server.pid, bodies, CLIENTS, 0, len(bodies))


def _build_indexes(table: BuiltTable, server: _Server, meter: _Meter) -> None:
    with meter.running():
        _run(server, r.expr([ORDERS.index_create(name) for name in (*INDEXES, UNIQUE_INDEX)]))
        _run(server, ORDERS.index_wait())
    with r.connect("127.0.0.1", server.port) as conn:
        check_orders(conn, range(table.rows))


def _restart(table: BuiltTable, server: _Server, meter: _Meter) -> None:
    server.stop()
    began_s = time.monotonic()
    server.start()
    _run(server, ORDERS.wait())
    assert _run(server, ORDERS.get(order(0)["id"])["total"]) == 1
    meter.wall_s, meter.cpu_s = time.monotonic() - began_s, closed_loop.cpu_seconds(server.pid)


def _dump(table: BuiltTable, server: _Server, meter: _Meter) -> None:
    file = table.work_dir / "dump.tar.gz"
    with meter.running():
        timing.run_timed(None, *server.dump_command(), "-c", f"127.0.0.1:{server.port}", "-f", str(file))
    assert file.stat().st_size > 100 * table.rows  # the random part of the rows
    file.unlink()


def _update(table: BuiltTable, server: _Server, meter: _Meter) -> None:
    with meter.running():
        assert _run(server, ORDERS.update({"status": "paid"}, durability="soft"))["replaced"] == table.rows
