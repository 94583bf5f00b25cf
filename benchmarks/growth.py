"""How the cost of an operation grows with the table: python -m benchmarks.growth [--most ROWS] [--plot FILE.svg].

One server with a table that gets ten times as many rows at each step, and one whose table stays at 10,000: at each size
both do the same point gets, updates, inserts, ranges and index reads of rows all over their tables, in turns. One rule:
what counts is how many times as much the larger table costs as the small one in the same minutes, as no machine is as
fast in one minute as in another. The plot needs matplotlib (`pip install '.[plots]'`).
"""

from __future__ import annotations

import contextlib
import math
import random
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
import orjson
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from benchmarks.operations import key
from rewinddb.app.server_process import ServerProcess

FIRST = 10_000
BATCH = 500
PER_GROUP = 10
LOAD_PARTS = 20
QUERIES = 50_000  # different ones: with fifty rows each, two million rows of the largest table
CLIENTS = 16
WARM_UPS = 2  # what was asked for twice is kept closer at hand
ROUNDS = 7
HOLE = "where the rows of a batch go"
TABLE = r.table("rows")


def row(number: int) -> dict[str, Any]:
    """A small row: ten share a group, and are far from each other in the table."""
    return {"id": key(number), "group": number // PER_GROUP, "visits": 0, "text": key(number) * 4}


class Fresh(Sequence[bytes]):
    """Inserts of rows that are not there yet, for as long as somebody asks."""

    def __init__(self, first: int) -> None:
        self._next = first

    def __len__(self) -> int:
        return 1 << 30

    def __getitem__(self, at: Any) -> Any:
        self._next += 1
        return encode(TABLE.insert({**row(self._next), "id": "+" + key(self._next)}))

    def __iter__(self) -> Iterator[bytes]:
        while True:
            yield self[0]


OPERATIONS: dict[str, Callable[[int], Any]] = {
    "point get": lambda n: TABLE.get(key(n)),
    "range of 50": lambda n: TABLE.between(key(n), r.maxval).order_by(index="id").limit(50),
    "index read of 10": lambda n: TABLE.get_all(n // PER_GROUP, index="group"),
    # Behind the reads: a small table's rows are updated so often that reads of many have to pass old ones by.
    "update": lambda n: TABLE.get(key(n)).update({"visits": r.row["visits"] + 1}),
}


@dataclass(frozen=True, slots=True)
class Growth:
    """CPU microseconds of an operation on a table, in its first seconds, and how many times those of a small table."""

    cpu_us: float
    times: float
    first_us: float


def create_table(server: ServerProcess, name: str = "rows") -> None:
    with server.connect() as conn:
        r.table_create(name).run(conn)
        r.table(name).index_create("group").run(conn)
        r.table(name).index_wait("group").run(conn)


def fill(server: ServerProcess, first: int, most: int, name: str = "rows") -> float:
    """Inserts rows [first, most); the server's CPU seconds."""

    class Batches(Sequence[bytes]):
        def __len__(self) -> int:
            return (most - first + BATCH - 1) // BATCH

        def __getitem__(self, at: Any) -> Any:
            if at >= len(self):
                raise IndexError(at)
            begin = first + at * BATCH
            rows = [orjson.dumps(row(number)) for number in range(begin, min(begin + BATCH, most))]
            return before + b",".join(rows) + behind  # rows without arrays are their own ReQL

    before, behind = encode(r.table(name).insert([HOLE]), durability="soft").split(b'"%s"' % HOLE.encode())

    bodies = Batches()
    return run(server.port, server.pid, bodies, 2, 0, count=len(bodies)).cpu_s


def load(server: ServerProcess, beside: ServerProcess, first: int, most: int) -> Growth:
    """Inserts rows [first, most) in parts, and between them FIRST rows into new tables of `beside`."""
    size = max(FIRST, (most - first) // LOAD_PARTS)
    costs, small = [], []
    for begin in range(first, most, size):
        create_table(beside, "new")
        small.append(fill(beside, 0, FIRST, "new") / FIRST)
        with beside.connect() as conn:
            r.table_drop("new").run(conn)
        end = min(begin + size, most)
        costs.append(fill(server, begin, end) / (end - begin))
    cpu_us = statistics.fmean(costs) * 1e6
    return Growth(cpu_us, cpu_us / statistics.fmean(small) / 1e6, costs[0] * 1e6)


def measure(server: ServerProcess, beside: ServerProcess, rows: int, seconds: float) -> dict[str, Growth]:
    """Each operation on a table of so many rows, beside one of FIRST."""
    dice = random.Random(rows)
    found = {}
    for name, make in OPERATIONS.items():
        large, small = ([encode(make(dice.randrange(most))) for _ in range(QUERIES)] for most in (rows, FIRST))
        found[name] = compare(server, beside, large, small, seconds)
    found["insert"] = compare(server, beside, Fresh(rows), Fresh(FIRST), seconds)
    return found


def compare(
    server: ServerProcess, beside: ServerProcess, large: Sequence[bytes], small: Sequence[bytes], seconds: float
) -> Growth:
    """Both servers in turns, once each was asked everything there is to ask, if that has an end."""
    sides = ((server, large), (beside, small))
    first_us = run(server.port, server.pid, large, CLIENTS, seconds).cpu_us
    for side, bodies in sides:
        for _ in range(WARM_UPS if isinstance(bodies, list) else 0):
            run(side.port, side.pid, bodies, CLIENTS, 0, count=len(bodies))
    costs, times = [], []
    for _ in range(ROUNDS):
        for _, bodies in sides:
            if isinstance(bodies, list):
                random.shuffle(bodies)  # a round does not come to the last ones
        cpu_us, small_us = (run(side.port, side.pid, bodies, CLIENTS, seconds).cpu_us for side, bodies in sides)
        costs.append(cpu_us)
        times.append(cpu_us / small_us)
    return Growth(statistics.median(costs), statistics.median(times), first_us)


def draw(found: dict[int, dict[str, Growth]], path: Path) -> None:
    """A plot of how many times as much the larger tables cost, and of the logarithm."""
    import matplotlib

    matplotlib.use("svg")
    matplotlib.rcParams["svg.hashsalt"] = "growth"
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(figsize=(7, 4.2))
    sizes = [FIRST, *sorted(found)]
    for name in next(iter(found.values())):
        axes.plot(sizes, [1.0, *(found[size][name].times for size in sizes[1:])], marker="o", label=name)
    axes.plot(sizes, [logarithm(size) for size in sizes], linestyle="--", color="black", label="the logarithm")
    axes.set_xscale("log")
    axes.set_xlabel("rows in the table")
    axes.set_ylabel(f"CPU per operation, {FIRST:,} rows = 1")
    axes.set_ylim(bottom=0)
    axes.grid(True, which="major", alpha=0.25)
    axes.legend(frameon=False, fontsize=8, ncols=2)
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})


def logarithm(rows: int) -> float:
    """How many times that of FIRST rows."""
    return math.log(rows) / math.log(FIRST)


@click.command()
@click.option("--most", default=1_000_000, help="Rows of the largest table; 10,000,000 takes half an hour.")
@click.option("--seconds", default=1.0, help="How long a round of an operation lasts.")
@click.option("--cache-bytes", default="auto", help="Memory for cached rows.")
@click.option("--folder", type=click.Path(path_type=Path), help="Where the data go; else a temporary folder.")
@click.option("--plot", type=click.Path(path_type=Path), help="Draws the figures into this SVG file.")
def main(most: int, seconds: float, cache_bytes: str, folder: Path | None, plot: Path | None) -> None:
    """Prints a line per size and operation: CPU microseconds, how many times a small table's, and those at first."""
    if plot is not None:
        import matplotlib  # noqa: F401  what is missing is told before half an hour of measuring
    found: dict[int, dict[str, Growth]] = {}
    flags = ("--cache-bytes", cache_bytes, "--log-level", "error")
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        server, beside = (stack.enter_context(ServerProcess(data / name, *flags)) for name in ("data", "beside"))
        create_table(server)
        fill(server, 0, FIRST)
        size = FIRST
        while size * 10 <= most:
            create_table(beside)
            fill(beside, 0, FIRST)
            loaded = load(server, beside, size, size * 10)
            size *= 10
            click.echo(f"{size:,} rows; the logarithm is {logarithm(size):.2f} times that of {FIRST:,}")
            found[size] = {**measure(server, beside, size, seconds), "load, per row": loaded}
            for name, cost in found[size].items():
                click.echo(
                    f"  {name:17} {cost.cpu_us:6.1f} µs, {cost.times:.2f} times; at first {cost.first_us:.0f} µs"
                )
            with beside.connect() as conn:
                r.table_drop("rows").run(conn)
    if plot is not None:
        draw(found, plot)
        click.echo(f"drawn: {plot}")


if __name__ == "__main__":
    main()
