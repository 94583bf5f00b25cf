"""Both products as they are deployed: [RETHINKDB=BINARY] python -m benchmarks.deployed [--baseline PROGRAM]

Each has three servers with a password, and TLS on the driver and cluster ports. RewindDB also archives its log to an
encrypted vault. The table has two secondary indexes. CPU times are those of all processes of all three servers, and
include what they spend when idle. For RethinkDB, the leader is the server with the primary replica.
"""

import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.load.dataset import BATCH, TABLE, Dataset, encode_each
from benchmarks.load.generator import STAMP, Result, expecting, generate
from benchmarks.scale.serving import RETHINKDB, REWINDDB, in_turns, print_comparison, print_header, products
from benchmarks.three_servers import CACHE_MB, Servers, members_of, replicas
from integration.kit.deployed.deployment import Deployment
from rewinddb.app.server_process import COMMAND

LEADER, FOLLOWER, ALL = slice(0, 1), slice(1, 2), slice(0, 3)
IDLE_S: Final = 3.0  # a whole number of the servers' periods
MAX_GENERATOR_SHARE: Final = 0.8  # of a core; above it, the rate might be the generator's


def _gets(data: Dataset) -> list[str]:
    return [expecting(data.for_each_key("get", TABLE.get), "visits", 0)]


def _inserts(data: Dataset) -> list[str]:
    rows = (row | {"id": STAMP} for row in data.rows[:BATCH])
    return [expecting(data.queries("insert", lambda: encode_each(TABLE.insert, rows)), "inserted", 1)]


def _updates(data: Dataset) -> list[str]:
    return [expecting(data.for_each_key("update", lambda key: TABLE.get(key).update({"field0": STAMP})), "replaced", 1)]


class Workload(NamedTuple):
    """`arguments` returns those of the load generator. A `rate` of 0 means as fast as the servers answer."""

    label: str
    arguments: Callable[[Dataset], list[str]]
    members: slice
    clients: int = 1
    rate: int = 0


GETS: Final = Workload("gets, 48 clients, all members", _gets, ALL, 48)
INSERTS: Final = Workload("inserts, 48 clients, all members", _inserts, ALL, 48)
WORKLOADS: Final = (
    Workload("gets, 48 clients, leader", _gets, LEADER, 48),
    GETS,
    Workload("gets, one client, leader", _gets, LEADER),
    Workload("gets, one client, follower", _gets, FOLLOWER),
    Workload("logins, one client, all members", lambda _: ["--connect-only"], ALL),
    Workload("inserts, 20 a second, leader", _inserts, LEADER, rate=20),
    Workload("inserts, 20 a second, follower", _inserts, FOLLOWER, rate=20),
    Workload("inserts, one client, leader", _inserts, LEADER),
    Workload("inserts, one client, follower", _inserts, FOLLOWER),
    INSERTS,
    Workload("updates, 48 clients, all members", _updates, ALL, 48),
)


def _generate(servers: Servers, members: slice, *arguments: str, **options: object) -> Result:
    ports = ",".join(str(endpoint.port) for endpoint in servers.endpoints[members])
    pids = ",".join(str(endpoint.pid) for endpoint in servers.endpoints)
    return generate("replay-tls", servers.endpoints[0], *arguments, port=ports, server_pid=pids, **options)


def _load(data: Dataset, servers: Servers) -> None:
    with servers.connect_as_admin() as conn:
        app_user.create(conn)
        r.table_create("docs", **servers.table_options).run(conn)
        TABLE.wait().run(conn)
        r.expr(["ref", "created"]).for_each(lambda name: TABLE.index_create(name)).run(conn)
        TABLE.index_wait().run(conn)
    _generate(servers, LEADER, expecting(data.inserts("hard"), "inserted", BATCH), count=data.count // BATCH)
    for at in range(len(servers.endpoints)):  # otherwise the first workload would pay for filling the caches
        _generate(servers, slice(at, at + 1), *_gets(data), connections=48, count=2 * data.count)
    for endpoint in servers.endpoints:
        endpoint.wait_until_idle()


def _measure(workload: Workload, data: Dataset, seconds: float, servers: Servers) -> tuple[float, float]:
    options = {"connections": workload.clients, "rate": workload.rate, "seconds": seconds}
    result = _generate(servers, workload.members, *workload.arguments(data), **options)
    if result.client_cpu_s > MAX_GENERATOR_SHARE * result.wall_s:
        raise click.ClickException(f"The load generator limits the rate of `{workload.label}`.")
    servers.endpoints[0].wait_until_idle()
    return result.cpu_us, result.rate


def _idle_percent(servers: Servers) -> tuple[float]:
    before_s = servers.cpu_s()
    time.sleep(IDLE_S)
    return ((servers.cpu_s() - before_s) / IDLE_S * 100,)


def _deployment(directory: Path, command: Sequence[str]) -> Deployment:
    flags = "--cache-bytes", str(CACHE_MB << 20)
    return Deployment(directory, *flags, is_proxied=False, commands=[command], election_timeout_ms=None)


def _rethinkdb_flags(model: Deployment) -> list[str]:
    """Gives RethinkDB the same password and certificate."""
    flags = ["--initial-password", model.login["password"], "--cluster-tls-ca", str(model.ca_file)]
    for port in ("driver", "cluster"):
        flags += [f"--{port}-tls-cert", model.tls["certificate_file"], f"--{port}-tls-key", model.tls["key_file"]]
    return flags


@click.command(help=__doc__)
@click.option("--rows", default=10_000, help="Rows of 1.3 KB in the table.")
@click.option("--seconds", default=1.0, help="Length of one measurement.")
@click.option("--rounds", default=5, help="Measurements of each cluster; the median is printed.")
@click.option("--baseline", type=click.Path(exists=True), help="The `rewinddb` program of a build to compare with.")
def main(rows: int, seconds: float, rounds: int, baseline: str | None) -> None:
    data = Dataset(rows - rows % BATCH)
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        commands = {REWINDDB: COMMAND} | ({"baseline": [baseline]} if baseline else {})
        ours = {
            name: stack.enter_context(closing(_deployment(Path(scratch, name), command))).deploy()
            for name, command in commands.items()
        }
        clusters = {name: members_of(deployment) for name, deployment in ours.items()}
        if RETHINKDB in products():
            model = ours[REWINDDB]
            clusters[RETHINKDB] = stack.enter_context(
                replicas(Path(scratch), flags=_rethinkdb_flags(model), login=model.login)
            )
        for servers in clusters.values():
            _load(data, servers)
        idle = in_turns({name: partial(_idle_percent, servers) for name, servers in clusters.items()}, min(rounds, 3))
        print_header(("workload",), ("CPU µs", "per s"), clusters)
        for workload in WORKLOADS:
            measures = {name: partial(_measure, workload, data, seconds, servers) for name, servers in clusters.items()}
            print_comparison((workload.label,), in_turns(measures, rounds), is_cost=True)
        if any(members_of(deployment).endpoints != clusters[name].endpoints for name, deployment in ours.items()):
            raise click.ClickException("The leader changed during the run, so its rows and a follower's are mixed up.")
    shares = " and ".join(f"{percent:.1f} % of a core for {name}" for name, (percent,) in idle.items())
    click.echo(f"\nThree idle servers together take {shares}.")


if __name__ == "__main__":
    main()
