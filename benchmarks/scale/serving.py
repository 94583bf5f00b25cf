"""Measurements shared by the changefeed and cluster benchmarks."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping
from typing import NamedTuple

import click
import psutil

from integration.rethinkdb_process import BINARY

REWINDDB = "RewindDB"
RETHINKDB = "RethinkDB"


class Endpoint(NamedTuple):
    """A running server: its driver port and its process."""

    port: int
    pid: int

    def cpu_s(self) -> float:
        """The CPU time of the server and its child processes so far."""
        process = psutil.Process(self.pid)
        return sum(sum(one.cpu_times()[:2]) for one in (process, *process.children(recursive=True)))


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
