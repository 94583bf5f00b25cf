"""Queries on a table that is much larger than the cache, with and without added disk latency.

Both servers are restarted after loading, and read random rows until their caches are full. Their files are evicted from
the page cache before each measurement. Meanwhile one more connection runs a query that reads nothing, to show how long
others wait. Needs Linux and `cc`.
"""

import base64
import os
import random
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.scale.serving import Endpoint, in_turns, print_comparison, print_header, products, running
from integration.kit.faults.slow_disk import SlowDisk

TABLE: Final = r.table("docs")
MIN_CACHE_MULTIPLE: Final = 10
LOAD_BYTES: Final = 1 << 20  # per insert
LOAD_CLIENTS: Final = 4
WARMING_CLIENTS: Final = 64
GROUP_ROWS: Final = 5  # rows with the same index key, far apart in the table
RANGE_ROWS: Final = 50
QUERIES_PER_S: Final = 40_000  # prepared for each measurement, with new keys, since repeated ones would be cached
BYSTANDER_PAUSE_S: Final = 0.02
WORDS: Final = 300  # in the vocabulary of compressible rows, which LZ4 shrinks to about half
FIRST, SECOND = 987_654_321, 987_654_322  # placeholders for the numbers of a query

WORKLOADS: Final[dict[str, tuple[Any, Callable[[int, int], tuple[int, ...]]]]] = {
    "get": (TABLE.get(FIRST), lambda key, rows: (key,)),
    "lookup": (TABLE.get_all(FIRST, index="group"), lambda key, rows: (key % (rows // GROUP_ROWS),)),
    "range": (TABLE.between(FIRST, SECOND).pluck("id"), lambda key, rows: (key, key + RANGE_ROWS)),
    "update": (TABLE.get(FIRST).update({"n": r.row["n"] + 1}), lambda key, rows: (key,)),
}
"""Each query, and its numbers for a random key."""


def _queries(workload: str, rows: int, count: int) -> list[bytes]:
    """Fills in a template, since the driver takes longer to encode a query than a server takes to run it."""
    query, numbers = WORKLOADS[workload]
    template = encode(query).replace(b"%d" % FIRST, b"%d").replace(b"%d" % SECOND, b"%d")
    return [template % numbers(key, rows) for key in random.choices(range(rows), k=count)]


def _inserts(rows: int, row_bytes: int, is_compressible: bool) -> Iterator[bytes]:
    template = encode(TABLE.insert([FIRST], durability="soft")).replace(b"%d" % FIRST, b"%b")
    words = [os.urandom(random.randint(2, 6)).hex().encode() for _ in range(WORDS)]
    prose = b" ".join(random.choices(words, k=LOAD_BYTES))
    step = max(1, LOAD_BYTES // row_bytes)
    for first in range(0, rows, step):
        size = step * row_bytes
        if is_compressible:
            texts = prose[(at := random.randrange(len(prose) - size)) : at + size]
        else:
            texts = base64.b64encode(os.urandom(size * 3 // 4 + 3))
        yield template % b",".join(
            b'{"id":%d,"group":%d,"n":0,"text":"%b"}' % (key, key % (rows // GROUP_ROWS), texts[at : at + row_bytes])
            for key, at in zip(range(first, rows), range(0, size, row_bytes), strict=False)
        )


def _load(product: str, directory: Path, cache_mb: int, rows: int, row_bytes: int, is_compressible: bool) -> None:
    """Fills the table, unless an earlier run has done so."""
    loaded = directory.with_suffix(".loaded")
    if loaded.exists():
        return
    began_s = time.perf_counter()
    with running(product, directory, cache_mb) as server, app_user.connect(server.port) as conn:
        r.table_create("docs").run(conn)
        TABLE.index_create("group").run(conn)
        TABLE.index_wait().run(conn)
        batch_count = -(-rows // max(1, LOAD_BYTES // row_bytes))
        run(*server, _inserts(rows, row_bytes, is_compressible), LOAD_CLIENTS, 0, count=batch_count)
        TABLE.sync().run(conn)
        if (count := TABLE.count().run(conn)) != rows:
            raise click.ClickException(f"{product} has {count:,} rows after loading {rows:,}.")
    loaded.touch()
    click.echo(f"Loaded {product} in {time.perf_counter() - began_s:.0f} s.", err=True)


def _evict(directory: Path) -> None:
    """Removes a directory's files from the page cache."""
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:  # compactions delete files
            os.fdatasync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _measure(
    server: Endpoint, directory: Path, workload: str, rows: int, clients: int, seconds: float
) -> tuple[float, ...]:
    """Returns (queries per second, CPU µs per query, p99 in ms, the bystander's median wait in ms)."""
    queries = _queries(workload, rows, int(QUERIES_PER_S * seconds))
    server.wait_until_idle()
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
    return cost.per_second, cost.cpu_us, cost.p99_ms, waits[len(waits) // 2]


@click.command()
@click.option("--data-mb", default=5120, help="The size of the table.")
@click.option("--cache-mb", default=512, help="The cache of each server: at most a tenth of the table.")
@click.option("--row-bytes", default=4000, help="The size of a row.")
@click.option("--compressible", "is_compressible", is_flag=True, help="Rows of words instead of random text.")
@click.option("--latency-ms", "latencies", multiple=True, default=(0.0, 2.0), help="Added to each read. Repeatable.")
@click.option("--clients", "client_counts", multiple=True, default=(64,), help="Connections. Repeatable.")
@click.option("--workload", "workloads", multiple=True, default=list(WORKLOADS), type=click.Choice(list(WORKLOADS)))
@click.option("--seconds", default=2.0, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each server; the median is printed.")
@click.option("--directory", type=click.Path(exists=True, file_okay=False), help="Keeps the data for later runs.")
def disk(
    *,
    data_mb: int,
    cache_mb: int,
    row_bytes: int,
    is_compressible: bool,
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
        kind = f"{rows}x{row_bytes}{'-words' if is_compressible else ''}"
        directories = {name: Path(directory or scratch, f"{name}-{kind}") for name in products()}
        load = partial(_load, cache_mb=cache_mb, rows=rows, row_bytes=row_bytes, is_compressible=is_compressible)
        with ThreadPoolExecutor() as pool:
            list(pool.map(load, directories, directories.values()))
        servers = {}
        for name, data in directories.items():
            with patch.dict(os.environ, slow_disk.environment):
                servers[name] = stack.enter_context(running(name, data, cache_mb))
            with r.connect("127.0.0.1", servers[name].port) as conn:
                TABLE.wait().run(conn)
            cached_rows = (cache_mb << 20) // row_bytes
            run(*servers[name], _queries("get", rows, cached_rows), WARMING_CLIENTS, 0, count=cached_rows)
        text = "compressible" if is_compressible else "incompressible"
        click.echo(f"With {rows:,} {text} rows of {row_bytes:,} bytes, and a cache of {cache_mb} MB:\n")
        print_header(("query", "added ms", "clients"), ("per s", "CPU µs", "p99 ms", "other query, ms"), servers)
        for workload in workloads:
            for latency_ms in latencies:
                slow_disk.set_latency(latency_ms)
                for clients in client_counts:
                    measures = {
                        name: partial(_measure, server, directories[name], workload, rows, clients, seconds)
                        for name, server in servers.items()
                    }
                    print_comparison((workload, f"{latency_ms:g}", str(clients)), in_turns(measures, rounds))
        slow_disk.set_latency(0)


if __name__ == "__main__":
    disk()
