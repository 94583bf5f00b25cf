"""CPU time of the same jobs in RewindDB, PostgreSQL and MongoDB: python -m benchmarks.other_databases.

POSTGRES_BIN and MONGO_BIN name the directories of the other systems' programs. One server runs at a time, the systems
take turns, and medians are reported. A figure includes the commands, and the work that a bulk job defers.
"""

import os
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Final

import click

from benchmarks.other_databases.rewinddb_system import RewindDB
from benchmarks.other_databases.system import System
from benchmarks.other_databases.tickets import TICKETS_PER_ACCOUNT, Tickets, key, ticket
from benchmarks.scale.serving import IDLE_CPU_SHARE, IDLE_PERIOD_S, REWINDDB
from benchmarks.tables import print_columns, print_row

OTHERS: Final = {"PostgreSQL": "POSTGRES_BIN", "MongoDB": "MONGO_BIN"}
QUERIES: Final = 1000
SCANS: Final = 3


class Round:
    """Runs all jobs on one system, and checks their results. `figures` are by job and unit."""

    def __init__(self, system: System) -> None:
        self._system, self._tickets = system, system.tickets
        self.figures: dict[tuple[str, str], float] = {}

    def _idle_cpu_s(self) -> float:
        """Waits for background work, and returns the CPU time at its end."""
        while True:
            before_s = self._system.cpu_s()
            time.sleep(IDLE_PERIOD_S)
            if self._system.cpu_s() - before_s < IDLE_CPU_SHARE * IDLE_PERIOD_S:
                return before_s

    def _measure[T](self, job: str, unit: str, work: Callable[[], T], times: int = 1, *, is_bulk: bool = False) -> T:
        self._idle_cpu_s()
        before_s = self._system.cpu_s()
        result = work()
        if is_bulk:
            self._system.settle()
        spent_s = (self._idle_cpu_s() if is_bulk else self._system.cpu_s()) - before_s
        self.figures[job, unit] = (
            spent_s / times * {"ms": 1e3, "µs": 1e6, "µs per row": 1e6 / self._tickets.count}[unit]
        )
        return result

    def _per_row[T](self, job: str, work: Callable[[], T], *, is_bulk: bool = True) -> T:
        return self._measure(job, "µs per row", work, is_bulk=is_bulk)

    def load(self) -> None:
        system, count = self._system, self._tickets.count
        self._per_row("import of CSV", system.import_csv)
        assert system.count("sheet") == count
        system.drop("sheet")
        self._per_row("import of JSON Lines", system.import_json)
        self._per_row("build of two indexes", system.build_indexes)

    def read(self) -> None:
        system, tickets = self._system, self._tickets
        rows = [ticket(number) for number in Random(1).choices(range(tickets.count), k=QUERIES)]
        for _ in range(2):  # the first time fills the caches
            found = self._measure("get", "µs", lambda: [system.get(row["_id"]) for row in rows], QUERIES)
            own = self._measure(
                "10 rows by an index", "µs", lambda: [system.of_account(row["account"]) for row in rows], QUERIES
            )
            counts = self._measure(
                "filter", "µs per row", lambda: {system.count_long_billing() for _ in range(SCANS)}, SCANS
            )
        sums = self._measure(
            "group and sum", "µs per row", lambda: {sum(system.minutes_by_queue()) for _ in range(SCANS)}, SCANS
        )
        assert (found, {*map(len, own)}) == (rows, {TICKETS_PER_ACCOUNT})
        assert (counts, sums) == ({tickets.long_billing}, {tickets.minutes})

    def copy(self) -> None:
        system, count = self._system, self._tickets.count
        self._per_row("dump, compressed", system.dump, is_bulk=False)
        self._per_row("restore of the dump", system.restore_dump)
        assert self._per_row("deletion of every row", system.delete_restored) == count
        system.drop("again")

    def write(self) -> None:
        system, count = self._system, self._tickets.count
        assert self._per_row("update of every row", lambda: system.revise(None)) == count
        rows = [ticket(count + number) | {"minutes": 0} for number in range(QUERIES)]
        self._measure("durable insert", "µs", lambda: [*map(system.insert, rows)], QUERIES)
        keys = [key(number) for number in Random(2).choices(range(count), k=QUERIES)]
        assert self._measure("durable update by key", "µs", lambda: sum(map(system.revise, keys)), QUERIES) == QUERIES
        assert system.count("desk") == count + QUERIES
        assert self._measure("branch and a get", "ms", lambda: system.get_from_branch(key(0)), is_bulk=True) is not None

    def recover(self) -> None:
        system, expected = self._system, self._tickets.long_billing
        system.prepare_backup()
        system.settle()
        self._per_row("full backup", system.back_up, is_bulk=False)
        system.set_in_first_tenth("subject", "reviewed")
        system.mark_target()
        system.set_in_first_tenth("queue", "wrong")
        system.archive()
        if system.reads_past:
            assert (
                self._per_row("first filter of the past", system.count_long_billing_at_target, is_bulk=False)
                == expected
            )
        assert self._per_row("restore to a point, and start", system.recover, is_bulk=False)() == expected


def measure(kind: type[System], parent: str, tickets: Tickets) -> dict[tuple[str, str], float]:
    with tempfile.TemporaryDirectory(dir=parent) as folder, closing(kind(Path(folder), tickets)) as system:
        system.start()
        jobs = Round(system)
        for part in (jobs.load, jobs.read, jobs.copy, jobs.write, jobs.recover):
            part()
    return jobs.figures


@click.command(help=__doc__)
@click.option("--rows", default=100_000, show_default=True, help="A multiple of 10.")
@click.option("--rounds", default=3, show_default=True)
def main(rows: int, rounds: int) -> None:
    others = [name for name, variable in OTHERS.items() if os.environ.get(variable)]
    kinds = {REWINDDB: RewindDB} | {
        name: getattr(import_module(f"{__package__}.{name.lower()}"), name) for name in others
    }
    figures: defaultdict[tuple[str, str], defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # PostgreSQL may run under another account
        tickets = Tickets(Path(folder), rows)
        for number in range(rounds):
            for name in reversed(kinds) if number % 2 else kinds:
                for job, figure in measure(kinds[name], folder, tickets).items():
                    figures[job][name].append(figure)
    click.echo(f"The table has {rows:,} rows of 900 bytes.\n")
    print_columns("job", "CPU time in", *kinds, *(f"ratio to {name}" for name in others))
    for job, runs in figures.items():
        medians = {name: statistics.median(values) for name, values in runs.items()}
        ratios = (f"{medians[name] / medians[REWINDDB]:.2f}" if name in medians else "" for name in others)
        print_row(*job, *(medians.get(name, "") for name in kinds), *ratios)


if __name__ == "__main__":
    main()
