"""What it costs to take a query back: python -m benchmarks.undo [--rows N].

One server without a vault, and one table of small rows. A query makes 2,300 of them wrong, another one all; both are
taken back. Beside them stands a restore of the same table. It prints what belongs into docs/undo.md, below "What it
costs". One rule: beside the time stands the processors', which hardly changes when the machine is busy.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import psutil
from rethinkdb import r

from benchmarks.backup import BATCH, DB, MB, SYSTEM, Took, rewinddb
from rewinddb.app.server_process import ServerProcess

FEW = 2300
LOOK_S = 0.02
ITEMS = DB.table("items")


def load(server: ServerProcess, rows: int) -> None:
    """Rows of about 110 bytes."""
    with server.connect() as conn:
        r.db_create("bench").run(conn)
        DB.table_create("items").run(conn)
        for begin in range(0, rows, BATCH):
            batch = [
                {"id": number, "name": f"item {number} of the shop", "price": number % 90 + 10, "stock": number % 7}
                for number in range(begin, min(begin + BATCH, rows))
            ]
            answer = ITEMS.insert(batch, durability="soft").run(conn)
            assert not answer["errors"], answer["first_error"]
        ITEMS.sync().run(conn)


def with_memory(server: ServerProcess, work: Callable[[], Any]) -> tuple[Any, int]:
    """What the work gives, and the most bytes that one of the server's child processes had meanwhile."""
    over, peak = threading.Event(), [0]

    def watch() -> None:
        while not over.wait(LOOK_S):
            for child in psutil.Process(server.pid).children(recursive=True):
                try:
                    peak[0] = max(peak[0], child.memory_info().rss)
                except psutil.NoSuchProcess:
                    continue  # it has ended

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        return work(), peak[0]
    finally:
        over.set()
        watcher.join()


def take_back(server: ServerProcess, wrong: Any, rows: int) -> None:
    """Makes rows wrong, and right again."""
    with server.connect() as conn:
        assert wrong.update({"price": 0}).run(conn)["replaced"] == rows
        large = SYSTEM.table("activity").get(["-1h", "latest"])["large"].run(conn)
        name = next(query["query"] for query in large if query["changed"] == rows and "undo" not in query["text"])
        planned, _ = rewinddb(server, "undo", name, "--dry-run")
        (took, done), peak = with_memory(server, lambda: rewinddb(server, "undo", name))
        assert done["changed"] == rows and ITEMS.filter({"price": 0}).count().run(conn) == 0
    say(f"a dry run of {rows:,} rows", planned)
    say(f"an undo of {rows:,} rows", took, peak)


def say(what: str, took: Took, peak: int = 0) -> None:
    """A row of the page's table."""
    click.echo(f"| {what} | {took.wall_s:.1f} | {took.cpu_s:.1f} | {f'{peak / MB:.0f}' if peak else ''} |")


@click.command()
@click.option("--rows", default=1_000_000, help="Rows of the table.")
@click.option("--folder", type=click.Path(path_type=Path), help="Where to work; 1 KB is needed per row. [temporary]")
def main(rows: int, folder: Path | None) -> None:
    """Measures undos."""
    with tempfile.TemporaryDirectory(dir=folder) as name, ServerProcess(Path(name) / "data") as server:
        load(server, rows)
        click.echo(f"{rows:,} rows of about 110 bytes (`python -m benchmarks.undo`):\n")
        click.echo("| | seconds | of processors | MB to read the past |\n| --- | --- | --- | --- |")
        take_back(server, ITEMS.get_all(*range(0, FEW * 3, 3)), FEW)
        take_back(server, ITEMS, rows)
        again = ("restore", "--to", "latest", "-i", "bench.items", "--as", "bench.items=bench.copy")
        (took, _), peak = with_memory(server, lambda: rewinddb(server, *again))
        say("a restore of the table", took, peak)


if __name__ == "__main__":
    main()
