"""The server's CPU time for inserts of 1 KB rows, with and without a schema: python -m benchmarks.schemas."""

from __future__ import annotations

import statistics
import tempfile
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from benchmarks.tables import print_columns, print_row
from rewinddb.app.server_process import ServerProcess

CLIENTS: Final = 8
TEXTS: Final = [f"field{number}" for number in range(8)]
ROW: Final = {"email": "ada@example.com", "age": 36, "tags": ["a", "b"], **dict.fromkeys(TEXTS, "x" * 105)}
PROPERTIES: Final = {
    "id": {"type": "string"},
    "email": {"type": "string", "format": "email"},
    "age": {"type": "integer", "minimum": 0},
    "tags": {"type": "array", "items": {"enum": ["a", "b", "c"]}},
    **{name: {"type": "string", "maxLength": 200} for name in TEXTS},
}
SCHEMA: Final = {"properties": PROPERTIES, "required": list(PROPERTIES), "additionalProperties": False}


@click.command(help=__doc__)
@click.option("--rounds", default=100, help="Measurements of each table, in turns.")
@click.option("--rows", default=320, help="Single inserts per measurement. Batches have five times as many rows.")
def main(rounds: int, rows: int) -> None:
    with tempfile.TemporaryDirectory() as directory, ServerProcess(Path(directory, "data"), "--readers=0") as server:
        with server.connect() as conn:
            r.expr([r.table_create("plain"), r.table_create("checked")]).run(conn)
            assert r.table("checked").config().update({"schema": SCHEMA}).run(conn)["replaced"]
            assert r.table("checked").insert(ROW).run(conn)["inserted"]
        print_columns("Rows per insert", "µs per row", "With a schema", "Median ratio")
        for size, count in (1, rows), (200, max(CLIENTS, rows // 40)):
            costs: dict[str, list[float]] = {"plain": [], "checked": []}
            for number in range(rounds):
                for name in sorted(costs, reverse=bool(number % 2)):
                    bodies = [encode(r.table(name).insert(ROW if size == 1 else [ROW] * size))] * count
                    costs[name].append(run(server.port, server.pid, bodies, CLIENTS, 0, count).cpu_us / size)
            ratio = statistics.median(checked / plain for plain, checked in zip(*costs.values(), strict=True))
            print_row(str(size), *map(statistics.median, costs.values()), ratio)


if __name__ == "__main__":
    main()
