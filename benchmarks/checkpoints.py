"""Cost of point-in-time recovery without a vault: python -m benchmarks.checkpoints [--rows N] [--changes N].

Compares point gets on a server that takes a checkpoint every second with one that takes none, in alternating rounds.
Then rebuilds a table from a checkpoint and the log entries after it. Reports CPU time, which depends little on other
load on the machine.
"""

import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from copy import replace
from pathlib import Path
from random import Random
from typing import Any

import click
import psutil
from rethinkdb import r

from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.backup.recovery.reading.checkpoints import list_checkpoints
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.restore.rebuild import rebuild

FREQUENT_CHECKPOINTS = (sys.executable, "-m", "integration.kit.faults.altered_server", "hasty")
ROUND_S = 8.0
ROUNDS = 6
PAD = "x" * 150


def make_rows(numbers: Iterable[int], value: Any) -> list[dict[str, Any]]:
    return [{"id": number, "value": value, "pad": PAD} for number in numbers]


def cpu_s(server: ServerProcess) -> float:
    times = psutil.Process(server.pid).cpu_times()
    return float(times.user + times.system)


def measure_gets(server: ServerProcess, rows: int) -> tuple[list[float], float]:
    """Returns the latencies of gets during writes, and the server's CPU time."""
    deadline, latencies = time.monotonic() + ROUND_S, []
    rng = Random(1)

    def write() -> None:
        with server.connect() as conn:
            while time.monotonic() < deadline:
                changed = make_rows((rng.randrange(rows) for _ in range(20)), time.time())
                r.table("rows").insert(changed, conflict="replace").run(conn)
                time.sleep(0.1)

    before, writer = cpu_s(server), threading.Thread(target=write)
    writer.start()
    with server.connect() as conn:
        while time.monotonic() < deadline:
            start = time.perf_counter()
            r.table("rows").get(rng.randrange(rows)).run(conn)
            latencies.append(time.perf_counter() - start)
            time.sleep(0.001)
    writer.join()
    return latencies, cpu_s(server) - before


def compare_gets(directory: Path, rows: int) -> None:
    settings = {"none": directory / "none.yaml", "each second": directory / "each second.yaml"}
    settings["none"].write_text("checkpoints: {disk_percent: 0}\nstorage: {cache_bytes: 536_870_912}\n")
    settings["each second"].write_text("storage: {cache_bytes: 536_870_912}\n")
    with ServerProcess(directory / "none", "--config", str(settings["none"])) as server, server.connect() as conn:
        r.table_create("rows").run(conn)
        for first in range(0, rows, 2000):
            r.table("rows").insert(make_rows(range(first, min(first + 2000, rows)), 0), durability="soft").run(conn)
        server.stop()
    shutil.copytree(directory / "none", directory / "each second")
    commands = {"none": COMMAND, "each second": FREQUENT_CHECKPOINTS}
    servers = {
        name: ServerProcess(directory / name, "--config", str(settings[name]), command=command)
        for name, command in commands.items()
    }
    results: dict[str, list[tuple[list[float], float]]] = {name: [] for name in servers}
    for _ in range(ROUNDS):
        for name, server in servers.items():
            results[name].append(measure_gets(server, rows))
    for name, rounds in results.items():
        latencies = sorted(one for times, _ in rounds for one in times)
        p99, longest, used_s = latencies[len(latencies) * 99 // 100], latencies[-1], sum(used_s for _, used_s in rounds)
        count = len(list_checkpoints(directory / name / "checkpoints"))
        click.echo(
            f"checkpoints: {name} ({count}): p99 {p99 * 1e3:.1f} ms, longest {longest * 1e3:.0f} ms, {used_s:.1f} s"
        )
    for server in servers.values():
        server.kill()


def time_rebuild(directory: Path, rows: int, changes: int) -> None:
    """Rebuilds the latest state as a worker process does, from a single checkpoint that precedes the changes."""
    data = directory / "each second"
    name = list_checkpoints(data / "checkpoints")[-1].name
    with ServerProcess(data) as server, server.connect() as conn:
        rng = Random(2)
        for _ in range(changes):
            [row] = make_rows([rng.randrange(rows)], time.time())
            r.table("rows").insert(row, conflict="replace", durability="soft").run(conn, noreply=True)
        conn.noreply_wait()
        server.stop()
    now_ms = time.time_ns() // 1_000_000
    kept = tuple(one for one in list_checkpoints(data / "checkpoints") if one.name == name)
    log = replace(LocalLogInfo.scan(data / "log", now_ms), checkpoints_folder=data / "checkpoints", checkpoints=kept)
    source = HistorySource(log=log, now_ms=now_ms).plan("latest").source
    start = time.process_time()
    rebuilt = rebuild(source, directory / "then", lambda what, done, total: None)
    used_s = time.process_time() - start
    click.echo(f"{rebuilt.rows} rows, with {rebuilt.entries} log entries since the checkpoint: {used_s:.1f} s")


@click.command()
@click.option("--rows", default=1_000_000)
@click.option("--changes", default=200_000)
def main(rows: int, changes: int) -> None:
    """Prints the latencies of gets, and CPU times in seconds."""
    with tempfile.TemporaryDirectory(prefix="rewinddb-checkpoints-") as directory:
        compare_gets(Path(directory), rows)
        time_rebuild(Path(directory), rows, changes)


if __name__ == "__main__":
    main()
