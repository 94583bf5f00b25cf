"""Results and CPU time beside the last release: python -m benchmarks.last_release [--rows N,N] [--seed N].

Both builds get the same generated rows, and take turns at each task of `tasks.py` while an application writes to
another table. A different result, or a different report of health after it, makes the exit code 1. Each task runs
once, so ratios up to about 1.3 are noise.
"""

import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from rethinkdb import r

from benchmarks.large_table.built_table import BuiltTable
from benchmarks.large_table.measured_server import MeasuredServer
from benchmarks.last_release.tasks import run_tasks
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import cpu_seconds
from integration.kit.clusters import free_port_range
from integration.kit.releases import PREVIOUS
from integration.kit.steady_writes import steady_writes
from rewinddb.app.server_process import COMMAND


@click.command(help=__doc__)
@click.option("--rows", default="10000,120000", show_default=True, help="Comma-separated sizes of the table.")
@click.option("--seed", default=1, show_default=True)
def main(rows: str, seed: int) -> None:
    print_columns("Task", "Rows", "Last release, CPU s", "This build, CPU s", "Ratio")
    differences = [difference for size in rows.split(",") for difference in _compare(int(size), seed)]
    sys.exit("\n".join(differences) or None)


def _reports(server: MeasuredServer) -> object:
    """What a server tells its operator: the types of its issues, and the state of its member."""
    system = r.db("rethinkdb")
    issues = system.table("current_issues").pluck("type", "critical").distinct()
    return r.expr([issues, system.table("members")["health"].coerce_to("array")]).run(server.conn)


def _compare(rows: int, seed: int) -> list[str]:
    """Prints the costs, and returns the differences of the results."""
    differences: list[str] = []
    with ExitStack() as stack:
        work_dir, runs = Path(stack.enter_context(TemporaryDirectory())), []
        for program in (PREVIOUS.install(), COMMAND):
            empty = BuiltTable(work_dir / "none", rows, work_dir, program)
            server = stack.enter_context(empty.serve(branches={"first_port": free_port_range()}))
            r.table_create("events").run(server.conn)
            runs.append((server, run_tasks(server, rows, seed)))
        while True:
            results, costs = [], []
            for server, tasks in runs:
                with steady_writes(server.process.connect, r.table("events")):
                    began_s = cpu_seconds(server.process)
                    if (task := next(tasks, None)) is None:
                        return differences
                    server.wait_for_compactions()
                    costs.append(cpu_seconds(server.process) - began_s)
                name, result = task
                results.append((_reports(server), result))
            print_row(name, rows, *costs, costs[1] / costs[0])
            if results[0] != results[1]:
                differences.append(f"{name}, {rows:,} rows:\n  was {results[0]!r:.1000}\n  is  {results[1]!r:.1000}")


if __name__ == "__main__":
    main()
