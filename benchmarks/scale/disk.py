"""Queries on a table that is much larger than the cache, with and without added disk latency.

Both servers are restarted after loading, and their files are evicted from the page cache before each measurement.
Meanwhile one more connection runs a query that reads nothing, to show how long others wait. Needs Linux and `cc`.
"""

from __future__ import annotations

import base64
import os
import random
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import click
import orjson
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.scale.serving import RETHINKDB, REWINDDB, Endpoint, in_turns, products
from integration.rethinkdb_process import RethinkDB
from integration.slow_disk import SlowDisk
from rewinddb.app.server_process import ServerProcess

TABLE: Final = r.table("docs")
MIN_CACHE_MULTIPLE: Final = 10
LOAD_BYTES: Final = 1 << 20  # per insert
GROUP_ROWS: Final = 5  # rows with the same index key, far apart in the table
RANGE_ROWS: Final = 50
QUERIES_PER_S: Final = 12_000  # prepared for each measurement, with new keys, since repeated ones would be cached
BYSTANDER_PAUSE_S: Final = 0.02
COLUMNS: Final = (
    "query", "added ms", "clients", "server", "queries/s", "CPU µs", "p99 ms", "bystander: median ms", "longest ms",
)  # fmt: skip

WORKLOADS: Final[dict[str, Callable[[int, int], Any]]] = {
    "get": lambda key, rows: TABLE.get(key),
    "lookup": lambda key, rows: TABLE.get_all(key % (rows // GROUP_ROWS), index="group"),
    "range": lambda key, rows: TABLE.between(key, key + RANGE_ROWS).pluck("id"),
    "update": lambda key, rows: TABLE.get(key).update({"n": r.row["n"] + 1}),
}


@contextmanager
def _server(product: str, directory: Path, cache_mb: int) -> Iterator[Endpoint]:
    server: Any
    if product == RETHINKDB:
        server = RethinkDB(directory, cache_mb=cache_mb)
    else:
        server = ServerProcess(directory, "--cache-bytes", str(cache_mb << 20))
    try:
        yield Endpoint(server.port, server.pid if product == REWINDDB else server.process.pid)
        server.stop()
    finally:
        server.kill()


def _load(server: Endpoint, rows: int, row_bytes: int) -> None:
    """Fills the table with random text, so that compression does not make it fit into the cache."""
    with r.connect("127.0.0.1", server.port) as conn:
        r.table_create("docs").run(conn)
        TABLE.index_create("group").run(conn)
        TABLE.index_wait().run(conn)
        step = max(1, LOAD_BYTES // row_bytes)
        for first in range(0, rows, step):
            batch = [
                {"id": key, "group": key % (rows // GROUP_ROWS), "n": 0, "text": _random_text(row_bytes)}
                for key in range(first, min(first + step, rows))
            ]
            result = TABLE.insert(r.json(orjson.dumps(batch).decode()), durability="soft").run(conn)
            if result["inserted"] != len(batch):
                raise click.ClickException(f"Loading the table failed: {result}")
        TABLE.sync().run(conn)


def _random_text(size: int) -> str:
    return base64.b64encode(os.urandom(size * 3 // 4)).decode()


def _evict(directory: Path) -> None:
    """Removes a directory's files from the page cache."""
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:  # compactions delete files
            os.fdatasync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _measure(
    server: Endpoint, directory: Path, workload: str, rows: int, clients: int, seconds: float
) -> tuple[float, ...]:
    """Returns (queries per second, CPU µs per query, p99 in ms, the bystander's median and longest wait in ms)."""
    keys = random.choices(range(rows), k=int(QUERIES_PER_S * seconds))
    queries = [encode(WORKLOADS[workload](key, rows)) for key in keys]
    _evict(directory)
    waits_ms = []
    with app_user.connect(server.port) as conn, ProcessPoolExecutor(1) as pool:
        load = pool.submit(run, *server, queries, clients, seconds)
        while not load.done():
            began_s = time.perf_counter()
            r.expr(1).run(conn)
            waits_ms.append((began_s, (time.perf_counter() - began_s) * 1000))
            time.sleep(BYSTANDER_PAUSE_S)
        cost = load.result()
    loaded_from_s = time.perf_counter() - cost.wall_s  # before that, the clients were logging in
    waits = sorted(wait_ms for began_s, wait_ms in waits_ms if began_s >= loaded_from_s) or [waits_ms[-1][1]]
    return cost.per_second, cost.cpu_us, cost.p99_ms, waits[len(waits) // 2], waits[-1]


@click.command()
@click.option("--data-mb", default=5120, help="The size of the table.")
@click.option("--cache-mb", default=512, help="The cache of each server: at most a tenth of the table.")
@click.option("--row-bytes", default=4000, help="The size of a row.")
@click.option("--latency-ms", "latencies", multiple=True, default=(0.0, 2.0), help="Added to each read. Repeatable.")
@click.option("--clients", "client_counts", multiple=True, default=(1, 64), help="Connections. Repeatable.")
@click.option("--workload", "workloads", multiple=True, default=list(WORKLOADS), type=click.Choice(list(WORKLOADS)))
@click.option("--seconds", default=5.0, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each server; the median is printed.")
@click.option("--directory", type=click.Path(exists=True, file_okay=False), help="Keeps the data for later runs.")
def disk(
    *,
    data_mb: int,
    cache_mb: int,
    row_bytes: int,
    latencies: Sequence[float],
    client_counts: Sequence[int],
    workloads: Sequence[str],
    seconds: float,
    rounds: int,
    directory: str | None,
) -> None:
    """Measures gets, index lookups, ranges and updates on data beyond the cache."""
    if data_mb < MIN_CACHE_MULTIPLE * cache_mb:
        raise click.UsageError(f"--data-mb must be at least {MIN_CACHE_MULTIPLE} times --cache-mb.")
    rows = (data_mb << 20) // row_bytes
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        slow_disk = SlowDisk(Path(scratch))
        directories = {name: Path(directory or scratch, f"{name}-{rows}x{row_bytes}") for name in products()}
        servers = {}
        for name, data in directories.items():
            if not (loaded := data.with_suffix(".loaded")).exists():
                with _server(name, data, cache_mb) as server:
                    _load(server, rows, row_bytes)
                loaded.touch()
            with patch.dict(os.environ, slow_disk.environment):
                servers[name] = stack.enter_context(_server(name, data, cache_mb))
            with r.connect("127.0.0.1", servers[name].port) as conn:
                TABLE.wait().run(conn)
        click.echo(f"{rows:,} rows of {row_bytes:,} bytes, a cache of {cache_mb} MB\n")
        click.echo("| " + " | ".join(COLUMNS) + " |")
        click.echo("| --- " * len(COLUMNS) + "|")
        for workload in workloads:
            for latency_ms in latencies:
                slow_disk.set_latency(latency_ms)
                for clients in client_counts:
                    measures = {
                        name: partial(_measure, server, directories[name], workload, rows, clients, seconds)
                        for name, server in servers.items()
                    }
                    for name, (rate, *times) in in_turns(measures, rounds).items():
                        cells = " | ".join(f"{value:,.1f}" for value in times)
                        click.echo(f"| {workload} | {latency_ms:g} | {clients} | {name} | {rate:,.0f} | {cells} |")
        slow_disk.set_latency(0)


if __name__ == "__main__":
    disk()
