"""Costs and stalls with a database for each customer: python -m benchmarks.many_tables.

Three members have TLS and an encrypted vault. A customer has a user, and ten tables with two indexes and three rows.
The election timeout is the default one, and an election fails the run.
"""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path

import click

from benchmarks.tables import print_columns, print_row
from integration.kit.customers import Cost, Customers, measure
from integration.kit.deployed.deployment import Deployment


def _measure_all(tables: int) -> dict[str, Cost]:
    with (
        tempfile.TemporaryDirectory() as scratch,
        closing(Deployment(Path(scratch), is_proxied=False, has_web=True, election_timeout_ms=None)) as deployment,
    ):
        customers = Customers(deployment.deploy())
        customers.grow(tables)
        elections = customers.elections()
        costs = {name: measure(deployment.members, action) for name, action in customers.operations().items()}
        if customers.elections() != elections:
            raise click.ClickException(f"The operations on {tables} tables caused an election.")
        return costs


@click.command(help=__doc__)
@click.option("--tables", "sizes", default="300,3000", help="Numbers of tables, each at least 30.")
def main(sizes: str) -> None:
    costs = {int(size): _measure_all(int(size)) for size in sizes.split(",")}
    print_columns("operation", *(f"{what}: {size:,} tables" for what in ("CPU s", "stall, ms") for size in costs))
    for name in next(iter(costs.values())):
        row = [of_size[name] for of_size in costs.values()]
        print_row(name, *(cost.cpu_ms / 1000 for cost in row), *(round(cost.stall_ms) for cost in row))


if __name__ == "__main__":
    main()
