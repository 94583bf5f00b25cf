"""Soft writes on three members: [RETHINKDB=BINARY] python -m benchmarks.soft_writes [--baseline PROGRAM]

Clients connect to the leader. RethinkDB's table has a replica on each of three servers, and its clients connect to the
primary one.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.load.dataset import BATCH, TABLE, Dataset, encode_each
from benchmarks.load.generator import STAMP, Result, expecting, frames, generate
from benchmarks.scale.serving import RETHINKDB, REWINDDB, Endpoint, in_turns, print_comparison, print_header, products
from benchmarks.three_servers import CACHE_MB, Servers, members_of, replicas
from integration.kit.clusters import Cluster
from rewinddb.app.server_process import COMMAND

SINGLE_INSERTS: Final = 300
Load = Callable[[Endpoint], Result]


@contextmanager
def _members(directory: Path, command: Sequence[str]) -> Iterator[Servers]:
    flags = "--cache-bytes", str(CACHE_MB << 20)
    with closing(Cluster(directory, *flags, is_proxied=False, commands=[command])) as cluster:
        yield members_of(cluster.grow(3))


def _batches(data: Dataset, clients: int, server: Endpoint) -> Result:
    inserts = expecting(data.inserts("soft"), "inserted", BATCH)
    return generate("replay", server, inserts, connections=clients, count=data.count // BATCH).times(BATCH)


def _single_rows(durability: str, server: Endpoint) -> Result:
    rows = (row | {"id": STAMP} for row in Dataset(BATCH).rows)
    inserts = frames(encode_each(lambda row: TABLE.insert(row, durability=durability), rows))
    return generate("replay", server, expecting(inserts, "inserted", 1), count=SINGLE_INSERTS)


def _measure(load: Load, servers: Servers) -> tuple[float, float]:
    """Returns the rows per second, and the CPU time per row until the servers are idle again."""
    with app_user.connect(servers.endpoints[0].port) as conn:
        r.table_create("docs", **servers.table_options).run(conn)
        TABLE.wait().run(conn)
        before_s = servers.cpu_s()
        result = load(servers.endpoints[0])
        for endpoint in servers.endpoints:
            endpoint.wait_until_idle()
        cpu_s = servers.cpu_s() - before_s
        if (stored := TABLE.count().run(conn)) != result.units:
            raise click.ClickException(f"{result.units} rows were acknowledged, but the table has {stored}.")
        r.table_drop("docs").run(conn)
    return result.rate, cpu_s / result.units * 1e6


@click.command(help=__doc__)
@click.option("--rows", "sizes", multiple=True, default=(10_000, 40_000), help="Rows of 1.3 KB in each load.")
@click.option("--rounds", default=3, help="Measurements of each cluster; the median is printed.")
@click.option("--baseline", type=click.Path(exists=True), help="The `rewinddb` program of a build to compare with.")
def main(sizes: Sequence[int], rounds: int, baseline: str | None) -> None:
    loads: dict[str, Load] = {}
    for data in (Dataset(size - size % BATCH) for size in sizes):
        for clients, who in ((1, "one client"), (4, "four clients")):
            loads[f"{data.count:,} rows in soft batches of {BATCH}, {who}"] = partial(_batches, data, clients)
    loads |= {f"single {kind} inserts, one client": partial(_single_rows, kind) for kind in ("soft", "hard")}
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        clusters = {REWINDDB: stack.enter_context(_members(Path(scratch, "members"), COMMAND))}
        if baseline:
            clusters["baseline"] = stack.enter_context(_members(Path(scratch, "baseline"), [baseline]))
        if RETHINKDB in products():
            clusters[RETHINKDB] = stack.enter_context(replicas(Path(scratch)))
        print_header(("workload",), ("rows per s", "CPU µs"), clusters)
        for label, load in loads.items():
            measures = {name: partial(_measure, load, servers) for name, servers in clusters.items()}
            print_comparison((label,), in_turns(measures, rounds))


if __name__ == "__main__":
    main()
