"""Consistent point gets in a cluster of three: what they cost the leader and the followers.

For RethinkDB, the leader is the primary replica of a table with one shard and three replicas. All servers share this
machine's cores with the client, so the rate of the whole cluster is meaningful only with at least four cores.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.closed_loop import encode, run
from benchmarks.scale.serving import RETHINKDB, Endpoint, in_turns, products
from integration.kit.clusters import Cluster
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.waiting import wait_until

MEMBERS: Final = 3
TABLE: Final = r.table("docs")
TARGETS: Final = {"the leader": (0,), "one follower": (1,), "all three": (0, 1, 2)}


@contextmanager
def _rewinddb(directory: Path) -> Iterator[list[Endpoint]]:
    with closing(Cluster(directory, is_proxied=False, election_timeout_ms=None)) as cluster:
        members = [cluster.grow(MEMBERS).leader(), *cluster.followers()]
        with members[0].connect() as conn:
            r.table_create("docs").run(conn)
        yield [Endpoint(member.driver_port, member.process.pid) for member in members]


@contextmanager
def _rethinkdb(directory: Path) -> Iterator[list[Endpoint]]:
    members: list[RethinkDB] = []
    with ExitStack() as stack:
        for number in range(MEMBERS):
            members.append(RethinkDB(directory / f"r{number}", join=members[0] if members else None))
            stack.callback(members[-1].kill)
        with members[0].connect() as conn:
            wait_until(lambda: r.db("rethinkdb").table("server_status").count().run(conn) == MEMBERS, "all servers")
            r.table_create("docs", replicas=MEMBERS).run(conn)
            TABLE.wait(wait_for="all_replicas_ready").run(conn)
            primary = TABLE.config()["shards"][0]["primary_replica"].run(conn)
        members.sort(key=lambda member: member.folder.name != primary)
        yield [Endpoint(member.port, member.process.pid) for member in members]


def running_cluster(product: str, directory: Path) -> AbstractContextManager[list[Endpoint]]:
    """Yields three members with default settings, the leader first, and with the empty `TABLE`."""
    return _rethinkdb(directory) if product == RETHINKDB else _rewinddb(directory)


def _measure(
    members: Sequence[Endpoint], targets: Sequence[int], gets: list[bytes], clients: int, seconds: float
) -> tuple[float, float, float]:
    """Reads through the target members. Returns (gets per second, leader's CPU µs per get, followers' CPU µs)."""
    with ProcessPoolExecutor(len(targets)) as pool:
        before = [member.cpu_s() for member in members]
        loads = [pool.submit(run, *members[at], gets, clients, seconds) for at in targets]
        costs = [load.result() for load in loads]
        leader_s, *followers_s = (member.cpu_s() - cpu_s for member, cpu_s in zip(members, before, strict=True))
    count = sum(cost.operations for cost in costs)
    return sum(cost.per_second for cost in costs), leader_s / count * 1e6, sum(followers_s) / count * 1e6


@click.command()
@click.option("--rows", default=10_000, help="The rows of the table.")
@click.option("--clients", "client_counts", multiple=True, default=(1, 64), help="Connections per server. Repeatable.")
@click.option("--seconds", default=5.0, help="The duration of each measurement.")
@click.option("--rounds", default=3, help="Measurements of each cluster; the median is printed.")
def cluster(rows: int, client_counts: Sequence[int], seconds: float, rounds: int) -> None:
    """Measures point gets through the members of a cluster of three."""
    gets = [encode(TABLE.get(key)) for key in range(rows)]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        clusters = {name: stack.enter_context(running_cluster(name, Path(directory))) for name in products()}
        for members in clusters.values():
            with app_user.connect(members[0].port) as conn:
                TABLE.insert(r.range(rows).map(lambda key: {"id": key, "text": "x" * 200})).run(conn)
        click.echo("| gets through | clients each | server | gets/s | leader's CPU µs | followers' CPU µs |")
        click.echo("| --- " * 6 + "|")
        for clients in client_counts:
            for label, targets in TARGETS.items():
                measures = {
                    name: partial(_measure, members, targets, gets, clients, seconds)
                    for name, members in clusters.items()
                }
                for name, (rate, leader_us, followers_us) in in_turns(measures, rounds).items():
                    click.echo(f"| {label} | {clients} | {name} | {rate:,.0f} | {leader_us:.1f} | {followers_us:.1f} |")


if __name__ == "__main__":
    cluster()
