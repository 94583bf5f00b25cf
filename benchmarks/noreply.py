"""Pipelined `noreply` inserts through a follower and a reader: python -m benchmarks.noreply [--baseline PYTHON]

One connection sends all inserts at once, and then waits for them. The CPU time is that of all server processes.
"""

import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks.scale.serving import REWINDDB, Endpoint, in_turns, print_comparison, print_header
from benchmarks.three_servers import members_of
from integration import ROOT
from integration.kit.clusters import Cluster
from integration.kit.raw_driver import HEADER, RawDriver, encode
from integration.kit.readers import BY_READERS, wait_for_readers
from rewinddb.app.server_process import ServerProcess

TABLE: Final = r.table("docs")
NOREPLY_WAIT: Final = b"[4]"


@contextmanager
def follower(directory: Path, python: str) -> Iterator[Sequence[Endpoint]]:
    with closing(Cluster(directory, "--readers=0", is_proxied=False, commands=[[python, "-m", "rewinddb"]])) as cluster:
        yield members_of(cluster.grow(3)).endpoints


@contextmanager
def reader(directory: Path, python: str) -> Iterator[Sequence[Endpoint]]:
    with ServerProcess(directory, "--readers=1", command=[python, *BY_READERS[1:]], cwd=ROOT) as server:
        wait_for_readers(server, 1)
        yield [Endpoint(server.port, server.pid)]


def _measure(endpoints: Sequence[Endpoint], count: int) -> tuple[float, float]:
    """Returns the writes per second through the last endpoint, and the CPU time of each."""
    bodies = (encode(TABLE.insert({"id": key, "text": "x" * 200}), noreply=True) for key in range(count))
    frames = b"".join(HEADER.pack(token, len(body)) + body for token, body in enumerate(bodies))
    with r.connect("127.0.0.1", endpoints[0].port) as conn, closing(RawDriver(endpoints[-1].port)) as driver:
        r.table_create("docs").run(conn)
        cpu_s, start_s = sum(one.cpu_s() for one in endpoints), time.monotonic()
        driver.socket.sendall(frames)
        driver.ask(NOREPLY_WAIT)
        elapsed_s, cpu_s = time.monotonic() - start_s, sum(one.cpu_s() for one in endpoints) - cpu_s
        if (stored := TABLE.count().run(conn)) != count:
            raise click.ClickException(f"{count} rows were sent, but the table has {stored}.")
        r.table_drop("docs").run(conn)
    return count / elapsed_s, cpu_s / count * 1e6


@click.command(help=__doc__)
@click.option("--rows", "sizes", multiple=True, default=(1000, 4000), help="Inserts in each load.")
@click.option("--rounds", default=3, help="Measurements of each build; the median is printed.")
@click.option("--baseline", type=click.Path(exists=True), help="The Python interpreter of a build to compare with.")
def main(sizes: Sequence[int], rounds: int, baseline: str | None) -> None:
    builds = {REWINDDB: sys.executable} | ({"baseline": baseline} if baseline else {})
    print_header(("workload",), ("writes per s", "CPU µs"), builds)
    for route in (follower, reader):
        with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
            servers = {name: stack.enter_context(route(Path(scratch, name), python)) for name, python in builds.items()}
            for size in sizes:
                measures = {name: partial(_measure, endpoints, size) for name, endpoints in servers.items()}
                print_comparison((f"{size:,} inserts through a {route.__name__}",), in_turns(measures, rounds))


if __name__ == "__main__":
    main()
