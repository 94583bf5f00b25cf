"""Cost of the operations on one customer or one request: python -m benchmarks.customers [PART]...

All figures are CPU time of the server and its workers. Alternatives are measured in turns, and medians are reported.
"""

import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks import app_user, busy_day_history, bytecodes, closed_loop
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import cpu_seconds
from integration import ROOT
from integration.kit.vaults import SYSTEM
from rewinddb.app.server_process import ServerProcess

DAY_WRITES: Final = 2_880_000
ROUNDS: Final = 9
WRITES_PER_ROUND: Final = 10_000
CONNECTIONS: Final = (1, 32)

Figures = Iterator[tuple[str, str, str]]
"""(what, measured, target)"""


def find_tag(folder: Path, scale: float, baseline: Path | None) -> Figures:
    """Every write of the day has two tags."""
    writes = int(DAY_WRITES * scale)
    busy_day_history.build(folder / "day", writes, has_tags=True)
    flags = "--config", str(folder / "day" / "settings.yaml"), "--readers", "0"
    with ServerProcess(folder / "day" / "data", *flags, deadline_s=busy_day_history.DEADLINE_S) as server:
        busy_day_history.wait_until_idle(server)
        conn, times = server.connect(), []
        for number in range(writes // 7, writes, writes // 7)[:5]:
            tags, before = {"request": busy_day_history.tags_of(number)["request"]}, cpu_seconds(server)
            found = SYSTEM.table("writes").get(["-2d", "latest", {"tags": tags}]).run(conn)["writes"]
            assert [one["tags"] for one in found] == [busy_day_history.tags_of(number)], found
            time.sleep(0.5)  # for the worker's exit
            times.append(cpu_seconds(server) - before)
    yield f"finding a tag among {writes:,} writes", f"{statistics.median(times):.2f} s", "3 s"


def tagged_writes(folder: Path, scale: float, baseline: Path | None) -> Figures:
    table, numbers, writes = r.table("tasks"), count(), int(WRITES_PER_ROUND * scale)

    def update(number: int, *, has_tags: bool) -> bytes:
        options = {"tags": busy_day_history.tags_of(number)} if has_tags else {}
        return closed_loop.encode(table.get(number % 1000).update({"n": number}), **options)

    with ServerProcess(folder / "data", "--readers", "0") as server:
        with app_user.connect(server.port) as conn:
            r.table_create("tasks").run(conn)
            table.insert(r.range(1000).map({"id": r.row, "n": -1, "text": "x" * 200})).run(conn)
        for connections in CONNECTIONS:
            ratios = []
            for round_number in range(ROUNDS):
                costs = {}
                for has_tags in (True, False)[:: 1 if round_number % 2 else -1]:
                    bodies = [update(next(numbers), has_tags=has_tags) for _ in range(writes)]
                    costs[has_tags] = closed_loop.run(server.port, server.pid, bodies, connections, 0, writes).cpu_us
                ratios.append(costs[True] / costs[False])
            what = f"a write with two tags, relative to one without; connections: {connections}"
            yield what, f"{statistics.median(ratios):.3f}", "1.15"


def untagged_queries(folder: Path, scale: float, baseline: Path | None) -> Figures:
    if baseline is not None:
        own, others = bytecodes.count(ROOT / "src"), bytecodes.count(baseline)
        for name in own:
            yield (
                f"bytecodes of {name}, relative to the baseline",
                f"{own[name].total() / others[name].total():.3f}",
                "1.01",
            )


PARTS: Final[dict[str, Callable[[Path, float, Path | None], Figures]]] = {
    "find-tag": find_tag,
    "tagged-writes": tagged_writes,
    "untagged-queries": untagged_queries,
}


@click.command(help=__doc__)
@click.argument("parts", nargs=-1, type=click.Choice(list(PARTS)))
@click.option("--scale", default=1.0, help="The share of the full amount of data.")
@click.option(
    "--baseline",
    type=click.Path(exists=True, path_type=Path),
    help="The directory src/ of the previous release. Without it, the comparisons with that release are left out.",
)
def main(parts: tuple[str, ...], scale: float, baseline: Path | None) -> None:
    print_columns("operation", "measured", "at most")
    for name in parts or PARTS:
        with tempfile.TemporaryDirectory() as folder:
            for figures in PARTS[name](Path(folder), scale, baseline):
                print_row(*figures)


if __name__ == "__main__":
    main()
