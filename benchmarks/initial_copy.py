"""Initial copy of a replicated table compared with `rethinkdb-dump`.

    python -m benchmarks.initial_copy [--rows N] [--apart]

First measures the latency of gets on the source: idle, during the dump and during the copy. Then measures the speed of
the dump and the copy without other load. The source is RethinkDB if the environment variable RETHINKDB names its
binary, and another RewindDB otherwise. With --apart, the source and its client are pinned to one core and the dump and
the replica to another, as if on separate machines.

All processes share this machine, so compare only the phases of one run.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import psutil
from rethinkdb import r

from benchmarks import app_user
from benchmarks.tables import print_columns, print_row
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

DUMP = Path(sys.executable).parent / "rethinkdb-dump"
SHOP = r.db("shop")
SOURCES = r.db("rethinkdb").table("sources")
QUIET = "quiet"
QUIET_S = 5.0
SPAWN = multiprocessing.get_context("spawn")


def run_gets(port: int, times: Any) -> None:
    """Runs sequential gets and puts their latencies in ms on the queue `times`."""
    with app_user.connect(port) as conn:
        keys = [row["id"] for row in SHOP.table("users").limit(500).run(conn)]
        while True:
            for key in keys:
                start_s = time.time()
                SHOP.table("users").get(key).run(conn)
                times.put((time.time() - start_s) * 1000)
                time.sleep(0.004)


def cpu_s(*pids: int) -> float:
    """Returns the CPU time of the processes and their terminated children."""
    return sum(sum(psutil.Process(pid).cpu_times()[:4]) for pid in pids)


def dump(port: int, directory: Path) -> None:
    file = directory / "dump.tar.gz"
    command = [str(DUMP), "-c", f"127.0.0.1:{port}", "-e", "shop.users", "-f", str(file)]
    subprocess.run(command, check=True, capture_output=True)
    file.unlink()


def copy(port: int, conn: Any) -> None:
    SOURCES.insert({"id": "main", "url": f"rethinkdb://127.0.0.1:{port}"}).run(conn)
    while not SOURCES.get("main")["in_step"].run(conn):
        time.sleep(0.1)


def drop_copy(conn: Any) -> None:
    """Stops replication and drops the copy."""
    SOURCES.get("main").delete().run(conn)
    r.db_drop("shop").run(conn)


@click.command()
@click.option("--rows", default=60_000)
@click.option("--apart", is_flag=True, help="Pin the source to a separate core.")
def main(rows: int, apart: bool) -> None:
    """Prints a line for each phase."""
    cores = sorted(os.sched_getaffinity(0))
    replica_cores, source_cores = ({cores[0]}, {cores[1]}) if apart else (set(cores), set(cores))
    os.sched_setaffinity(0, replica_cores)
    with tempfile.TemporaryDirectory() as name, ServerProcess(Path(name) / "copy") as replica:
        directory = Path(name)
        os.sched_setaffinity(0, source_cores)
        source: Any = (RethinkDB if BINARY else ServerProcess)(directory / "source")
        source_pid = source.process.pid if BINARY else source.pid
        times = SPAWN.Queue()
        client = SPAWN.Process(target=run_gets, args=(source.port, times), daemon=True)

        def phase(label: str, work: Callable[[], None]) -> None:
            """Runs `work` and prints its measurements."""
            pids = (source_pid, replica.pid, multiprocessing.current_process().pid or 0)
            drain(times)
            start_s, before_s = time.time(), cpu_s(*pids)
            work()
            elapsed_s, used_s = time.time() - start_s, cpu_s(*pids) + child_cpu_s(replica.pid) - before_s
            print_row(label, "" if label == QUIET else rows / elapsed_s, used_s, *median_and_p99(drain(times)))

        try:
            with source.connect() as source_conn, replica.connect() as conn:
                r.db_create("shop").run(source_conn)
                SHOP.table_create("users").run(source_conn)
                row = {"name": "lorem ipsum dolor sit amet " * 8, "tags": ["a", "b"], "sub": {"x": 1.5, "y": None}}
                for _ in range(rows // 5000):
                    SHOP.table("users").insert([row] * 5000, durability="soft").run(source_conn)
                client.start()
                os.sched_setaffinity(0, replica_cores)
                times.get()
                click.echo(f"The source is {'RethinkDB' if BINARY else 'another RewindDB'}.\n")
                print_columns("activity", "rows per s", "CPU seconds", "other clients' gets: p50 ms", "p99 ms")
                phase(QUIET, lambda: time.sleep(QUIET_S))
                phase("`rethinkdb-dump`, source busy", lambda: dump(source.port, directory))
                phase("initial copy, source busy", lambda: copy(source.port, conn))
                phase(QUIET, lambda: time.sleep(QUIET_S))
                client.kill()
                phase("`rethinkdb-dump`, source idle", lambda: dump(source.port, directory))
                drop_copy(conn)
                phase("initial copy, source idle", lambda: copy(source.port, conn))
        finally:
            client.kill()
            source.kill()


def drain(times: Any) -> list[float]:
    """Returns the latencies queued since the last call."""
    latencies = []
    while not times.empty():
        latencies.append(times.get())
    return latencies


def median_and_p99(ms: list[float]) -> tuple[float | str, ...]:
    return tuple(sorted(ms)[len(ms) * percent // 100] if ms else "" for percent in (50, 99))


def child_cpu_s(pid: int) -> float:
    """Returns the CPU time of the server's running children, including the replication worker."""
    return sum(sum(child.cpu_times()[:2]) for child in psutil.Process(pid).children())


if __name__ == "__main__":
    main()
