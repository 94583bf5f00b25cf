"""Starts three servers of either product without TLS. RethinkDB's table has one shard and three replicas."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from rethinkdb import r

from benchmarks.scale.serving import RETHINKDB, Endpoint
from integration.kit.clusters import Cluster
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.waiting import wait_until

MEMBERS: Final = 3
TABLE: Final = r.table("docs")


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
