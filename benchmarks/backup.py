"""Backup and restore throughput: python -m benchmarks.backup [--rows N] [--no-tools].

Loads rows of about 1 KB into one server while its WAL is archived to a vault. Then measures base backups against
`rethinkdb-dump`, point gets with and without a running backup, `undrop`, and restores into a new directory and into the
running server against `rethinkdb-restore`.

All processes share this machine's cores, so only ratios carry over to other machines. Each result includes the total
CPU time of the command, the server and their children, which depends little on other load.
"""

from __future__ import annotations

import json
import multiprocessing
import os
import random
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user
from rewinddb.app.server_process import ServerProcess
from rewinddb.app.worker import INTERACTIVE_NICENESS, NICENESS

BIN = Path(sys.executable).parent
WRITERS = 2
BATCH = 500
SMALL_ROWS = 1000
GETS_ALONE_S = 5.0
ROUNDS = 2
MB = 1_000_000
SPAWN = multiprocessing.get_context("spawn")

DB = r.db("bench")
SYSTEM = r.db("rethinkdb")


# -- rows


def make_rows(first: int, last: int) -> Iterator[dict[str, Any]]:
    """Yields deterministic rows of about 1 KB, half words and half poorly compressible data."""
    rng = random.Random(first)
    words = ["".join(rng.choices("aeinorstlmdu", k=rng.randrange(3, 10))) for _ in range(2000)]
    for number in range(first, last):
        yield {
            "id": number,
            "city": rng.choice(words),
            "price": round(rng.random() * 1000, 2),
            "tags": rng.sample(words, 5),
            "text": " ".join(rng.choices(words, k=65)),
            "token": rng.randbytes(200).hex(),
        }


def write_rows(port: int, first: int, last: int) -> int:
    """Inserts rows in batches with soft durability and returns their size as JSON. Runs in a separate process."""
    size = 0
    with app_user.connect(port) as conn:
        for begin in range(first, last, BATCH):
            text = json.dumps(list(make_rows(begin, min(begin + BATCH, last))), separators=(",", ":"))
            size += len(text)
            result = DB.table("rows").insert(r.json(text), durability="soft").run(conn)
            assert not result["errors"], result["first_error"]
    return size


def load(server: ServerProcess, rows: int) -> None:
    """Loads all rows at full speed while sampling the archive lag."""
    lags: list[float] = []
    ended = threading.Event()

    def watch() -> None:
        with server.connect() as conn:
            while not ended.wait(0.2):
                lags.append(vault_row(conn)["gap"])

    watcher = threading.Thread(target=watch)
    start, start_cpu = time.monotonic(), cpu_seconds(server)
    with ProcessPoolExecutor(WRITERS, SPAWN) as pool:
        bounds = [rows * at // WRITERS // BATCH * BATCH for at in range(WRITERS)] + [rows]
        parts = [pool.submit(write_rows, server.port, *bounds[at : at + 2]) for at in range(WRITERS)]
        watcher.start()
        size = sum(part.result() for part in parts)
    timing = Timing(time.monotonic() - start, cpu_seconds(server) - start_cpu)
    ended.set()
    watcher.join()
    lags.sort()
    report("load", f"{timing.format_rates(rows, size)}, {size / rows:.0f} bytes per row")
    report("archive lag", f"median {lags[len(lags) // 2]:.2f} s, max {lags[-1]:.2f} s")


# -- commands


class Timing(NamedTuple):
    """Wall time, and the total CPU time of the command, the server and their children."""

    wall_s: float
    cpu_s: float

    def format_rates(self, rows: int, size: int) -> str:
        rates = f"{rows / self.wall_s:,.0f} rows/s, {size / self.wall_s / MB:.1f} MB/s"
        return f"{self.wall_s:.1f} s: {rates} (CPU: {self.cpu_s:.1f} s, {self.cpu_s / rows * 1e6:.0f} µs per row)"

    def format_speedup(self, other: Timing) -> str:
        return f"{other.wall_s / self.wall_s:.1f} times as fast, by CPU time {other.cpu_s / self.cpu_s:.1f}"


def run_timed(server: ServerProcess, *command: str) -> tuple[Timing, str]:
    """Runs a command and returns its timing and standard output."""
    start, start_cpu = time.monotonic(), cpu_seconds(server)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    timing = Timing(time.monotonic() - start, cpu_seconds(server) - start_cpu)
    if done.returncode:
        raise click.ClickException(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return timing, done.stdout


def cpu_seconds(server: ServerProcess) -> float:
    """Returns the CPU time of the server, its terminated children and all commands run so far."""
    fields = Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK") + commands.ru_utime + commands.ru_stime


def rewinddb(server: ServerProcess, *arguments: str, remote: bool = True) -> tuple[Timing, dict[str, Any]]:
    """Runs a subcommand and returns its timing and JSON output."""
    address = ("-c", f"127.0.0.1:{server.port}") if remote else ()
    timing, text = run_timed(server, sys.executable, "-m", "rewinddb", *arguments, *address, "--json")
    return timing, json.loads(text)


def run_tool(server: ServerProcess, niceness: int, name: str, *arguments: str) -> Timing:
    """Runs one of RethinkDB's tools at the niceness of the worker process that does the same job for the server."""
    address = ("-c", f"127.0.0.1:{server.port}")
    return run_timed(server, "nice", "-n", str(niceness), str(BIN / name), *address, *arguments)[0]


def take_backup(server: ServerProcess) -> tuple[Timing, dict[str, Any]]:
    return rewinddb(server, "backup")


def vault_row(conn: Any) -> dict[str, Any]:
    row: dict[str, Any] = SYSTEM.table("vaults").nth(0).run(conn)
    return row


def wait_until_archived(server: ServerProcess) -> None:
    with server.connect() as conn:
        while vault_row(conn)["gap"] != 0:
            time.sleep(0.1)


# -- measurements


def measure_backup(server: ServerProcess, work_dir: Path, rows: int, tools: bool) -> None:
    """Compares a base backup with `rethinkdb-dump`."""
    timing, row = take_backup(server)
    size, stored = row["bytes"], row["images"][0]["bytes"]
    report("base backup", f"{timing.format_rates(rows, size)}, {stored / MB:.0f} MB stored")
    if tools:
        archive = work_dir / "dump.tar.gz"
        dumped = run_tool(server, NICENESS, "rethinkdb-dump", "-e", "bench", "-f", str(archive))
        report("rethinkdb-dump", f"{dumped.format_rates(rows, size)}, {archive.stat().st_size / MB:.0f} MB")
        report("", f"{timing.format_speedup(dumped)}; {stored / archive.stat().st_size:.2f} of the size")


def run_gets(port: int, rows: int, stop: Any, times: Any) -> None:
    """Runs sequential point gets until `stop` is set, and reports their latencies in ms. Runs in a separate process."""
    latencies = []
    rng = random.Random(rows)
    with app_user.connect(port) as conn:
        while not stop.is_set():
            start = time.perf_counter()
            DB.table("rows").get(rng.randrange(rows)).run(conn)
            latencies.append((time.perf_counter() - start) * 1000)
    times.put(latencies)


def gets_during(server: ServerProcess, rows: int, work: Callable[[], Any]) -> list[float]:
    """Returns the latencies in ms of point gets while `work` runs."""
    stop, times = SPAWN.Event(), SPAWN.Queue()
    client = SPAWN.Process(target=run_gets, args=(server.port, rows, stop, times))
    client.start()
    time.sleep(1)  # let the client start
    work()
    stop.set()
    latencies: list[float] = times.get()
    client.join()
    return latencies


def measure_gets(server: ServerProcess, rows: int) -> None:
    """Measures point gets with and without a running base backup, alternately."""
    alone: list[float] = []
    during: list[float] = []
    for _ in range(ROUNDS):
        alone += gets_during(server, rows, lambda: time.sleep(GETS_ALONE_S))
        during += gets_during(server, rows, lambda: take_backup(server))
    parts = []
    for name, times in (("alone", alone), ("during backups", during)):
        times.sort()
        parts.append(f"p50 {times[len(times) // 2]:.2f}, p99 {times[len(times) * 99 // 100]:.2f} ms {name}")
    ratio = during[len(during) * 99 // 100] / alone[len(alone) * 99 // 100]
    report("point get", f"{', '.join(parts)}; p99 {ratio:.2f} times")


def measure_undrop(server: ServerProcess) -> None:
    """Measures `undrop` of a small table on a server that also holds the large one."""
    with server.connect() as conn:
        DB.table_create("small").run(conn)
        DB.table("small").insert(list(make_rows(0, SMALL_ROWS))).run(conn)
        wait_until_archived(server)
        DB.table("small").update({"is_late": True}).run(conn)
        DB.table_drop("small").run(conn)
        timing, _ = rewinddb(server, "undrop", "bench.small")
        count = DB.table("small").filter({"is_late": True}).count().run(conn)
        assert count == SMALL_ROWS, count
        DB.table_drop("small").run(conn)
    report("undrop", f"{SMALL_ROWS} rows restored in {timing.wall_s:.2f} s")


def measure_restores(server: ServerProcess, work_dir: Path, rows: int, tools: bool) -> None:
    """Restores the large table into a new directory and into the running server; compares with `rethinkdb-restore`."""
    wait_until_archived(server)
    with server.connect() as conn:
        row = SYSTEM.table("backups").order_by(r.desc("started")).nth(0).run(conn)
    size, target = row["bytes"], f"image:{row['images'][0]['image']}"
    location = ("--vault", (work_dir / "vault").as_uri(), "--data-dir", str(work_dir / "new"))
    new, result = rewinddb(server, "restore", "--to", target, *location, remote=False)
    start = time.monotonic()
    with ServerProcess(work_dir / "new") as other, other.connect() as conn:
        startup_s = time.monotonic() - start
        assert result["rows"] == DB.table("rows").count().run(conn) == rows
    report("restore, offline", f"{new.format_rates(rows, size)}; serving {startup_s:.1f} s later")
    drop_rows(server)
    running, _ = rewinddb(server, "restore", "--to", target, "-i", "bench.rows")
    assert count_rows(server) == rows
    report("restore, online", running.format_rates(rows, size))
    if tools:
        drop_rows(server)
        restored = run_tool(
            server, INTERACTIVE_NICENESS, "rethinkdb-restore", str(work_dir / "dump.tar.gz"), "-i", "bench.rows"
        )
        assert count_rows(server) == rows
        report("rethinkdb-restore", restored.format_rates(rows, size))
        report("", f"offline: {new.format_speedup(restored)}; online: {running.format_speedup(restored)}")


def drop_rows(server: ServerProcess) -> None:
    with server.connect() as conn:
        DB.table_drop("rows").run(conn)


def count_rows(server: ServerProcess) -> int:
    with server.connect() as conn:
        count: int = DB.table("rows").count().run(conn)
        return count


def report(label: str, text: str) -> None:
    click.echo(f"{label:20} {text}")


@click.command()
@click.option("--rows", default=1_000_000, help="Rows of about 1 KB.")
@click.option("--tools/--no-tools", default=True, help="Also measure RethinkDB's tools, which is slow.")
@click.option("--folder", type=click.Path(path_type=Path), help="Working directory; needs 6 KB per row. [temporary]")
def main(rows: int, tools: bool, folder: Path | None) -> None:
    """Measures backups and restores."""
    with tempfile.TemporaryDirectory(dir=folder) as name, ServerProcess(Path(name) / "data") as server:
        work_dir = Path(name)
        rewinddb(server, "vault", "add", "main", (work_dir / "vault").as_uri())
        with server.connect() as conn:
            r.db_create("bench").run(conn)
            DB.table_create("rows").run(conn)
        load(server, rows)
        wait_until_archived(server)
        measure_backup(server, work_dir, rows, tools)
        measure_gets(server, rows)
        measure_undrop(server)
        measure_restores(server, work_dir, rows, tools)


if __name__ == "__main__":
    main()
