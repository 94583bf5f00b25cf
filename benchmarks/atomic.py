"""The server's CPU time for atomic queries and unique indexes: python -m benchmarks.atomic [--baseline OTHER/src].

The variants with and without the feature run in turns on one server, and the result is the median of the pairs' ratios.
With a checkout that lacks these features, it also measures what other queries lose while one table uses them.
"""

import itertools
import statistics
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from benchmarks.compare_checkouts import compare
from rewinddb.app.server_process import ServerProcess

ACCOUNTS: Final = r.table("accounts")
DISTINCT_QUERIES: Final = 500
CONSTRAINED: Final = r.table("constrained")
CONSTRAIN: Final = [
    r.table_create("constrained"),
    CONSTRAINED.index_create("name", unique=True),
    CONSTRAINED.index_create("expires"),
    CONSTRAINED.config().update({"expiry": {"index": "expires"}}),
]


def add(key: int, amount: int) -> Any:
    return ACCOUNTS.get(key).update(lambda row: {"balance": row["balance"] + amount})


def transfer(source: int, target: int) -> Any:
    entry = r.table("ledger").insert({"source": source, "target": target, "amount": 1})
    return r.branch(ACCOUNTS.get(source)["balance"] >= 1, [add(source, -1), add(target, 1), entry], r.error("no funds"))


def report(name: str, server: ServerProcess, make: Callable[[bool], list[bytes]], pairs: int, clients: int) -> None:
    """`make(True)` returns the queries of one measurement with the feature."""
    costs: tuple[list[float], list[float]] = ([], [])
    for pair in range(pairs + 1):
        for has_feature in (False, True) if pair % 2 else (True, False):
            bodies = make(has_feature)
            cost = run(server.port, server.pid, bodies, clients, 0, len(bodies))
            if pair:  # the first pair warms up
                costs[has_feature].append(cost.cpu_us)
    ratio = statistics.median(feature / plain for plain, feature in zip(*costs, strict=True))
    plain_us, feature_us = map(statistics.median, costs)
    click.echo(f"{name}: {plain_us:.0f} µs without, {feature_us:.0f} µs with, ratio {ratio:.2f}")


@click.command()
@click.option("--pairs", default=15, help="Measurements of each variant.")
@click.option("--queries", default=2000, help="Queries per measurement.")
@click.option("--clients", default=16, help="Concurrent connections.")
@click.option("--accounts", default=10_000, help="Rows in the table.")
@click.option("--baseline", type=click.Path(exists=True, path_type=Path), help="`src` of a checkout without them.")
@click.option("--seconds", default=1.0, help="Duration of each measurement against the baseline.")
def main(pairs: int, queries: int, clients: int, accounts: int, baseline: Path | None, seconds: float) -> None:
    """Prints the CPU time per query, without and with each feature, and the ratio."""
    workloads: dict[str, Callable[[int], Any]] = {
        "transfer": lambda number: transfer(number * 7 % accounts, (number * 13 + 1) % accounts),
        "transfer between the same two rows": lambda number: transfer(0, 1),
        "update of one row": lambda number: add(number % accounts, 1),
    }
    numbers = itertools.count()

    def repeat(make: Callable[[int], Any], is_atomic: bool) -> list[bytes]:
        options = {"atomic": True} if is_atomic else {}
        distinct = [encode(make(number), **options) for number in range(DISTINCT_QUERIES)]
        return [distinct[number % DISTINCT_QUERIES] for number in range(queries)]

    def inserts(is_unique: bool) -> list[bytes]:
        table = CONSTRAINED if is_unique else r.table("indexed")
        return [encode(table.insert({"name": f"name {next(numbers)}"})) for _ in range(queries)]

    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory) / "data", "--readers", "0") as server,
    ):
        with server.connect() as conn:
            r.expr([*map(r.table_create, ("accounts", "ledger", "indexed")), CONSTRAIN]).run(conn)
            r.expr([r.table("indexed").index_create(name) for name in ("name", "expires")]).run(conn)
            ACCOUNTS.insert(r.range(accounts).map(lambda key: {"id": key, "balance": 10**9})).run(conn)
        for name, make in workloads.items():
            report(f"atomic {name}", server, partial(repeat, make), pairs, clients)
        report("unique index, insert of one row", server, inserts, pairs, clients)
    if baseline is not None:
        click.echo("Queries that use none of these features, compared with the baseline:")
        compare(baseline, pairs, seconds, setup=CONSTRAIN)


if __name__ == "__main__":
    main()
