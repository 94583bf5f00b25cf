"""Throughput and latency with and without reader processes: python -m benchmarks.readers.

The two servers are measured in turns. The ceiling is the ratio at which server and clients would saturate all cores.
"""

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
import psutil

from benchmarks.closed_loop import encode
from benchmarks.load.dataset import BATCH, Dataset
from benchmarks.load.generator import Result, background_load, frames
from benchmarks.load.workloads import FILTER, Target, filter_scan, mix
from benchmarks.scale.serving import Endpoint, in_turns
from benchmarks.tables import print_columns, print_row
from integration.kit.readers import wait_for_readers
from rewinddb.app.server_process import ServerProcess

CACHE: Final = ("--cache-bytes", str(2 << 30))


@contextmanager
def both_servers(readers: int, rows: int, seconds: float, *, is_pinned: bool = False) -> Iterator[dict[str, Target]]:
    """A server without readers, and one with them. `is_pinned` gives each of a server's processes its own core."""
    data = Dataset(rows - rows % BATCH)
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory, "alone"), *CACHE, "--readers", "0") as single,
        ServerProcess(Path(directory, "readers"), *CACHE, "--readers", str(readers)) as parallel,
    ):
        pids = [parallel.pid, *(row["pid"] for row in wait_for_readers(parallel, readers))]
        for core, pid in ((0, single.pid), *enumerate(pids)) if is_pinned else ():
            psutil.Process(pid).cpu_affinity([core])
        click.echo(f"The table has {data.count:,} rows of 1.3 KB.\n")
        yield {one.data_dir.name: Target(Endpoint(one.port, one.pid), data, seconds) for one in (single, parallel)}


def _steady_gets(target: Target) -> Result:
    return mix(target, gets=1, connections=8, rate=200)


def _gets_beside_scans(target: Target) -> Result:
    with background_load(target.server, frames([encode(FILTER)]), connections=4):
        return _steady_gets(target)


RATES: Final = {
    "gets per s, 64 clients": partial(mix, gets=1),
    "the same, 16 at a time": partial(mix, gets=1, depth=16),
    "rows scanned per s, 8 clients": partial(filter_scan, clients=8),
    "the same, one client": filter_scan,
    "95 gets to 5 updates, per s": partial(mix, gets=95, updates=5),
    "half gets, half updates, per s": partial(mix, gets=1, updates=1),
    "updates per s, 64 clients": partial(mix, updates=1),
}
LATENCIES: Final = {"p99 of gets, ms": _steady_gets, "the same beside four clients that scan": _gets_beside_scans}


def _measure(run: Callable[[Target], Result], target: Target) -> tuple[float, float, float, float]:
    """Returns the rate, the rate that would saturate all cores, the p99 latency in ms, and the CPU time per unit."""
    target.prepare(has_indexes=False)
    result = run(target)
    saturated = (os.cpu_count() or 1) * result.units / (result.server_cpu_s + result.client_cpu_s)
    return result.rate, saturated, result.p99_us / 1000, result.server_cpu_s / result.units


@click.command(help=__doc__)
@click.option("--readers", default=1)
@click.option("--rows", default=50_000)
@click.option("--seconds", default=2.0, help="The duration of each measurement.")
@click.option("--rounds", default=5, help="Measurements of each server; the median is printed.")
@click.option("--only", multiple=True, type=click.Choice([*RATES, *LATENCIES]))
def main(readers: int, rows: int, seconds: float, rounds: int, only: Sequence[str]) -> None:
    workloads = RATES | LATENCIES
    with both_servers(readers, rows, seconds) as targets:
        print_columns("workload", "alone", "with readers", "ratio", "ceiling", "CPU time, with ÷ without")
        for label in only or workloads:
            measures = {name: partial(_measure, workloads[label], target) for name, target in targets.items()}
            (alone, _, alone_ms, alone_s), (rate, saturated, p99_ms, cpu_s) = in_turns(measures, rounds).values()
            if label in RATES:
                print_row(label, alone, rate, rate / alone, saturated / alone, cpu_s / alone_s)
            else:
                print_row(label, alone_ms, p99_ms, alone_ms / p99_ms, "", "")


if __name__ == "__main__":
    main()
