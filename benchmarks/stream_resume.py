"""Resuming a change stream after another database was loaded: python -m benchmarks.stream_resume

It prints the server's CPU time and the bytes that it reads, in turns with a replay of that load.
"""

from __future__ import annotations

import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.change_stream import BATCH_ROWS, DB, TABLES, Subscriber, create_tables, load
from benchmarks.scale.serving import Endpoint, in_turns
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB
from rewinddb.app.server_process import ServerProcess

QUIET: Final = r.db("quiet")


def _read_bytes(server: Endpoint) -> int:
    return int(Path(f"/proc/{server.pid}/io").read_text().split()[1])


def _resume(server: Endpoint, stream: Any, rows: int) -> tuple[float, float]:
    """Returns the CPU time in ms, and the MB that were read."""
    server.wait_until_idle()
    cpu_s, read_bytes = server.cpu_s(), _read_bytes(server)
    with closing(Subscriber(server, [stream])) as reader:
        reader.read(rows)
        return (server.cpu_s() - cpu_s) * 1000, (_read_bytes(server) - read_bytes) / MB


def _measure(server: Endpoint, megabytes: int, rounds: int) -> None:
    create_tables(server)
    with app_user.connect(server.port) as conn:
        r.expr([r.db_create("quiet"), QUIET.table_create("t")]).run(conn)
        quiet, busy = (db.changes(resume_after=next(db.changes().limit(1).run(conn))["position"]) for db in (QUIET, DB))
        load(server, TABLES[:1] * (megabytes * 1000 // BATCH_ROWS))
        QUIET.table("t").insert({}).run(conn)
    measures = {
        "resume": partial(_resume, server, quiet, 1),
        "replay": partial(_resume, server, busy, megabytes * 1000),
    }
    results = in_turns(measures, rounds)
    print_row(f"{megabytes} MB", *results["resume"], *results["replay"])


@click.command(help=__doc__)
@click.option("--sizes", default="300,1000", help="Sizes of the load in MB, separated by commas.")
@click.option("--rounds", default=3, help="Measurements of each; the median is printed.")
def main(sizes: str, rounds: int) -> None:
    print_columns("Load", "Resume, CPU ms", "MB read", "Replay, CPU ms", "MB read")
    for megabytes in map(int, sizes.split(",")):
        with tempfile.TemporaryDirectory() as scratch, ServerProcess(Path(scratch, "data"), "--readers=0") as server:
            _measure(Endpoint(server.port, server.pid), megabytes, rounds)


if __name__ == "__main__":
    main()
