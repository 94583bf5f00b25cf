"""What the driver port adds to a point get on its way to a cluster: python -m benchmarks.upstream [--rounds N].

The cluster is a RethinkDB where the environment variable RETHINKDB names its binary, else another RewindDB. Gets go
one after the other over one connection, in turns of GETS to the cluster and through the port.

One rule: both ways share each moment of the machine, so only their difference is told from one run.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import cpu_seconds
from integration.raw_driver import RawDriver, encode
from integration.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

GETS = 200
ROWS = 1000
TABLE = r.db("test").table("docs")


def ask(driver: RawDriver, times_s: list[float]) -> None:
    """GETS gets, one after the other."""
    for key in range(GETS):
        began_s = time.perf_counter()
        driver.send(1, encode(TABLE.get(key)))
        while not list(driver.receive()):
            """The rest of the answer."""
        times_s.append(time.perf_counter() - began_s)


def show(name: str, times_s: list[float]) -> float:
    """A line of the table; the median in milliseconds."""
    times_s.sort()
    median_ms, slow_ms = (1000 * times_s[int(share * len(times_s))] for share in (0.5, 0.99))
    click.echo(f"| {name} | {median_ms:.3f} ms | {slow_ms:.2f} ms |")
    return median_ms


@click.command()
@click.option("--rounds", default=100, help="Turns of each way.")
def main(rounds: int) -> None:
    """Starts both servers, measures, and ends them."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        behind = RethinkDB(folder / "behind") if BINARY else ServerProcess(folder / "behind")
        (folder / "settings.yaml").write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{behind.port}'}}}}\n")
        front = ServerProcess(folder / "front", "--config", str(folder / "settings.yaml"))
        try:
            with behind.connect() as conn:
                if "test" not in r.db_list().run(conn):
                    r.db_create("test").run(conn)
                r.db("test").table_create("docs").run(conn)
                TABLE.insert(r.range(ROWS).map(lambda key: {"id": key, "text": "x" * 1000})).run(conn)
            direct, relayed = app_user.driver(behind.port), app_user.driver(front.port)
            ask(direct, [])
            ask(relayed, [])
            direct_s: list[float] = []
            relayed_s: list[float] = []
            before_s = cpu_seconds(front.pid)
            for _ in range(rounds):
                ask(direct, direct_s)
                ask(relayed, relayed_s)
            used_s = cpu_seconds(front.pid) - before_s
        finally:
            front.kill()
            behind.kill()
    click.echo("| | half of the gets take up to | 99 of 100 |\n| --- | --- | --- |")
    added_ms = -show("to the cluster", direct_s) + show("through the port", relayed_s)
    click.echo(
        f"The port adds {added_ms:.3f} ms, and uses {1e6 * used_s / len(relayed_s):.0f} µs of CPU time for a get."
    )


if __name__ == "__main__":
    main()
