"""The first copy of a followed table beside `rethinkdb-dump`: python -m benchmarks.first_copy [--rows N] [--apart].

First gets are sent to the source all the while: alone, beside the dump, and beside the copy. Then nobody else uses it,
and the dump and the copy show how fast they are. The source is a RewindDB, or a RethinkDB where the environment
variable RETHINKDB names its binary. With --apart the source and its client have one core, and who reads from it has
another one, as on machines of their own.

One rule: only the phases of one run are compared, since all of it shares this machine.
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
from integration.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

DUMP = Path(sys.executable).parent / "rethinkdb-dump"
SHOP = r.db("shop")
SOURCES = r.db("rethinkdb").table("sources")
QUIET = "quiet"
QUIET_S = 5.0
SPAWN = multiprocessing.get_context("spawn")


def ask(port: int, times: Any) -> None:
    """Gets one row after the other; tells what each get took in ms."""
    with app_user.connect(port) as conn:
        keys = [row["id"] for row in SHOP.table("users").limit(500).run(conn)]
        while True:
            for key in keys:
                began_s = time.time()
                SHOP.table("users").get(key).run(conn)
                times.put((time.time() - began_s) * 1000)
                time.sleep(0.004)


def cpu_s(*pids: int) -> float:
    """What processes, and their children that ended, have computed so far."""
    return sum(sum(psutil.Process(pid).cpu_times()[:4]) for pid in pids)


def dump(port: int, folder: Path) -> None:
    file = folder / "dump.tar.gz"
    command = [str(DUMP), "-c", f"127.0.0.1:{port}", "-e", "shop.users", "-f", str(file)]
    subprocess.run(command, check=True, capture_output=True)
    file.unlink()


def copy(port: int, conn: Any) -> None:
    SOURCES.insert({"id": "main", "url": f"rethinkdb://127.0.0.1:{port}"}).run(conn)
    while not SOURCES.get("main")["in_step"].run(conn):
        time.sleep(0.1)


def forget(conn: Any) -> None:
    """Drops the copy."""
    SOURCES.get("main").delete().run(conn)
    r.db_drop("shop").run(conn)


@click.command()
@click.option("--rows", default=60_000)
@click.option("--apart", is_flag=True, help="The source has a core of its own.")
def main(rows: int, apart: bool) -> None:
    """Prints a line for each phase."""
    cores = sorted(os.sched_getaffinity(0))
    here, there = ({cores[0]}, {cores[1]}) if apart else (set(cores), set(cores))
    os.sched_setaffinity(0, here)
    with tempfile.TemporaryDirectory() as name, ServerProcess(Path(name) / "copy") as follower:
        folder = Path(name)
        os.sched_setaffinity(0, there)
        source: Any = (RethinkDB if BINARY else ServerProcess)(folder / "source")
        source_pid = source.process.pid if BINARY else source.pid
        times = SPAWN.Queue()
        asking = SPAWN.Process(target=ask, args=(source.port, times), daemon=True)

        def phase(what: str, work: Callable[[], None]) -> None:
            """Prints a line."""
            pids = (source_pid, follower.pid, multiprocessing.current_process().pid or 0)
            told_until_now(times)
            began_s, before_s = time.time(), cpu_s(*pids)
            work()
            took_s, used_s = time.time() - began_s, cpu_s(*pids) + child_cpu_s(follower.pid) - before_s
            speed = "" if what == QUIET else f"{rows / took_s:,.0f} rows/s, "
            click.echo(f"{what}: {speed}{used_s:.1f} s of processor time{gets(told_until_now(times))}")

        try:
            with source.connect() as origin, follower.connect() as conn:
                r.db_create("shop").run(origin)
                SHOP.table_create("users").run(origin)
                row = {"name": "lorem ipsum dolor sit amet " * 8, "tags": ["a", "b"], "sub": {"x": 1.5, "y": None}}
                for _ in range(rows // 5000):
                    SHOP.table("users").insert([row] * 5000, durability="soft").run(origin)
                asking.start()
                os.sched_setaffinity(0, here)
                times.get()
                phase(QUIET, lambda: time.sleep(QUIET_S))
                phase("dump", lambda: dump(source.port, folder))
                phase("copy", lambda: copy(source.port, conn))
                phase(QUIET, lambda: time.sleep(QUIET_S))
                asking.kill()
                phase("dump", lambda: dump(source.port, folder))
                forget(conn)
                phase("copy", lambda: copy(source.port, conn))
        finally:
            asking.kill()
            source.kill()


def told_until_now(times: Any) -> list[float]:
    """What the gets took that were told of since the last call."""
    told = []
    while not times.empty():
        told.append(times.get())
    return told


def gets(took: list[float]) -> str:
    """How fast they were, if there were any."""
    if not took:
        return ""
    took.sort()
    return f", gets: median {took[len(took) // 2]:.1f} ms, p99 {took[len(took) * 99 // 100]:.1f} ms"


def child_cpu_s(pid: int) -> float:
    """Of the process that reads from the source."""
    return sum(sum(child.cpu_times()[:2]) for child in psutil.Process(pid).children())


if __name__ == "__main__":
    main()
