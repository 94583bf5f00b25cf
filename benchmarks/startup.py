"""CPU time of starting a server and of `rewinddb query`: python -m benchmarks.startup [OTHER/src] [--rounds N].

With another checkout, both run in turns, and the last column is the median of the rounds' ratios.
"""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from benchmarks.tables import print_columns, print_row
from rewinddb.app.server_process import COMMAND, ServerProcess

DRIVER_SCRIPT = "import sys; from rethinkdb import r; print(r.now().run(r.connect('127.0.0.1', int(sys.argv[1]))))"


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(source: Path) -> Iterator[tuple[str, float]]:
    """Yields the CPU seconds of each kind of process, with the code in `source`."""
    environment = {**os.environ, "PYTHONPATH": str(source)}
    with tempfile.TemporaryDirectory() as directory, ServerProcess(Path(directory), environment=environment) as server:
        for name, command in {
            "rewinddb query": [*COMMAND, "query", "-c", f"127.0.0.1:{server.port}", "r.now()"],
            "a plain driver script": [sys.executable, "-c", DRIVER_SCRIPT, str(server.port)],
        }.items():
            before_s = children_cpu_s()
            subprocess.run(command, env=environment, check=True, capture_output=True)
            yield name, children_cpu_s() - before_s
        before_s = children_cpu_s()
    yield "a new server, with these two queries", children_cpu_s() - before_s


@click.command(help=__doc__)
@click.argument("other", required=False, type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option("--rounds", default=9)
def main(other: Path | None, rounds: int) -> None:
    sources = [Path(__file__).parents[1] / "src", *([other] if other else [])]
    results = [[dict(measure(source)) for source in sources] for _ in range(rounds)]
    print_columns("CPU seconds", "this checkout", *(["the other", "ratio"] if other else []))
    for name in results[0][0]:
        times = [[side[name] for side in sides] for sides in results]
        ratio = [statistics.median(ours / theirs for ours, theirs in times)] if other else []
        print_row(name, *map(statistics.median, zip(*times, strict=True)), *ratio)


if __name__ == "__main__":
    main()
