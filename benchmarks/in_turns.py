"""What writes cost this checkout and another one, in turns: python -m benchmarks.in_turns OTHER/src [--pairs N].

For changes that cost a few per cent at most, which separate runs do not show. One rule: both servers run all the time.
Each pair of measurements asks one right after the other, and the order changes from pair to pair. What is told is the
median of the pairs' ratios, with their mean and its standard error.
"""

from __future__ import annotations

import itertools
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from rewinddb.app.server_process import ServerProcess

ROWS: Final = 2000
BATCH: Final = 200
TABLE: Final = r.table("docs")


class Fresh(Sequence[bytes]):
    """Queries for as long as somebody asks, each made when it is its turn."""

    def __init__(self, make: Callable[[int], Any], first: int) -> None:
        self._make = make
        self._numbers = itertools.count(first)

    def __iter__(self) -> Iterator[bytes]:
        return (encode(self._make(number)) for number in self._numbers)

    def __len__(self) -> int:
        return 1

    def __getitem__(self, at: Any) -> Any:
        return encode(self._make(at))


def row(number: int) -> dict[str, Any]:
    """A row of 110 bytes."""
    return {"id": number, "name": f"name {number}", "price": number % 100, "text": "x" * 50}


WORKLOADS: Final[dict[str, tuple[Callable[[int], Any], int, int]]] = {
    # name: (query, clients, rows of each)
    "inserts, 64 clients": (lambda n: TABLE.insert(row(n)), 64, 1),
    "inserts, one client": (lambda n: TABLE.insert(row(n)), 1, 1),
    f"inserts in batches of {BATCH}": (lambda n: TABLE.insert([row(BATCH * n + at) for at in range(BATCH)]), 4, BATCH),
    "updates, 64 clients": (lambda n: TABLE.get(n % ROWS).update({"price": n}), 64, 1),
}


@click.command()
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--pairs", default=24, help="Measurements of each server.")
@click.option("--seconds", default=1.0, help="Of each.")
@click.option("--only", multiple=True, type=click.Choice(list(WORKLOADS)))
def main(other: Path, pairs: int, seconds: float, only: Sequence[str]) -> None:
    """Prints the CPU time per row of both, and what this checkout takes more."""
    there = {**os.environ, "PYTHONPATH": str(other.resolve())}
    with (
        tempfile.TemporaryDirectory() as folder,
        ServerProcess(Path(folder) / "here", "--readers", "0", cwd=Path(folder)) as here,
        ServerProcess(Path(folder) / "there", "--readers", "0", cwd=Path(folder), environment=there) as another,
    ):
        servers = (another, here)
        for server in servers:
            with server.connect() as conn:
                r.table_create("docs").run(conn)
                TABLE.insert([row(-number) for number in range(ROWS)]).run(conn)
                TABLE.insert([row(number) for number in range(ROWS)], conflict="replace").run(conn)
        first = 10 * ROWS
        for name in only or WORKLOADS:
            make, clients, rows = WORKLOADS[name]
            costs: list[list[float]] = [[], []]
            for pair in range(pairs + 1):
                for at in (0, 1) if pair % 2 else (1, 0):
                    server = servers[at]
                    cost = run(server.port, server.pid, Fresh(make, first), clients, seconds)
                    first += 10 * cost.operations + clients
                    if pair:  # the first one warms up
                        costs[at].append(cost.cpu_us / rows)
            more = [100 * (mine / others - 1) for others, mine in zip(*costs, strict=True)]
            error = statistics.stdev(more) / len(more) ** 0.5
            click.echo(
                f"{name}: {statistics.median(costs[0]):.1f} → {statistics.median(costs[1]):.1f} µs, "
                f"{statistics.median(more):+.1f} % ({statistics.mean(more):+.1f} ± {error:.1f})"
            )


if __name__ == "__main__":
    main()
