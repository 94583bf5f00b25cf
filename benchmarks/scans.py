"""CPU time of first and repeated scans, and of writes beside them: python -m benchmarks.scans [--baseline OTHER/src].

Repeated queries change their constants. Every answer is checked.
"""

import os
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import batched
from pathlib import Path
from random import Random
from typing import Any, Final

import click
import orjson
from rethinkdb import r

from benchmarks import closed_loop
from benchmarks.other_databases.tickets import QUEUES, ticket
from benchmarks.tables import print_columns, print_row
from integration import ROOT
from rewinddb.app.server_process import ServerProcess

TICKETS: Final = r.table("tickets")
REPEATS: Final = 6
WRITES: Final = 1000  # between two scans
WRITE_ROUNDS: Final = 2

Rows = list[dict[str, Any]]
Query = Callable[[Rows, int], tuple[Any, Any]]
"""Returns the query of a turn, and its answer."""


def filter_and_count(rows: Rows, turn: int) -> tuple[Any, Any]:
    queue, minutes = QUEUES[turn % len(QUEUES)], 300 + 10 * turn
    query = TICKETS.filter((r.row["queue"] == queue) & (r.row["minutes"] > minutes)).count()
    return query, sum(row["queue"] == queue and row["minutes"] > minutes for row in rows)


def group_and_sum(rows: Rows, turn: int) -> tuple[Any, Any]:
    sums = {queue: sum(row["minutes"] for row in rows if row["queue"] == queue) for queue in QUEUES}
    return TICKETS.group("queue").sum("minutes"), sums


def sort_and_limit(rows: Rows, turn: int) -> tuple[Any, Any]:
    minutes = sorted((row["minutes"] for row in rows), reverse=True)[: 10 + turn]
    return TICKETS.order_by(r.desc("minutes")).limit(10 + turn)["minutes"], minutes


REPEATED: Final = {"`filter`": filter_and_count, "`group` and `sum`": group_and_sum, "`order_by`": sort_and_limit}


def measure(source: Path, rows: Rows) -> Iterator[tuple[str, float]]:
    """Yields the CPU µs of a new server for each row of a scan, and for each write."""
    environment = os.environ | {"PYTHONPATH": str(source.resolve())}
    with (
        tempfile.TemporaryDirectory() as directory,
        ServerProcess(Path(directory, "data"), "--readers=0", environment=environment) as server,
        server.connect() as conn,
    ):
        r.table_create("tickets", primary_key="_id").run(conn)
        for batch in batched(rows, 500, strict=False):
            TICKETS.insert(r.json(orjson.dumps(batch).decode()), durability="soft").run(conn)
        TICKETS.count(lambda row: row.count() > 0).run(conn)  # reads whole rows, so it warms only the block cache

        def scan_us(make: Query, turn: int) -> float:
            query, expected = make(rows, turn)
            before_s = closed_loop.cpu_seconds(server.pid)
            assert query.run(conn) == expected
            return (closed_loop.cpu_seconds(server.pid) - before_s) * 1e6 / len(rows)

        yield "first `filter`, per row", scan_us(filter_and_count, 0)
        yield "second `filter`, per row", scan_us(filter_and_count, 1)
        for name, make in REPEATED.items():
            yield f"repeated {name}, per row", statistics.mean(scan_us(make, turn) for turn in range(REPEATS))
        rng = Random(1)
        for turn in range(WRITE_ROUNDS):
            before_s = closed_loop.cpu_seconds(server.pid)
            for row in rng.sample(rows, WRITES):
                row["minutes"] += 1
                TICKETS.get(row["_id"]).update({"minutes": row["minutes"]}).run(conn)
            yield "an update between scans", (closed_loop.cpu_seconds(server.pid) - before_s) * 1e6 / WRITES
            yield f"`filter` after {WRITES:,} updates, per row", scan_us(filter_and_count, turn)


@click.command(help=__doc__)
@click.option("--baseline", type=click.Path(exists=True, path_type=Path), help="The src/ of another checkout.")
@click.option("--rows", "row_count", default=100_000)
@click.option("--rounds", default=3)
def main(baseline: Path | None, row_count: int, rounds: int) -> None:
    sources = [ROOT / "src", *([baseline] if baseline else [])]
    figures: dict[str, dict[Path, list[float]]] = defaultdict(lambda: defaultdict(list))
    rows = [ticket(number) for number in range(row_count)]
    for _ in range(rounds):
        for source in sources:
            for name, cpu_us in measure(source, [row.copy() for row in rows]):
                figures[name][source].append(cpu_us)
    click.echo(f"The table has {row_count:,} rows of 900 bytes.\n")
    print_columns("work", "CPU µs", *(["CPU µs: baseline", "ratio"] if baseline else []))
    for name, sides in figures.items():
        ours, *others = map(statistics.median, sides.values())
        print_row(name, ours, *(cell for other in others for cell in (other, other / ours)))


if __name__ == "__main__":
    main()
