"""What going back in time without a vault costs: python -m benchmarks.checkpoints [--rows N] [--changes N].

    first a server that takes a checkpoint each second answers gets beside one that takes none, in turns
    then all rows of a moment are rebuilt, of which a part has changed since the checkpoint before it

One rule: processor time counts, since others may use the machine.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import click
import psutil
from rethinkdb import r

from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.backup.recovery.checkpoints import list_checkpoints
from rewinddb.backup.recovery.history_source import HistorySource
from rewinddb.backup.recovery.local_log import LocalLogInfo
from rewinddb.backup.recovery.rebuild import rebuild

HASTY = (sys.executable, "-m", "integration.altered_server", "hasty")
TURN_S = 8.0
TURNS = 6
PAD = "x" * 150


def some_rows(numbers: Iterable[int], value: Any) -> list[dict[str, Any]]:
    return [{"id": number, "value": value, "pad": PAD} for number in numbers]


def processor_s(server: ServerProcess) -> float:
    times = psutil.Process(server.pid).cpu_times()
    return float(times.user + times.system)


def gets(server: ServerProcess, rows: int) -> tuple[list[float], float]:
    """How long gets took while rows were written, and the server's processor time."""
    until, took = time.monotonic() + TURN_S, []
    dice = Random(1)

    def write() -> None:
        with server.connect() as conn:
            while time.monotonic() < until:
                changed = some_rows((dice.randrange(rows) for _ in range(20)), time.time())
                r.table("rows").insert(changed, conflict="replace").run(conn)
                time.sleep(0.1)

    before, writer = processor_s(server), threading.Thread(target=write)
    writer.start()
    with server.connect() as conn:
        while time.monotonic() < until:
            began = time.perf_counter()
            r.table("rows").get(dice.randrange(rows)).run(conn)
            took.append(time.perf_counter() - began)
            time.sleep(0.001)
    writer.join()
    return took, processor_s(server) - before


def compare_gets(folder: Path, rows: int) -> None:
    settings = {"none": folder / "none.yaml", "each second": folder / "each second.yaml"}
    settings["none"].write_text("checkpoints: {disk_percent: 0}\nstorage: {cache_bytes: 536_870_912}\n")
    settings["each second"].write_text("storage: {cache_bytes: 536_870_912}\n")
    with ServerProcess(folder / "none", "--config", str(settings["none"])) as server, server.connect() as conn:
        r.table_create("rows").run(conn)
        for first in range(0, rows, 2000):
            r.table("rows").insert(some_rows(range(first, min(first + 2000, rows)), 0), durability="soft").run(conn)
        server.stop()
    shutil.copytree(folder / "none", folder / "each second")
    commands = {"none": COMMAND, "each second": HASTY}
    servers = {
        name: ServerProcess(folder / name, "--config", str(settings[name]), command=command)
        for name, command in commands.items()
    }
    found: dict[str, list[tuple[list[float], float]]] = {name: [] for name in servers}
    for _ in range(TURNS):
        for name, server in servers.items():
            found[name].append(gets(server, rows))
    for name, turns in found.items():
        took = sorted(one for times, _ in turns for one in times)
        p99, longest, used = took[len(took) * 99 // 100], took[-1], sum(used for _, used in turns)
        count = len(list_checkpoints(folder / name / "checkpoints"))
        click.echo(
            f"checkpoints: {name} ({count}): p99 {p99 * 1e3:.1f} ms, longest {longest * 1e3:.0f} ms, {used:.1f} s"
        )
    for server in servers.values():
        server.kill()


def time_rebuild(folder: Path, rows: int, changes: int) -> None:
    """As a child process of the server does it, with just one checkpoint from before the changes."""
    data = folder / "each second"
    name = list_checkpoints(data / "checkpoints")[-1].name
    with ServerProcess(data) as server, server.connect() as conn:
        dice = Random(2)
        for _ in range(changes):
            [row] = some_rows([dice.randrange(rows)], time.time())
            r.table("rows").insert(row, conflict="replace", durability="soft").run(conn, noreply=True)
        conn.noreply_wait()
        server.stop()
    now_ms = time.time_ns() // 1_000_000
    kept = tuple(one for one in list_checkpoints(data / "checkpoints") if one.name == name)
    log = replace(LocalLogInfo.scan(data / "log", now_ms), checkpoints_folder=data / "checkpoints", checkpoints=kept)
    source = HistorySource(log=log, now_ms=now_ms).plan("latest").source
    began = time.process_time()
    rebuilt = rebuild(source, folder / "then", lambda what, done, total: None)
    used = time.process_time() - began
    click.echo(f"{rebuilt.rows} rows, with {rebuilt.entries} entries of the log since the checkpoint: {used:.1f} s")


@click.command()
@click.option("--rows", default=1_000_000)
@click.option("--changes", default=200_000)
def main(rows: int, changes: int) -> None:
    """Processor time in seconds, but for the latencies."""
    with tempfile.TemporaryDirectory(prefix="rewinddb-checkpoints-") as folder:
        compare_gets(Path(folder), rows)
        time_rebuild(Path(folder), rows, changes)


if __name__ == "__main__":
    main()
