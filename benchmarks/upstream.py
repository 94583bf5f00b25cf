"""Latency that proxy mode adds to a point get: python -m benchmarks.upstream [--rounds N].

The upstream is RethinkDB if the environment variable RETHINKDB names its binary, and another RewindDB otherwise.
Sequential gets are sent directly and through the proxy in alternating rounds, so that both paths see the same machine
load. Only their difference within one run is meaningful.
"""

import tempfile
import time
from pathlib import Path

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import cpu_seconds
from integration.kit.raw_driver import RawDriver, encode
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess

GETS = 200
ROWS = 1000
TABLE = r.db("test").table("docs")


def run_gets(driver: RawDriver, times_s: list[float]) -> None:
    """Runs one round of sequential gets and appends their latencies to `times_s`."""
    for key in range(GETS):
        start_s = time.perf_counter()
        driver.send(1, encode(TABLE.get(key)))
        while not list(driver.receive()):
            pass  # the response is incomplete
        times_s.append(time.perf_counter() - start_s)


def print_row(name: str, times_s: list[float]) -> float:
    """Prints a row of the table and returns the median in milliseconds."""
    times_s.sort()
    median_ms, p99_ms = (1000 * times_s[int(share * len(times_s))] for share in (0.5, 0.99))
    click.echo(f"| {name} | {median_ms:.3f} ms | {p99_ms:.2f} ms |")
    return median_ms


@click.command()
@click.option("--rounds", default=100, help="Number of rounds on each path.")
def main(rounds: int) -> None:
    """Prints the latency of gets with and without the proxy."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        upstream = RethinkDB(directory / "upstream") if BINARY else ServerProcess(directory / "upstream")
        (directory / "settings.yaml").write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{upstream.port}'}}}}\n")
        proxy = ServerProcess(directory / "proxy", "--config", str(directory / "settings.yaml"))
        try:
            with upstream.connect() as conn:
                if "test" not in r.db_list().run(conn):
                    r.db_create("test").run(conn)
                r.db("test").table_create("docs").run(conn)
                TABLE.insert(r.range(ROWS).map(lambda key: {"id": key, "text": "x" * 1000})).run(conn)
            direct, relayed = app_user.driver(upstream.port), app_user.driver(proxy.port)
            run_gets(direct, [])
            run_gets(relayed, [])
            direct_s: list[float] = []
            relayed_s: list[float] = []
            before_s = cpu_seconds(proxy.pid)
            for _ in range(rounds):
                run_gets(direct, direct_s)
                run_gets(relayed, relayed_s)
            used_s = cpu_seconds(proxy.pid) - before_s
        finally:
            proxy.kill()
            upstream.kill()
    click.echo("| | median | p99 |\n| --- | --- | --- |")
    added_ms = -print_row("direct", direct_s) + print_row("through the proxy", relayed_s)
    click.echo(
        f"The proxy adds {added_ms:.3f} ms, and uses {1e6 * used_s / len(relayed_s):.0f} µs of CPU time per get."
    )


if __name__ == "__main__":
    main()
