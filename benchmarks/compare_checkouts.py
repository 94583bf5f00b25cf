"""Cost of queries in two checkouts: python -m benchmarks.compare_checkouts OTHER/src [--pairs N].

Detects differences of a few percent, which separate runs hide in noise. Both servers run throughout. Each pair of
measurements runs them back to back, in alternating order. Prints the median of the pairs' ratios, and their mean with
its standard error.
"""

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


class GeneratedQueries(Sequence[bytes]):
    """An endless sequence of queries, generated on demand."""

    def __init__(self, make: Callable[[int], Any], first: int) -> None:
        self._make = make
        self._numbers = itertools.count(first)

    def __iter__(self) -> Iterator[bytes]:
        return (encode(self._make(number)) for number in self._numbers)

    def __len__(self) -> int:
        return 1

    def __getitem__(self, at: Any) -> Any:
        return encode(self._make(at))


def make_row(number: int) -> dict[str, Any]:
    """A row of 110 bytes."""
    return {"id": number, "name": f"name {number}", "price": number % 100, "text": "x" * 50}


WORKLOADS: Final[dict[str, tuple[Callable[[int], Any], int, int]]] = {
    # name: (query, clients, rows per query)
    "inserts, 64 clients": (lambda n: TABLE.insert(make_row(n)), 64, 1),
    "inserts, one client": (lambda n: TABLE.insert(make_row(n)), 1, 1),
    f"inserts in batches of {BATCH}": (
        lambda n: TABLE.insert([make_row(BATCH * n + at) for at in range(BATCH)]),
        4,
        BATCH,
    ),
    "updates, 64 clients": (lambda n: TABLE.get(n % ROWS).update({"price": n}), 64, 1),
    "gets, 64 clients": (lambda n: TABLE.get(n % ROWS), 64, 1),
    "get_all, 64 clients": (lambda n: TABLE.get_all(n % ROWS), 64, 1),
    "ranges of 20 rows": (lambda n: TABLE.between(n % ROWS, n % ROWS + 20), 8, 20),
    "scans": (lambda n: r.table("scanned").filter({"price": n % 100}).count(), 1, ROWS),
}


@click.command()
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--pairs", default=24, help="Measurements of each server.")
@click.option("--seconds", default=1.0, help="Duration of each measurement.")
@click.option("--only", multiple=True, type=click.Choice(list(WORKLOADS)))
def main(other: Path, pairs: int, seconds: float, only: Sequence[str]) -> None:
    """Prints the CPU time per row of both checkouts, and the overhead of this one."""
    compare(other, pairs, seconds, only)


def compare(other: Path, pairs: int, seconds: float, only: Sequence[str] = (), setup: Any = None) -> None:
    """`setup` is a query that only this checkout's server runs first."""
    other_env = {**os.environ, "PYTHONPATH": str(other.resolve())}
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory) / "this", "--readers", "0", cwd=Path(directory)) as this_server,
        ServerProcess(
            Path(directory) / "other", "--readers", "0", cwd=Path(directory), environment=other_env
        ) as other_server,
    ):
        servers = (other_server, this_server)
        for server in servers:
            with server.connect() as conn:
                r.table_create("docs").run(conn)
                r.table_create("scanned").run(conn)
                r.table("scanned").insert([make_row(number) for number in range(ROWS)]).run(conn)
                TABLE.insert([make_row(-number) for number in range(ROWS)]).run(conn)
                TABLE.insert([make_row(number) for number in range(ROWS)], conflict="replace").run(conn)
        if setup is not None:
            with this_server.connect() as conn:
                r.expr(setup).run(conn)
        first = 10 * ROWS
        for name in only or WORKLOADS:
            make, clients, rows = WORKLOADS[name]
            costs: list[list[float]] = [[], []]
            for pair in range(pairs + 1):
                for at in (0, 1) if pair % 2 else (1, 0):
                    server = servers[at]
                    cost = run(server.port, server.pid, GeneratedQueries(make, first), clients, seconds)
                    first += 10 * cost.operations + clients
                    if pair:  # the first one warms up
                        costs[at].append(cost.cpu_us / rows)
            overheads = [100 * (this_us / other_us - 1) for other_us, this_us in zip(*costs, strict=True)]
            error = statistics.stdev(overheads) / len(overheads) ** 0.5
            click.echo(
                f"{name}: {statistics.median(costs[0]):.1f} → {statistics.median(costs[1]):.1f} µs, "
                f"{statistics.median(overheads):+.1f} % ({statistics.mean(overheads):+.1f} ± {error:.1f})"
            )


if __name__ == "__main__":
    main()
