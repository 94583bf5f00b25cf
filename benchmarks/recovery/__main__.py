"""Backup and recovery at several database sizes: python -m benchmarks.recovery [--sizes MB,MB] [--only PART,PART].

For each size, one server is loaded once, and the parts run on it in turn. All processes share this machine's cores, so
only ratios carry over to other machines. CPU times cover the command, the server and their children.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click

from benchmarks.recovery import backups, new_member, past, restore, round_trips, standby, tools
from benchmarks.recovery.loaded_server import LoadedServer, loaded_server
from benchmarks.tables import print_columns, print_row

PARTS: Final[dict[str, tuple[str, Callable[[LoadedServer], None]]]] = {
    "backups": ("Base backup", backups.measure),
    "past": ("Query on the past", past.measure),
    "restore": ("Restore", restore.measure),
    "member": ("New member", new_member.measure),
    "online": ("Restore", restore.measure_online),
    "requests": ("Restore", round_trips.measure),
    "standby": ("Standby", standby.measure),
    "tools": ("Operation", tools.measure),
}
DEFAULT_PARTS: Final = [name for name in PARTS if name != "tools"]  # RethinkDB's tools take 100 s per GB


@click.command(help=__doc__)
@click.option("--sizes", default="500,5000", show_default=True, help="Comma-separated sizes of the table, in MB.")
@click.option("--only", default=",".join(DEFAULT_PARTS), show_default=True, help=f"Parts of: {', '.join(PARTS)}.")
@click.option("--folder", type=click.Path(path_type=Path), help="Working directory; 8 times the size. [temporary]")
@click.option(
    "--baseline",
    type=click.Path(exists=True),
    envvar="REWINDDB_PREVIOUS",
    show_envvar=True,
    help="Another build's `rewinddb`, which `restore` also times.",
)
def main(sizes: str, only: str, folder: Path | None, baseline: str | None) -> None:
    selected = only.split(",")
    if unknown := set(selected) - set(PARTS):
        raise click.BadParameter(f"there is no part {min(unknown)!r}.", param_hint="--only")
    if not all(size.isdecimal() and int(size) for size in sizes.split(",")):
        raise click.BadParameter("expected whole numbers of MB, such as 500,5000.", param_hint="--sizes")
    columns = {}
    for size_mb in map(int, sizes.split(",")):
        with tempfile.TemporaryDirectory(dir=folder) as name, loaded_server(Path(name), size_mb) as loaded:
            loaded.baseline = baseline
            for part, (title, measure) in PARTS.items():
                if part in selected:
                    loaded.title = title
                    measure(loaded)
            columns[f"{size_mb:,} MB"] = loaded.figures
    for title, labels in loaded.figures.items():
        print_columns(title, *columns)
        for label in labels:
            print_row(label, *(figures[title][label] for figures in columns.values()))
        click.echo()


if __name__ == "__main__":
    main()
