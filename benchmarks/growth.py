"""Cost per operation by table size: python -m benchmarks.growth [--most ROWS] [--plot FILE.svg].

One server's table grows tenfold at each step; a baseline server's stays at 10,000 rows. At each size both run the same
point gets, updates, inserts, range scans and index reads on random keys, in alternating rounds. The result is the ratio
of their costs, because a machine's speed varies from minute to minute. The plot needs matplotlib (`pip install
'.[plots]'`).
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
from benchmarks.load.dataset import key
from benchmarks.tables import print_columns, print_row
from rewinddb.app.server_process import ServerProcess

BASELINE_ROWS = 10_000
BATCH = 500
PER_GROUP = 10
LOAD_PARTS = 20
QUERIES = 50_000  # distinct queries; at 50 rows each, they touch two million rows of the largest table
CLIENTS = 16
WARM_UPS = 2  # the cache promotes rows that were read twice
ROUNDS = 7
PLACEHOLDER = "where the rows of a batch go"
TABLE = r.table("rows")


def make_row(number: int) -> dict[str, Any]:
    """Returns a small row. Ten rows share a group and are far apart in key order."""
    return {"id": key(number), "group": number // PER_GROUP, "visits": 0, "text": key(number) * 4}


class NewRowInserts(Sequence[bytes]):
    """An endless sequence of inserts of new rows."""

    def __init__(self, first: int) -> None:
        self._next = first

    def __len__(self) -> int:
        return 1 << 30

    def __getitem__(self, at: Any) -> Any:
        self._next += 1
        return encode(TABLE.insert({**make_row(self._next), "id": "+" + key(self._next)}))

    def __iter__(self) -> Iterator[bytes]:
        while True:
            yield self[0]


OPERATIONS: dict[str, Callable[[int], Any]] = {
    "point get": lambda n: TABLE.get(key(n)),
    "range of 50": lambda n: TABLE.between(key(n), r.maxval).order_by(index="id").limit(50),
    "index read of 10": lambda n: TABLE.get_all(n // PER_GROUP, index="group"),
    # After the reads: updates leave many old row versions in a small table, which range scans would have to skip.
    "update": lambda n: TABLE.get(key(n)).update({"visits": r.row["visits"] + 1}),
}


@dataclass(frozen=True, slots=True)
class Growth:
    """CPU microseconds per operation, their ratio to the baseline, and their value with cold caches."""

    cpu_us: float
    ratio: float
    cold_us: float


def create_table(server: ServerProcess, name: str = "rows") -> None:
    with server.connect() as conn:
        r.table_create(name).run(conn)
        r.table(name).index_create("group").run(conn)
        r.table(name).index_wait("group").run(conn)


def fill(server: ServerProcess, first: int, stop: int, name: str = "rows") -> float:
    """Inserts rows [first, stop) and returns the server's CPU seconds."""

    class Batches(Sequence[bytes]):
        def __len__(self) -> int:
            return (stop - first + BATCH - 1) // BATCH

        def __getitem__(self, at: Any) -> Any:
            if at >= len(self):
                raise IndexError(at)
            begin = first + at * BATCH
            rows = [orjson.dumps(make_row(number)) for number in range(begin, min(begin + BATCH, stop))]
            return prefix + b",".join(rows) + suffix  # a row without arrays is a valid ReQL term

    prefix, suffix = encode(r.table(name).insert([PLACEHOLDER]), durability="soft").split(
        b'"%s"' % PLACEHOLDER.encode()
    )

    bodies = Batches()
    return run(server.port, server.pid, bodies, 2, 0, count=len(bodies)).cpu_s


def load(server: ServerProcess, baseline: ServerProcess, first: int, stop: int) -> Growth:
    """Inserts rows [first, stop) in parts, alternating with loads of BASELINE_ROWS into new tables of `baseline`."""
    size = max(BASELINE_ROWS, (stop - first) // LOAD_PARTS)
    costs, small = [], []
    for begin in range(first, stop, size):
        create_table(baseline, "new")
        small.append(fill(baseline, 0, BASELINE_ROWS, "new") / BASELINE_ROWS)
        with baseline.connect() as conn:
            r.table_drop("new").run(conn)
        end = min(begin + size, stop)
        costs.append(fill(server, begin, end) / (end - begin))
    cpu_us = statistics.fmean(costs) * 1e6
    return Growth(cpu_us, cpu_us / statistics.fmean(small) / 1e6, costs[0] * 1e6)


def measure(server: ServerProcess, baseline: ServerProcess, rows: int, seconds: float) -> dict[str, Growth]:
    """Measures each operation on a table of `rows` rows against the baseline."""
    rng = random.Random(rows)
    results = {}
    for name, make in OPERATIONS.items():
        large, small = ([encode(make(rng.randrange(size))) for _ in range(QUERIES)] for size in (rows, BASELINE_ROWS))
        results[name] = compare(server, baseline, large, small, seconds)
    results["insert"] = compare(server, baseline, NewRowInserts(rows), NewRowInserts(BASELINE_ROWS), seconds)
    return results


def compare(
    server: ServerProcess, baseline: ServerProcess, large: Sequence[bytes], small: Sequence[bytes], seconds: float
) -> Growth:
    """Measures both servers alternately, after warming them up with all queries if the list is finite."""
    sides = ((server, large), (baseline, small))
    cold_us = run(server.port, server.pid, large, CLIENTS, seconds).cpu_us
    for side, bodies in sides:
        for _ in range(WARM_UPS if isinstance(bodies, list) else 0):
            run(side.port, side.pid, bodies, CLIENTS, 0, count=len(bodies))
    costs, ratios = [], []
    for _ in range(ROUNDS):
        for _, bodies in sides:
            if isinstance(bodies, list):
                random.shuffle(bodies)  # a round ends before the list does
        cpu_us, small_us = (run(side.port, side.pid, bodies, CLIENTS, seconds).cpu_us for side, bodies in sides)
        costs.append(cpu_us)
        ratios.append(cpu_us / small_us)
    return Growth(statistics.median(costs), statistics.median(ratios), cold_us)


def draw(results: dict[int, dict[str, Growth]], path: Path) -> None:
    """Plots the cost ratios by table size, with logarithmic growth for comparison."""
    import matplotlib

    matplotlib.use("svg")
    matplotlib.rcParams["svg.hashsalt"] = "growth"
    from matplotlib import pyplot

    figure, axes = pyplot.subplots(figsize=(7, 4.2))
    sizes = [BASELINE_ROWS, *sorted(results)]
    for name in next(iter(results.values())):
        axes.plot(sizes, [1.0, *(results[size][name].ratio for size in sizes[1:])], marker="o", label=name)
    axes.plot(sizes, [logarithm(size) for size in sizes], linestyle="--", color="black", label="the logarithm")
    axes.set_xscale("log")
    axes.set_xlabel("rows in the table")
    axes.set_ylabel(f"CPU per operation, {BASELINE_ROWS:,} rows = 1")
    axes.set_ylim(bottom=0)
    axes.grid(visible=True, which="major", alpha=0.25)
    axes.legend(frameon=False, fontsize=8, ncols=2)
    figure.tight_layout()
    figure.savefig(path, metadata={"Date": None})


def logarithm(rows: int) -> float:
    """Returns log(rows) relative to the baseline."""
    return math.log(rows) / math.log(BASELINE_ROWS)


@click.command()
@click.option("--most", default=1_000_000, help="Rows of the largest table; 10,000,000 takes half an hour.")
@click.option("--seconds", default=1.0, help="Duration of a round.")
@click.option("--cache-bytes", default="auto", help="Memory for cached rows.")
@click.option("--folder", type=click.Path(path_type=Path), help="Working directory. [temporary]")
@click.option("--plot", type=click.Path(path_type=Path), help="Write a plot to this SVG file.")
def main(most: int, seconds: float, cache_bytes: str, folder: Path | None, plot: Path | None) -> None:
    """Prints, per size and operation, the CPU microseconds, the ratio to the baseline, and the cold cost."""
    if plot is not None:
        import matplotlib  # noqa: F401  fail now, not after half an hour of measuring
    results: dict[int, dict[str, Growth]] = {}
    flags = ("--cache-bytes", cache_bytes, "--log-level", "error")
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=folder)))
        server, baseline = (stack.enter_context(ServerProcess(data / name, *flags)) for name in ("data", "beside"))
        create_table(server)
        fill(server, 0, BASELINE_ROWS)
        size = BASELINE_ROWS
        while size * 10 <= most:
            create_table(baseline)
            fill(baseline, 0, BASELINE_ROWS)
            loaded = load(server, baseline, size, size * 10)
            size *= 10
            results[size] = {**measure(server, baseline, size, seconds), "load, per row": loaded}
            if len(results) == 1:
                print_columns("rows", "the logarithm", *results[size])
            cells = (f"{one.ratio:.2f} ({one.cpu_us:.0f} µs; cold {one.cold_us:.0f})" for one in results[size].values())
            print_row(size, logarithm(size), *cells)
            with baseline.connect() as conn:
                r.table_drop("rows").run(conn)
    if plot is not None:
        draw(results, plot)


if __name__ == "__main__":
    main()
