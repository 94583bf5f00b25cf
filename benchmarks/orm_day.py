"""Searches in a day of an ORM's traffic, against those in a tidy day: python -m benchmarks.orm_day.

Both days have the same number of writes and the same accidents (`busy_day_history`). The tidy one has 200 query texts
from 20 addresses. The ORM's has 16 optional fields and objects keyed by user IDs, and thus about 25,000 texts, from 500
addresses. The two servers take turns, and each figure is the lower of two.
"""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import Final

import click

from benchmarks.busy_day import PAST_ROW, TASKS, measure_vault, serving
from benchmarks.busy_day_history import build
from benchmarks.tables import print_columns, print_row

ROUNDS: Final = 2
SEARCHES: Final = [task for task in TASKS if task not in (PAST_ROW, "`undrop`")]


@click.command(help=__doc__)
@click.option("--entries", default=8_640_000, help="Log entries of each day. Each needs 900 bytes of disk.")
@click.option("--folder", type=click.Path(path_type=Path), help="Keeps the histories for later runs. [temporary]")
def main(entries: int, folder: Path | None) -> None:
    with tempfile.TemporaryDirectory() as name:
        tidy, orm = (Path(folder or name, f"{entries}{suffix}").absolute() for suffix in ("", "-orm"))
        for history in (tidy, orm):
            if not history.exists():
                build(history, entries, is_orm=history == orm)
        with serving(tidy) as tidy_server, serving(orm) as orm_server:
            print_columns(f"CPU seconds for {entries:,} writes", "Tidy", "ORM", "Ratio")
            for task in SEARCHES:
                rounds = [[one.measure(task)[0] for one in (tidy_server, orm_server)] for _ in range(ROUNDS)]
                tidy_s, orm_s = map(min, zip(*rounds, strict=True))
                print_row(task, tidy_s, orm_s, orm_s / tidy_s)
        click.echo()
        print_columns("Vault and sizes", "Tidy", "ORM")
        for (label, of_tidy), (_, of_orm) in zip(measure_vault(tidy), measure_vault(orm), strict=True):
            print_row(label, of_tidy, of_orm)


if __name__ == "__main__":
    main()
