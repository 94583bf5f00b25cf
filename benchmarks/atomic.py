"""Compares the server's CPU time for atomic and plain queries: python -m benchmarks.atomic [--pairs N].

Both variants run in turns on one server, and the result is the median of the pairs' ratios. What other queries lose
is measured by `benchmarks.compare_checkouts`.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from rewinddb.app.server_process import ServerProcess

ACCOUNTS: Final = r.table("accounts")
DISTINCT_QUERIES: Final = 500


def add(key: int, amount: int) -> Any:
    return ACCOUNTS.get(key).update(lambda row: {"balance": row["balance"] + amount})


def transfer(source: int, target: int) -> Any:
    entry = r.table("ledger").insert({"source": source, "target": target, "amount": 1})
    return r.branch(ACCOUNTS.get(source)["balance"] >= 1, [add(source, -1), add(target, 1), entry], r.error("no funds"))


@click.command()
@click.option("--pairs", default=15, help="Measurements of each variant.")
@click.option("--queries", default=2000, help="Queries per measurement.")
@click.option("--clients", default=16, help="Concurrent connections.")
@click.option("--accounts", default=10_000, help="Rows in the table.")
def main(pairs: int, queries: int, clients: int, accounts: int) -> None:
    """Prints the CPU time per query, plain and atomic, and the ratio."""
    workloads: dict[str, Callable[[int], Any]] = {
        "transfer": lambda number: transfer(number * 7 % accounts, (number * 13 + 1) % accounts),
        "transfer between the same two rows": lambda number: transfer(0, 1),
        "update of one row": lambda number: add(number % accounts, 1),
    }
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory) / "data", "--readers", "0") as server,
    ):
        with server.connect() as conn:
            r.expr([r.table_create("accounts"), r.table_create("ledger")]).run(conn)
            ACCOUNTS.insert(r.range(accounts).map(lambda key: {"id": key, "balance": 10**9})).run(conn)
        for name, make in workloads.items():
            terms = [make(number) for number in range(DISTINCT_QUERIES)]
            variants = [[encode(term, **options) for term in terms] for options in ({}, {"atomic": True})]
            costs: tuple[list[float], list[float]] = ([], [])
            for pair in range(pairs + 1):
                for at in (0, 1) if pair % 2 else (1, 0):
                    bodies = [variants[at][number % DISTINCT_QUERIES] for number in range(queries)]
                    cost = run(server.port, server.pid, bodies, clients, 0, queries)
                    if pair:  # the first pair warms up
                        costs[at].append(cost.cpu_us)
            ratio = statistics.median(atomic / plain for plain, atomic in zip(*costs, strict=True))
            plain_us, atomic_us = map(statistics.median, costs)
            click.echo(f"{name}: {plain_us:.0f} µs plain, {atomic_us:.0f} µs atomic, ratio {ratio:.2f}")


if __name__ == "__main__":
    main()
