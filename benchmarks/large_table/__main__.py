"""The cost of tasks on a large table: python -m benchmarks.large_table [--rows N,N] [--only PART,PART] [--tables DIR].

The table has rows of 400 bytes with random keys, two indexes and a unique one. It is built once for each size, and each
part starts a server on a copy.
"""

import tempfile
from collections.abc import Callable
from itertools import groupby
from pathlib import Path
from typing import Final

import click

from benchmarks.large_table import bulk, memory, past, repairs
from benchmarks.large_table.built_table import BuiltTable, build_table
from benchmarks.tables import format_number, print_columns, print_row
from integration import ROOT
from rewinddb.app.server_process import COMMAND

PARTS: Final[dict[str, Callable[[BuiltTable], None]]] = {
    "undrop": repairs.measure_undrop,
    "replace": repairs.measure_restore,
    "database": repairs.measure_database_restore,
    "restore": repairs.measure_restore_waits,
    "undo": repairs.measure_undo,
    "erased": past.measure_after_erasure,
    "vault": past.measure_from_vault,
    "memory": memory.measure_memory,
    "bulk": bulk.measure_bulk_work,
}


@click.command(help=__doc__)
@click.option("--rows", default="100000,10000000", show_default=True, help="Comma-separated sizes of the table.")
@click.option("--only", default=",".join(PARTS), show_default=True, help="The parts to run.")
@click.option(
    "--tables",
    type=click.Path(file_okay=False, path_type=Path),
    default=ROOT / "build/large-tables",
    help="Keeps a data directory `table-N` for each size, for later runs. [build/large-tables]",
)
@click.option("--program", type=click.Path(exists=True), help="Measure another build's `rewinddb`.")
def main(rows: str, only: str, tables: Path, program: str | None) -> None:
    selected = only.split(",")
    if unknown := set(selected) - set(PARTS):
        raise click.BadParameter(f"there is no part {min(unknown)!r}.", param_hint="--only")
    if not all(size.isdecimal() and int(size) >= 100 for size in rows.split(",")):
        raise click.BadParameter("expected numbers from 100 on, such as 2000,100000.", param_hint="--rows")
    tables.mkdir(parents=True, exist_ok=True)
    measured = []
    for size in sorted(map(int, rows.split(","))):
        with tempfile.TemporaryDirectory(prefix=".run-", dir=tables) as work_dir:  # hard links need one file system
            table = BuiltTable(tables / f"table-{size}", size, Path(work_dir), [program] if program else COMMAND)
            if not table.data_dir.exists() and selected != ["bulk"]:  # which loads its own
                build_table(table)
            for part in selected:
                PARTS[part](table)
        measured.append(table)
    _print_figures(measured)


def _print_figures(tables: list[BuiltTable]) -> None:
    """Prints a line for each task, with all its figures for one table in one cell."""
    print_columns("Task", *(f"{table.rows:,} rows" for table in tables))
    for task, labels in groupby(tables[-1].figures, lambda label: label.rpartition(", ")[0]):
        units = {label: label.rpartition(", ")[2] for label in labels}
        cells = ([f"{format_number(one.figures[label])} {unit}" for label, unit in units.items()] for one in tables)
        print_row(task, *map(", ".join, cells))


if __name__ == "__main__":
    main()
