"""Cost per write of a restore and of an incremental backup after a busy day: python -m benchmarks.busy_day_replay.

It uses the histories of `busy_day`. The earlier release takes turns with this one on the shorter.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from benchmarks.busy_day import BEFORE_SUMMARIES
from benchmarks.busy_day_history import build
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB, run_timed
from integration.kit.releases import Release

WORKER: Final = Path(__file__).with_name("busy_day_worker.py")
TASKS: Final = {"restore": "replay in a restore", "backup": "an incremental backup's search"}


def measure(python: Sequence[str], task: str, history: Path) -> tuple[float, float]:
    """Returns the CPU µs per write, and the peak memory in MB."""
    cpu_s, peak = map(float, run_timed(None, *python, "-P", str(WORKER), task, str(history))[1].split())
    return 1e6 * cpu_s / int(history.name), peak / MB


@click.command()
@click.option("--entries", default=8_640_000, help="Log entries of the day.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keeps the histories for later runs. [temporary]")
@click.option("--earlier", metavar="PROGRAM", help="The `rewinddb` of release 0.7.0. [installed from git]")
def main(entries: int, folder: Path | None, earlier: str | None) -> None:
    """Measures the readers of the whole log."""
    *prefix, program = [earlier] if earlier else Release(BEFORE_SUMMARIES).install()
    old, new = [*prefix, str(Path(program).with_name("python"))], [sys.executable]
    with tempfile.TemporaryDirectory() as name:
        short, long = (Path(folder or name, str(count)).absolute() for count in (entries // 10, entries))
        for history in (short, long):
            if not history.exists():
                build(history, int(history.name))
        sizes = f"{entries // 10:,} writes", f"{entries:,} writes"
        print_columns("CPU µs per write", f"0.7.0, {sizes[0]}", *sizes, "Now ÷ 0.7.0", "MB")
        for task, label in TASKS.items():
            runs = [measure(python, task, history) for python, history in ((old, short), (new, short), (new, long))]
            costs, peaks = zip(*runs, strict=True)
            ratios = ", ".join(f"{cost / costs[0]:.2f}" for cost in costs[1:])
            print_row(label, *costs, ratios, ", ".join(f"{peak:.0f}" for peak in peaks))


if __name__ == "__main__":
    main()
