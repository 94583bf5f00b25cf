"""Cost of undoing a query: python -m benchmarks.undo [--rows N].

One server without a vault holds a table of small rows. One query overwrites 2,300 of them and another all; both are
undone, and compared with a restore of the table. CPU time depends little on other load on the machine.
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

from benchmarks.recovery.loaded_server import BATCH_ROWS, DB, SYSTEM
from benchmarks.timing import MB, Timing, rewinddb
from rewinddb.app.server_process import ServerProcess

FEW_ROWS = 2300
POLL_INTERVAL_S = 0.02
ITEMS = DB.table("items")


def load(server: ServerProcess, rows: int) -> None:
    """Loads rows of about 110 bytes."""
    with server.connect() as conn:
        r.db_create("bench").run(conn)
        DB.table_create("items").run(conn)
        for begin in range(0, rows, BATCH_ROWS):
            batch = [
                {"id": number, "name": f"item {number} of the shop", "price": number % 90 + 10, "stock": number % 7}
                for number in range(begin, min(begin + BATCH_ROWS, rows))
            ]
            result = ITEMS.insert(batch, durability="soft").run(conn)
            assert not result["errors"], result["first_error"]
        ITEMS.sync().run(conn)


def with_peak_memory(server: ServerProcess, work: Callable[[], Any]) -> tuple[Any, int]:
    """Returns the result of `work` and the peak resident bytes of any of the server's children while it ran."""
    stop, peak = threading.Event(), [0]

    def watch() -> None:
        while not stop.wait(POLL_INTERVAL_S):
            for child in psutil.Process(server.pid).children(recursive=True):
                try:
                    peak[0] = max(peak[0], child.memory_info().rss)
                except psutil.NoSuchProcess:
                    continue  # it has exited

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        return work(), peak[0]
    finally:
        stop.set()
        watcher.join()


def measure_undo(server: ServerProcess, selection: Any, rows: int) -> None:
    """Overwrites the selected rows and undoes that query."""
    with server.connect() as conn:
        assert selection.update({"price": 0}).run(conn)["replaced"] == rows
        large = SYSTEM.table("activity").get(["-1h", "latest"])["large"].run(conn)
        query_id = next(query["query"] for query in large if query["changed"] == rows and "undo" not in query["text"])
        planned, _ = rewinddb(server, "undo", query_id, "--dry-run")
        (timing, done), peak = with_peak_memory(server, lambda: rewinddb(server, "undo", query_id))
        assert done["changed"] == rows and ITEMS.filter({"price": 0}).count().run(conn) == 0
    print_row(f"a dry run of {rows:,} rows", planned)
    print_row(f"an undo of {rows:,} rows", timing, peak)


def print_row(label: str, timing: Timing, peak: int = 0) -> None:
    """Prints a row of the Markdown table."""
    click.echo(f"| {label} | {timing.wall_s:.1f} | {timing.cpu_s:.1f} | {f'{peak / MB:.0f}' if peak else ''} |")


@click.command()
@click.option("--rows", default=1_000_000, help="Rows of the table.")
@click.option("--folder", type=click.Path(path_type=Path), help="Working directory; needs 1 KB per row. [temporary]")
def main(rows: int, folder: Path | None) -> None:
    """Measures undos."""
    with tempfile.TemporaryDirectory(dir=folder) as name, ServerProcess(Path(name) / "data") as server:
        load(server, rows)
        click.echo("| Operation | Seconds | CPU seconds | MB |\n| --- | --- | --- | --- |")
        measure_undo(server, ITEMS.get_all(*range(0, FEW_ROWS * 3, 3)), FEW_ROWS)
        measure_undo(server, ITEMS, rows)
        restore = ("restore", "--to", "latest", "-i", "bench.items", "--as", "bench.items=bench.copy")
        (timing, _), peak = with_peak_memory(server, lambda: rewinddb(server, *restore))
        print_row("a restore of the table", timing, peak)


if __name__ == "__main__":
    main()
