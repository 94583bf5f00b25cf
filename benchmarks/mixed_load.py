"""Latency of point gets under background load: python -m benchmarks.mixed_load [--rows N] [--only LOAD,...].

One server with rows of about 1 KB answers gets at a fixed rate: first idle, then during full scans, sorts, an index
build, bulk loads, a thousand changefeeds, a dump and a base backup. The load "busy cores" only burns CPU in other
processes, which shows how much of the latency is due to CPU contention alone.

Latency counts from when a get was due, so a stall is charged to every get that it delayed. All processes share this
machine's cores, so each phase is compared with the idle phase of the same run. The server's own stall metrics are
printed with the client's latencies.
"""

import multiprocessing
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from selectors import EVENT_READ, DefaultSelector
from typing import Any

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.tables import print_columns, print_row
from integration.kit.driver_tools import driver_tool
from integration.kit.raw_driver import CONTINUE, DriverPool, RawDriver, encode
from rewinddb.app.server_process import ServerProcess

BATCH = 200
CONNECTIONS = 8
SPAWN = multiprocessing.get_context("spawn")
TABLE = r.db("test").table("docs")


def make_row(number: int, rng: random.Random) -> dict[str, Any]:
    return {
        "id": number,
        "age": 18 + number % 60,
        "city": f"city {number % 50}",
        **{f"field{at}": rng.randbytes(50).hex() for at in range(9)},
    }


def load(server: ServerProcess, rows: int) -> None:
    rng = random.Random(1)
    with server.connect() as conn:
        r.table_create("docs").run(conn)
        for first in range(0, rows, BATCH):
            batch = [make_row(number, rng) for number in range(first, min(first + BATCH, rows))]
            TABLE.insert(batch).run(conn, durability="soft")
        TABLE.sync().run(conn)


# -- gets


class FixedRateGets:
    """Open-loop point gets at a fixed rate, spread over a few connections."""

    def __init__(self, port: int, rows: int, per_second: int) -> None:
        self._drivers = [app_user.driver(port) for _ in range(CONNECTIONS)]
        rng = random.Random(2)
        self._bodies = [encode(TABLE.get(rng.randrange(rows))) for _ in range(5000)]
        self._interval_s = 1 / per_second

    def run(self, should_stop: Callable[[float], bool]) -> list[float]:
        """Sends gets until `should_stop(elapsed seconds)`. Returns their latencies in ms, counted from when due."""
        times: list[float] = []
        idle, due = list(self._drivers), deque[float]()
        in_flight: dict[RawDriver, float] = {}
        start = next_due = time.perf_counter()
        number = 0
        with DefaultSelector() as selector:
            for driver in self._drivers:
                selector.register(driver.socket, EVENT_READ, driver)
            while not should_stop(time.perf_counter() - start) or in_flight or due:
                now = time.perf_counter()
                while next_due <= now and not should_stop(now - start):
                    due.append(next_due)
                    next_due += self._interval_s
                while due and idle:
                    driver = idle.pop()
                    in_flight[driver] = due.popleft()
                    driver.send(1, self._bodies[number % len(self._bodies)])
                    number += 1
                for key, _ in selector.select(max(0.0, min(next_due - time.perf_counter(), 0.1))):
                    for _, body in key.data.receive():
                        assert body.startswith(b'{"t":1,"r":[{'), body[:200]
                        times.append((time.perf_counter() - in_flight.pop(key.data)) * 1000)
                        idle.append(key.data)
        return times


# -- background loads, in separate processes so that they do not contend with the gets for the GIL


def scans(port: int, stop: Any) -> None:
    with app_user.connect(port) as conn:
        while not stop.is_set():
            TABLE.filter((r.row["age"] > 30) & (r.row["city"] == "city 7")).count().run(conn)
            TABLE.group("city").sum("age").run(conn)


def sorts(port: int, stop: Any) -> None:
    with app_user.connect(port) as conn:
        while not stop.is_set():
            TABLE.order_by("city").limit(10).run(conn, array_limit=10_000_000)
            TABLE.pluck("city", "age").distinct().count().run(conn, array_limit=10_000_000)


def index_build(port: int, stop: Any) -> None:
    with app_user.connect(port) as conn:
        for field in ("city", "age"):
            TABLE.index_create(field).run(conn)
        TABLE.index_wait().run(conn)
        for field in ("city", "age"):
            TABLE.index_drop(field).run(conn)


def bulk_loads(port: int, stop: Any) -> None:
    rng = random.Random(3)
    with app_user.connect(port) as conn:
        r.table_create("more").run(conn)
        number = 0
        while not stop.is_set():
            batch = [make_row(number + at, rng) for at in range(1000)]
            r.table("more").insert(batch).run(conn, durability="soft")
            number += len(batch)
        r.table_drop("more").run(conn)


def feeds(port: int, stop: Any) -> None:
    """Runs a thousand changefeeds and one closed-loop writer."""
    pool = DriverPool(port, 10, app_user.driver)
    for driver in pool.drivers:
        for token in range(100):
            driver.send(token, encode(TABLE.changes()))
    update = encode(TABLE.get(7).update({"age": r.row["age"] + 1}))

    def handle(driver: RawDriver, token: int, body: bytes) -> None:
        driver.send(token, CONTINUE if token < 100 else update)

    pool.drivers[0].send(100, update)
    pool.listen(handle, stop.is_set, 1e6)
    pool.close()


def burn_cpu(port: int, stop: Any) -> None:
    """Burns CPU without querying the server."""
    while not stop.is_set():
        sum(range(20_000))


def work_when_ready(work: Callable[[int, Any], None], port: int, ready: Any, stop: Any) -> None:
    ready.set()
    work(port, stop)


@contextmanager
def background_process(server: ServerProcess, work: Callable[[int, Any], None]) -> Iterator[Any]:
    """Runs `work(port, stop)` in another process during the block. Yields an event that is set when it exits."""
    ready, stop = SPAWN.Event(), SPAWN.Event()
    worker = SPAWN.Process(target=work_when_ready, args=(work, server.port, ready, stop))
    worker.start()
    ready.wait()
    ended = threading.Event()
    threading.Thread(target=lambda: (worker.join(), ended.set())).start()
    try:
        yield ended
    finally:
        stop.set()
        ended.wait()
    if worker.exitcode:
        raise click.ClickException(f"The background load failed with exit code {worker.exitcode}.")


@contextmanager
def busy_cores(server: ServerProcess) -> Iterator[Any]:
    """Runs one CPU-bound process per core."""
    with ExitStack() as stack:
        for _ in range(os.cpu_count() or 1):
            ended = stack.enter_context(background_process(server, burn_cpu))
        yield ended


@contextmanager
def background_command(*arguments: str) -> Iterator[threading.Event]:
    """Runs a program during the block. Yields an event that is set when it exits."""
    ended = threading.Event()
    program = subprocess.Popen(arguments, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)

    def wait() -> None:
        program.wait()
        ended.set()

    waiting = threading.Thread(target=wait)
    waiting.start()
    try:
        yield ended
    finally:
        waiting.join()
    if program.returncode and program.stderr is not None:
        raise click.ClickException(program.stderr.read().decode())


def dump(server: ServerProcess, directory: Path) -> AbstractContextManager[Any]:
    options = ("-c", f"127.0.0.1:{server.port}", "-f", str(directory / "dump.tar.gz"), "--overwrite-file", "-q")
    return background_command(*driver_tool("dump"), *options)


def base_backup(server: ServerProcess, directory: Path) -> AbstractContextManager[Any]:
    at = ("-c", f"127.0.0.1:{server.port}", "-q")
    rewinddb = (sys.executable, "-m", "rewinddb")
    subprocess.run([*rewinddb, "vault", "add", "main", (directory / "vault").as_uri(), *at], check=True)
    return background_command(*rewinddb, "backup", "--vault", "main", *at)


LOADS: dict[str, Callable[[ServerProcess, Path], AbstractContextManager[Any]]] = {
    "quiet": lambda server, directory: nullcontext(None),
    "full scans": lambda server, directory: background_process(server, scans),
    "sorts": lambda server, directory: background_process(server, sorts),
    "index build": lambda server, directory: background_process(server, index_build),
    "loads": lambda server, directory: background_process(server, bulk_loads),
    "1000 feeds": lambda server, directory: background_process(server, feeds),
    "busy cores": lambda server, directory: busy_cores(server),
    "dump": dump,
    "base backup": base_backup,
}
# Loads that run until they are stopped.
CONTINUOUS = frozenset({"quiet", "full scans", "sorts", "loads", "1000 feeds", "busy cores"})


def measure(name: str, server: ServerProcess, gets: FixedRateGets, directory: Path, seconds: float) -> None:
    """Runs one phase and prints its row."""
    with server.connect() as conn:
        stalls = r.db("rethinkdb").table("stats").get(["reactor", conn.server()["id"]])
        before = stalls.run(conn)["stalls_over_50_ms"]
        with LOADS[name](server, directory) as ended:
            times = sorted(
                gets.run(
                    lambda elapsed_s: elapsed_s >= seconds and (ended is None or ended.is_set() or name in CONTINUOUS)
                )
            )
        after = stalls.run(conn)
    p50, p99 = times[len(times) // 2], times[len(times) * 99 // 100]
    print_row(name, p50, p99, times[-1], after["stalls_over_50_ms"] - before)


@click.command()
@click.option("--rows", default=100_000, show_default=True, help="Rows of 1 KB in the table.")
@click.option("--seconds", default=5.0, show_default=True, help="Minimum duration of a phase.")
@click.option("--rate", default=200, show_default=True, help="Gets per second.")
@click.option("--only", default=",".join(LOADS), help="Comma-separated loads to run.")
def main(rows: int, seconds: float, rate: int, only: str) -> None:
    """Measures point gets with and without background load."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        with ServerProcess(directory / "data", "--no-http") as server:
            load(server, rows)
            gets = FixedRateGets(server.port, rows, rate)
            gets.run(lambda elapsed_s: elapsed_s >= 2.0)
            print_columns("concurrent work", "p50 ms", "p99 ms", "longest, ms", "stalls over 50 ms")
            for load_name in only.split(","):
                measure(load_name, server, gets, directory, seconds)


if __name__ == "__main__":
    main()
