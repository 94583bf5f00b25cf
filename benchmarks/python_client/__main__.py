"""The Python client: [POSTGRES_BIN=DIRECTORY] [MONGO_BIN=DIRECTORY] python -m benchmarks.python_client

It measures the CPU time of each library in its own process, in turns, with rows of ten fields and without TLS. It then
measures imports, and counts the calls that fail while three members with TLS restart, die or freeze.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from importlib import import_module
from pathlib import Path
from typing import Final

import click
from rethinkdb import r

from benchmarks.python_client.libraries import JOBS
from benchmarks.tables import print_columns, print_row
from integration import ROOT
from integration.kit.client_load import COUNTERS, Worker, cluster_client, working
from integration.kit.clusters import Cluster
from integration.kit.deployed.deployment import SecureCluster
from integration.kit.python_clients import KINDS, client_factory
from rewinddb.app.server_process import ServerProcess

OTHERS: Final = {"psycopg": ("PostgreSQL", "POSTGRES_BIN"), "PyMongo": ("MongoDB", "MONGO_BIN")}
RIVALS: Final = {"Client": "driver", "AsyncClient": "asyncio driver"}
IMPORTS: Final = ("import rethinkdb", "import rewinddb, rethinkdb", "from rewinddb import Client")
FREEZE_S: Final = 5.0


@contextmanager
def _servers(folder: Path) -> Iterator[dict[str, int]]:
    """Yields the port for each library."""
    with ExitStack() as stack:
        server = stack.enter_context(ServerProcess(folder / "rewinddb", "--readers", "0"))
        ports = dict.fromkeys((name for pair in RIVALS.items() for name in pair), server.port)
        for library, (name, variable) in OTHERS.items():
            if os.environ.get(variable):
                (folder / name).mkdir()
                kind = getattr(import_module(f"benchmarks.other_databases.{name.lower()}"), name)
                system = stack.enter_context(closing(kind(folder / name, None)))
                system.start()
                ports[library] = system.port
        yield ports


def _print_cpu_times(folder: Path, rounds: int) -> None:
    """Both clients also get their ratio to the driver's connection of the same kind."""
    with _servers(folder) as ports, ExitStack() as stack:
        processes = {}
        for library, port in ports.items():
            command = [sys.executable, "-W", "ignore", "-m", f"{__package__}.libraries", library, str(port)]
            process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            processes[library] = stack.enter_context(process)
        rows = {}
        for job in sorted(JOBS, key=lambda job: job != "row of a scan"):  # before the tables grow
            runs = defaultdict(list)
            for _ in range(rounds):
                for library, process in processes.items():
                    print(job, file=process.stdin, flush=True)
                    runs[library].append(float(process.stdout.readline()))
            medians = {library: statistics.median(values) for library, values in runs.items()}
            ratios = {
                own: f"{medians[own]:.3g} ({medians[rival] / medians[own]:.1f}x)" for own, rival in RIVALS.items()
            }
            rows[job] = (medians | ratios).values()
    print_columns("CPU time in µs", *ports)
    for job in JOBS:
        print_row(job, *rows[job])


def _print_import_times(rounds: int) -> None:
    times_ms = defaultdict(list)
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    for _ in range(rounds):
        for statement in IMPORTS:
            code = f"import time; start = time.process_time(); {statement}; print(time.process_time() - start)"
            times_ms[statement].append(
                1000 * float(subprocess.check_output([sys.executable, "-c", code], env=environment))
            )
    print_columns("statement", "CPU time in ms")
    for statement, values in times_ms.items():
        print_row(f"`{statement}`", statistics.median(values))


def _restart_all(cluster: Cluster) -> None:
    for member in cluster.members:
        member.process.stop()
        member.start()
        cluster.wait_for_voters(3)


def _kill_leader(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.kill()
    cluster.leader()
    leader.start()
    cluster.wait_for_voters(3)


def _freeze_all(cluster: Cluster) -> None:
    for member in cluster.members:
        member.pause()
        time.sleep(FREEZE_S)
        member.resume()
        cluster.wait_for_voters(3)


FAULTS: Final[dict[str, Callable[[Cluster], None]]] = {
    "rolling restart": _restart_all,
    "killed leader": _kill_leader,
    "each member frozen in turn": _freeze_all,
}


def _print_failures(folder: Path) -> None:
    print_columns("fault", "calls", "failed", "slowest in s")
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(SecureCluster(folder, is_proxied=False, election_timeout_ms=None)))
        ports = [member.driver_port for member in cluster.grow(3).members]
        clients = [cluster_client(stack.enter_context(client_factory(kind)), cluster, ports) for kind in KINDS]
        r.table_create("counters").run(clients[0])
        for name, fault in FAULTS.items():
            COUNTERS.delete().run(clients[0])
            workers = [Worker(client, str(number)) for number, client in enumerate(clients * 2)]
            with working(workers):
                fault(cluster)
            calls, failed = sum(one.calls for one in workers), sum(len(one.failures) for one in workers)
            for failure in (failure for one in workers for failure in one.failures):
                click.echo(repr(failure), err=True)
            print_row(name, calls, failed, max(one.longest_s for one in workers))


@click.command(help=__doc__)
@click.option("--rounds", default=11, show_default=True)
@click.option("--no-faults", is_flag=True, help="Leave out the cluster.")
def main(rounds: int, no_faults: bool) -> None:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # PostgreSQL may run under another account
        _print_cpu_times(Path(folder), rounds)
        click.echo()
        _print_import_times(rounds)
        if not no_faults:
            click.echo()
            _print_failures(Path(folder, "cluster"))


if __name__ == "__main__":
    main()
