"""Cost of reading the head of an index after many deletions there: python -m benchmarks.job_queue.

This is the access pattern of a job queue. The same query is measured after each batch of deletions.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import click
from rethinkdb import r

from benchmarks.closed_loop import encode, run
from benchmarks.load.dataset import key
from rewinddb.app.server_process import ServerProcess

TABLE = r.table("jobs")
ROWS = 100_000
BATCH = 1000
DELETED_COUNTS = (0, 1_000, 10_000, 40_000)


@click.command()
@click.option("--seconds", default=2.0, help="Duration of each measurement.")
def main(seconds: float) -> None:
    """Prints the CPU microseconds of reading the first row, by number of deleted rows."""
    first = [encode(TABLE.order_by(index="due").limit(1))]
    with (
        tempfile.TemporaryDirectory() as name,
        ServerProcess(Path(name) / "data", "--log-level", "error") as server,
        server.connect() as conn,
    ):
        r.table_create("jobs").run(conn)
        TABLE.index_create("due").run(conn)
        TABLE.index_wait("due").run(conn)
        for begin in range(0, ROWS, BATCH):
            rows = [{"id": key(at), "due": at, "text": key(at) * 12} for at in range(begin, begin + BATCH)]
            TABLE.insert(rows, durability="soft").run(conn)
        deleted = 0
        for count in DELETED_COUNTS:
            TABLE.order_by(index="due").limit(count - deleted).delete(durability="soft").run(conn)
            deleted = count
            cost = run(server.port, server.pid, first, 4, seconds)
            click.echo(f"{count:7,} deleted: first row {cost.cpu_us:6.0f} µs CPU, p99 {cost.p99_ms:.1f} ms")


if __name__ == "__main__":
    main()
