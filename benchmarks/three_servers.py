"""A cluster of either product, as the benchmarks of three members see it."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from rethinkdb import r

from benchmarks.scale.serving import Endpoint
from integration.kit.clusters import Cluster
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.waiting import wait_until

CACHE_MB: Final = 512


class Servers(NamedTuple):
    """Three servers, the one that executes writes first, and the options with which they create a table."""

    endpoints: Sequence[Endpoint]
    table_options: dict[str, object]
    connect_as_admin: Callable[[], Any]

    def cpu_s(self) -> float:
        return sum(endpoint.cpu_s() for endpoint in self.endpoints)


def members_of(cluster: Cluster) -> Servers:
    members = cluster.leader(), *cluster.followers()
    return Servers([Endpoint(member.driver_port, member.process.pid) for member in members], {}, members[0].connect)


@contextmanager
def replicas(directory: Path, **server_options: Any) -> Iterator[Servers]:
    """Three RethinkDB servers. A table gets a replica on each, and its primary on the first."""
    with ExitStack() as stack:
        servers: list[RethinkDB] = []
        for name in "abc":
            servers.append(
                RethinkDB(directory / name, join=next(iter(servers), None), cache_mb=CACHE_MB, **server_options)
            )
            stack.callback(servers[-1].kill)
        with servers[0].connect() as conn:
            config = r.db("rethinkdb").table("server_config")
            wait_until(lambda: config.count().run(conn) == len(servers), "three servers")
            config.filter({"name": "a"}).update({"tags": ["first"]}).run(conn)
        options = {"replicas": {"first": 1, "default": 2}, "primary_replica_tag": "first"}
        yield Servers([Endpoint(server.port, server.process.pid) for server in servers], options, servers[0].connect)
