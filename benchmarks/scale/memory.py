"""Queries on a table that fits in the cache, and the delay that a query of very many terms causes."""

from __future__ import annotations

import random
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.bytecodes import bytecodes
from benchmarks.closed_loop import encode, run
from benchmarks.operations import OPERATIONS, Operation, load
from benchmarks.scale.serving import REWINDDB, Endpoint, in_turns, print_comparison, print_header, products, running
from rewinddb.reql.compiler import MAX_TERMS

CACHE_MB: Final = 512
MEASURED: Final = ("point get, 64 clients", "map and sum", "group and count", "group and sum")
FREEING_S: Final = 3.0  # the query's tree is freed after its response


def _measure(server: Endpoint, operation: Operation, bodies: Any, rows: int, seconds: float) -> tuple[float, float]:
    """Returns the units per second, and the CPU µs of one."""
    server.wait_until_idle()
    cost, units = run(*server, bodies, operation.connections, seconds), operation.units(rows)
    return cost.per_second * units, cost.cpu_us / units


def _longest_delay_ms(server: Endpoint, terms: int) -> float:
    """The longest that `r.expr(1)` takes while another client's query of about this many terms runs."""
    sums = b"[2,[%b]]" % b",".join(b"[24,[%d,1]]" % random.randrange(100) for _ in range(100))
    body = encode(r.expr([7]).count()).replace(b"7", b",".join([sums] * (terms // 301)))
    longest_s = 0.0
    with app_user.connect(server.port) as conn, ProcessPoolExecutor(1) as pool:
        query = pool.submit(run, *server, [body], 1, 0, count=1)
        running_at_s = time.perf_counter()
        while (began_s := time.perf_counter()) < running_at_s + FREEING_S:
            r.expr(1).run(conn)
            longest_s = max(longest_s, time.perf_counter() - began_s)
            if not query.done():
                running_at_s = time.perf_counter()
            time.sleep(0.005)
        query.result()
    return longest_s * 1000


@click.command()
@click.option("--rows", default=50_000, help="Rows of 1.1 KB.")
@click.option("--seconds", default=1.5, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each server; the median is printed.")
@click.option("--terms", default=MAX_TERMS - 1000, help="The size of the large query.")
@click.pass_context
def memory(context: click.Context, rows: int, seconds: float, rounds: int, terms: int) -> None:
    """Measures cached gets, aggregations, and the delay beside a query near the limit of terms."""
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        servers = {name: stack.enter_context(running(name, Path(scratch, name), CACHE_MB)) for name in products()}
        for server in servers.values():
            with app_user.connect(server.port) as conn:
                r.table_create("docs", durability="soft").run(conn)
            load(server, rows)
        print_header(("query", "unit"), ("per s", "CPU µs"), servers)
        for operation in OPERATIONS:
            if operation.name in MEASURED:
                arguments = operation, operation.bodies(rows), rows, seconds
                measures = {name: partial(_measure, server, *arguments) for name, server in servers.items()}
                print_comparison((operation.name, operation.unit), in_turns(measures, rounds))
        delay_ms = _longest_delay_ms(servers[REWINDDB], terms)
        click.echo(f"\nA query of {terms:,} terms delays another client of {REWINDDB} by at most {delay_ms:.0f} ms.")
    context.invoke(bytecodes)


if __name__ == "__main__":
    memory()
