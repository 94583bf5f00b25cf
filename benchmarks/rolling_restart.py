"""A rolling restart behind HAProxy: [RETHINKDB=BINARY] python -m benchmarks.rolling_restart

A pool of rethinkdbdash sends gets and inserts over TLS. Each of three servers is drained at the balancer, restarted and
added again, the leader or primary replica last. HAProxy has `deploy/haproxy.cfg`; for RethinkDB, which has no readiness
probe, it checks the driver port. It needs haproxy, node and npm.
"""

import json
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from rethinkdb import r

from benchmarks.scale.serving import RETHINKDB, REWINDDB, products
from benchmarks.tables import print_columns, print_row
from integration import DEADLINE_S, ROOT
from integration.kit.clusters import Member, free_port
from integration.kit.deployed.deployment import PASSWORD, SecureCluster
from integration.kit.javascript import PROGRAMS
from integration.kit.programs import running
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.waiting import wait_until
from tests import pem

TABLE: Final = r.table("docs")
PAUSE_S: Final = 1.0  # between the steps


class Server(NamedTuple):
    """`address` is for HAProxy. `restart` returns once the cluster is whole again."""

    address: str
    restart: Callable[[], None]


class Site(NamedTuple):
    """`prepare` makes the last server the one that executes writes."""

    servers: Sequence[Server]
    ca_file: Path
    connect: Callable[[], Any]
    prepare: Callable[[], object]


class _ProbedCluster(SecureCluster):
    def default_settings(self, member: Member) -> dict[str, Any]:
        return {**super().default_settings(member), "http": {"tls": self.tls}}


@contextmanager
def _rewinddb(directory: Path) -> Iterator[Site]:
    def restart(member: Member, http_port: int) -> None:
        member.process.stop()
        member.start(f"--http-port={http_port}")
        cluster.wait_for_voters(3)

    with closing(_ProbedCluster(directory, is_proxied=False, has_web=True)) as cluster:
        servers = []
        for port in [free_port() for _ in range(3)]:
            last = cluster.add(f"--http-port={port}")
            servers.append(Server(f"127.0.0.1:{last.driver_port} port {port}", partial(restart, last, port)))
        cluster.wait_for_voters(3)
        with last.connect() as conn:
            r.table_create("docs").run(conn)
        yield Site(servers, cluster.ca_file, last.connect, partial(cluster.make_leader, last))


@contextmanager
def _rethinkdb(directory: Path) -> Iterator[Site]:
    def wait_for_replicas() -> None:
        with processes[0].connect() as conn:
            wait_until(lambda: TABLE.wait().run(conn), "all replicas")

    def restart(process: RethinkDB) -> None:
        process.stop()
        process.start()
        wait_for_replicas()

    directory.mkdir()
    ca_file, ca_key = pem.authority(directory)
    certificate, key = map(str, pem.signed(directory, ca_file, ca_key, "member"))
    flags = "--driver-tls-cert", certificate, "--driver-tls-key", key, "--initial-password", PASSWORD
    login = {"password": PASSWORD, "ssl": {"ca_certs": str(ca_file)}}
    with ExitStack() as stack:
        processes: list[RethinkDB] = []
        for name in "abc":
            processes.append(RethinkDB(directory / name, next(iter(processes), None), flags=flags, login=login))
            stack.callback(processes[-1].kill)
        with processes[0].connect() as conn:
            wait_until(lambda: r.db("rethinkdb").table("server_config").count().run(conn) == 3, "three servers")
            r.table_create("docs").run(conn)
            TABLE.config().update({"shards": [{"primary_replica": "c", "replicas": list("abc")}]}).run(conn)
        servers = [Server(f"127.0.0.1:{one.port} port {one.port}", partial(restart, one)) for one in processes]
        yield Site(servers, ca_file, processes[0].connect, wait_for_replicas)


def _balancer_settings(site: Site, directory: Path, port: int, *, has_probe: bool) -> Path:
    text = (ROOT / "deploy/haproxy.cfg").read_text(encoding="utf-8")
    text = text.replace("bind :28015", f"bind 127.0.0.1:{port}").replace("log stdout", "log stderr")
    text = text.replace("/run/haproxy", str(directory)).replace("/etc/rewinddb/ca.pem", str(site.ca_file))
    text = re.sub(r"db(\d)\.example\.org:28015", lambda found: site.servers[int(found[1]) - 1].address, text)
    (file := directory / "haproxy.cfg").write_text(text if has_probe else re.sub("option httpchk.*", "", text))
    return file


def _measure(site: Site, directory: Path, rate: int, *, has_probe: bool) -> tuple[int, ...]:
    def command(text: str) -> str:
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(directory / "admin.sock"))
            admin.sendall(f"{text}\n".encode())
            return admin.makefile().read().strip()

    def are_all_up() -> bool:
        return len(re.findall(r",UP,.*L[67]OK", command("show stat"))) == len(site.servers)

    def set_state(number: int, state: str) -> None:
        if error := command(f"set server rewinddb/db{number} state {state}"):
            raise click.ClickException(error)
        time.sleep(PAUSE_S)

    site.prepare()
    settings = _balancer_settings(site, directory, port := free_port(), has_probe=has_probe)
    load = ["node", str(directory / "js/pooled_load.js"), str(port), str(rate), str(site.ca_file), PASSWORD]
    with running("haproxy", "-db", "-q", "-f", settings, is_ready=are_all_up), ExitStack() as stack:
        client = stack.enter_context(subprocess.Popen(load, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(client.kill)
        assert client.stdout is not None
        client.stdout.readline()
        for number, server in enumerate(site.servers, 1):
            set_state(number, "drain")
            server.restart()
            set_state(number, "ready")
            wait_until(are_all_up, "the balancer's checks")
        outcomes = json.loads(client.communicate(timeout=DEADLINE_S)[0])
    with site.connect() as conn:
        stored = set(TABLE["id"].run(conn))
        TABLE.delete().run(conn)
    if lost := set(outcomes["acknowledged"]) - stored:
        raise click.ClickException(f"{len(lost)} acknowledged rows are missing.")
    for error, count in Counter(outcomes["errors"]).most_common(5):
        click.echo(f"{count} times: {error}", err=True)
    return outcomes["sent"], len(outcomes["errors"]), len(stored.intersection(outcomes["failed"]))


@click.command(help=__doc__)
@click.option("--rate", "rates", multiple=True, default=(20, 60), help="Queries per second.")
def main(rates: Sequence[int]) -> None:
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as stack:
        directory = Path(scratch)
        shutil.copytree(PROGRAMS, directory / "js", ignore=shutil.ignore_patterns("node_modules"))
        subprocess.run(["npm", "ci", "--silent", "--ignore-scripts", "--no-audit"], cwd=directory / "js", check=True)
        sites = {REWINDDB: stack.enter_context(_rewinddb(directory / REWINDDB))}
        if RETHINKDB in products():
            sites[RETHINKDB] = stack.enter_context(_rethinkdb(directory / RETHINKDB))
        print_columns("server and load", "queries", "failed", "failed writes that were applied")
        for rate in rates:
            for name, site in sites.items():
                figures = _measure(site, directory, rate, has_probe=name == REWINDDB)
                print_row(f"{name}, {rate} per s", *(f"{figure:,}" for figure in figures))


if __name__ == "__main__":
    main()
