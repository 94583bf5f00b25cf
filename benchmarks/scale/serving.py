"""Starts both servers, measures them in turns, and prints their figures side by side."""

import statistics
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import click

from benchmarks.closed_loop import cpu_seconds
from benchmarks.tables import print_columns, print_row
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

REWINDDB = "RewindDB"
RETHINKDB = "RethinkDB"
IDLE_PERIOD_S = 0.2
IDLE_CPU_SHARE = 0.15
MAX_SETTLE_S = 300


class Endpoint(NamedTuple):
    """A running server: its driver port and its process."""

    port: int
    pid: int

    def cpu_s(self) -> float:
        """The CPU time of the server and its child processes so far."""
        return cpu_seconds(self.pid)

    def wait_until_idle(self) -> None:
        """Waits for background work, such as compactions, which would count as the cost of the next queries."""
        for _ in range(round(MAX_SETTLE_S / IDLE_PERIOD_S)):
            before_s = self.cpu_s()
            time.sleep(IDLE_PERIOD_S)
            if self.cpu_s() - before_s < IDLE_CPU_SHARE * IDLE_PERIOD_S:
                return
        raise click.ClickException(f"The server on port {self.port} is still busy after {MAX_SETTLE_S} s.")


@contextmanager
def running(product: str, directory: Path, cache_mb: int) -> Iterator[Endpoint]:
    server: Any
    if product == RETHINKDB:
        server = RethinkDB(directory, cache_mb=cache_mb)
    else:
        server = ServerProcess(directory, "--cache-bytes", str(cache_mb << 20))
    try:
        yield Endpoint(server.port, server.pid if product == REWINDDB else server.process.pid)
        server.stop()
    finally:
        server.kill()


def products() -> list[str]:
    """The servers to compare. RethinkDB takes part if the environment variable RETHINKDB names its binary."""
    if not BINARY:
        click.echo("RETHINKDB is not set, so only RewindDB is measured.", err=True)
    return [REWINDDB, RETHINKDB] if BINARY else [REWINDDB]


def in_turns(measures: Mapping[str, Callable[[], tuple[float, ...]]], rounds: int) -> dict[str, list[float]]:
    """Runs the measurements in alternating order, and returns the median of each of their figures."""
    runs: dict[str, list[tuple[float, ...]]] = {name: [] for name in measures}
    for number in range(rounds):
        for name in reversed(list(measures)) if number % 2 else measures:
            runs[name].append(measures[name]())
    return {name: list(map(statistics.median, zip(*figures, strict=True))) for name, figures in runs.items()}


def print_header(labels: Sequence[str], figures: Sequence[str], names: Collection[str]) -> None:
    """Starts a table for `print_comparison`."""
    columns = [*labels, *(f"{figure}: {name}" for figure in figures for name in names)]
    if RETHINKDB in names:
        columns.insert(len(labels) + len(names), "ratio")
    print_columns(*columns)


def print_comparison(labels: Sequence[str], results: Mapping[str, Sequence[float]], *, is_cost: bool = False) -> None:
    """Prints a row with each figure of each server, and the ratio of their first figures, which are rates or costs."""
    cells: list[str | float] = [value for figure in zip(*results.values(), strict=True) for value in figure]
    if RETHINKDB in results:
        ours, theirs = results[REWINDDB][0], results[RETHINKDB][0]
        cells.insert(len(results), f"{theirs / ours if is_cost else ours / theirs:.2f}")
    print_row(*labels, *cells)
