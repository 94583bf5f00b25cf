"""Rate and CPU time of each kind of query: [RETHINKDB=BINARY] python -m benchmarks.throughput [WORKLOAD ...]"""

import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import click

from benchmarks.load.dataset import BATCH, Dataset
from benchmarks.load.workloads import JOINED_ROWS, TOOLS, WORKLOADS, Target, Workload
from benchmarks.scale.serving import in_turns, print_comparison, print_header, products, running

CACHE_MB: Final = 4096
MAX_ROWS: Final = 100_000  # the array limit, which `order_by` must not exceed


def _measure(workload: Workload, target: Target) -> tuple[float, float]:
    if not workload.is_bulk:
        target.prepare()
    result = workload.measure(target)
    target.server.wait_until_idle()  # its background work would slow down the other server's turn
    return result.rate, result.cpu_us


@click.command(help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice([*WORKLOADS, *TOOLS]))
@click.option("--rows", default=50_000, type=click.IntRange(JOINED_ROWS, MAX_ROWS), help="Rows of 1.3 KB.")
@click.option("--seconds", default=1.0, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each server; the median is printed.")
def main(names: Sequence[str], rows: int, seconds: float, rounds: int) -> None:
    data = Dataset(rows - rows % BATCH)
    selected = [workload for name, workload in (WORKLOADS | TOOLS).items() if name in (names or WORKLOADS)]
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        targets = {
            name: Target(stack.enter_context(running(name, Path(scratch, name), CACHE_MB)), data, seconds)
            for name in products()
        }
        click.echo(f"The table has {data.count:,} rows of 1.3 KB, in memory.")
        if not all(workload.is_bulk for workload in selected):
            click.echo(f"Loads and index builds run once. The rest are medians of {rounds} rounds of {seconds:g} s.")
        click.echo()
        print_header(("workload", "unit"), ("per s", "CPU µs"), targets)
        for workload in selected:
            measures = {name: partial(_measure, workload, target) for name, target in targets.items()}
            print_comparison((workload.label, workload.unit), in_turns(measures, 1 if workload.is_bulk else rounds))


if __name__ == "__main__":
    main()
