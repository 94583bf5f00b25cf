"""The cost of `filter` on an indexed field, compared with the query that it should be as cheap as."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user, closed_loop
from benchmarks.scale.serving import REWINDDB, Endpoint, in_turns, products, running

TABLE: Final = r.table("orders")
CACHE_MB: Final = 512
INSERTED_AT_ONCE: Final = 10_000
ROWS_PER_CUSTOMER: Final = 5
CUSTOMERS: Final = range(0, 1000, 10)  # that are looked up in turn
STRIDE: Final = 7919  # a prime, which spreads the rows of one value over the table

CUSTOMER: Final = r.row["customer"]


class Case(NamedTuple):
    """Filters, the queries that they are compared with, and the highest acceptable ratio of their costs."""

    name: str
    filters: list[Any]
    references: list[Any]
    target: float


def _half(field: str) -> Any:
    return TABLE.filter((r.row[field] >= 0) & (r.row[field] < 50)).count()


CASES: Final = (
    Case(
        "5 rows by an object, against get_all",
        [TABLE.filter({"customer": one}) for one in CUSTOMERS],
        [TABLE.get_all(one, index="customer") for one in CUSTOMERS],
        1.5,
    ),
    Case(
        "5 rows by a function, against get_all",
        [TABLE.filter(CUSTOMER.eq(one)) for one in CUSTOMERS],
        [TABLE.get_all(one, index="customer") for one in CUSTOMERS],
        1.5,
    ),
    Case(
        "50 rows of a range, against between",
        [TABLE.filter(CUSTOMER.ge(one) & CUSTOMER.lt(one + 10)) for one in CUSTOMERS],
        [TABLE.between(one, one + 10, index="customer") for one in CUSTOMERS],
        1.5,
    ),
    Case(
        "half by equality, against the scan",
        [TABLE.filter({"paid": 1}).count()],
        [TABLE.filter({"paid_copy": 1}).count()],
        1.2,
    ),
    Case("half by a range, against the scan", [_half("total")], [_half("total_copy")], 1.2),
)


def fill(server: Endpoint, rows: int) -> None:
    """Creates the table. The fields whose names end with `_copy` have no index."""

    def order(number: Any) -> dict[str, Any]:
        spread = number * STRIDE
        values = {"paid": spread % 2, "total": spread % 100}
        copies = {f"{name}_copy": value for name, value in values.items()}
        return {"id": number, "customer": spread % (rows // ROWS_PER_CUSTOMER), "note": "x" * 200, **values, **copies}

    with app_user.connect(server.port) as conn:
        r.table_create("orders", durability="soft").run(conn)
        for start in range(0, rows, INSERTED_AT_ONCE):
            TABLE.insert(r.range(start, min(rows, start + INSERTED_AT_ONCE)).map(order)).run(conn)
        for name in ("customer", "paid", "total"):
            TABLE.index_create(name).run(conn)
        TABLE.index_wait().run(conn)
    server.wait_until_idle()


def median_ms(server: Endpoint, queries: list[Any], seconds: float) -> tuple[float]:
    bodies = [closed_loop.encode(query) for query in queries]
    return (closed_loop.run(server.port, server.pid, bodies, 1, seconds).p50_ms,)


@click.command(help=__doc__)
@click.option("--rows", "sizes", type=click.IntRange(5000), multiple=True, default=(10_000, 100_000), show_default=True)
@click.option("--seconds", default=0.2, show_default=True, help="The duration of one measurement.")
@click.option("--rounds", default=3, show_default=True)
def main(sizes: tuple[int, ...], seconds: float, rounds: int) -> None:
    names = products()
    columns = [f"{name}: {side}, ms" for name in names for side in ("filter", "reference")]
    click.echo("| rows | query | " + " | ".join(columns) + f" | {REWINDDB}: ratio | target |")
    click.echo("| --- " * (len(columns) + 4) + "|")
    for rows in sizes:
        with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
            servers = [stack.enter_context(running(name, Path(directory, name), CACHE_MB)) for name in names]
            for server in servers:
                fill(server, rows)
            for case in CASES:
                sides = [(server, queries) for server in servers for queries in (case.filters, case.references)]
                measures = {name: partial(median_ms, *side, seconds) for name, side in zip(columns, sides, strict=True)}
                times = [figures[0] for figures in in_turns(measures, rounds).values()]
                cells = [f"{rows:,}", case.name, *(f"{one:.3g}" for one in times), f"{times[0] / times[1]:.2f}"]
                click.echo("| " + " | ".join(cells) + f" | {case.target} |")


if __name__ == "__main__":
    main()
