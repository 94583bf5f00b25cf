"""The memory of all processes of a server in a container: python -m benchmarks.container.

The container is simulated, so that this needs no privileges: each process sees the given number of cores, and as much
available memory as all of them together leave of the limit. Memory is the proportional set size.
"""

import os
import random
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import click
import orjson
import psutil
from rethinkdb import r

from benchmarks import app_user
from benchmarks.load.dataset import TABLE, encode_each
from benchmarks.load.generator import background_load, frames
from benchmarks.scale.serving import Endpoint
from benchmarks.tables import print_columns, print_row
from benchmarks.timing import MB
from integration.kit.cli import run_cli
from integration.kit.clusters import READER
from integration.kit.vaults import add_vault, done, shipped
from rewinddb.app.server_process import ServerProcess
from rewinddb.server.host.heap import WORKER_RELEASE_INTERVAL_S

BATCH: Final = 1000  # rows of 1 KB
SAMPLE_S: Final = 0.5
KINDS: Final = ("server", "readers", "archiver", "jobs")
SITE: Final = """
import os, pathlib, psutil
os.sched_getaffinity = lambda pid: set(range({cores}))
real = psutil.virtual_memory
psutil.virtual_memory = lambda: real()._replace(available=int(pathlib.Path(__file__).with_name("free").read_text()))
"""


class Container:
    """Holds the descendants of this process that are started with `environment`."""

    def __init__(self, directory: Path, limit_bytes: int, cores: int) -> None:
        self._directory = directory
        self._limit_bytes = limit_bytes
        self.environment = {**os.environ, "PYTHONPATH": str(directory)}
        (directory / "sitecustomize.py").write_text(SITE.format(cores=cores))
        self._publish(0)

    def _publish(self, used_bytes: int) -> None:
        (next_file := self._directory / "next").write_text(str(max(0, self._limit_bytes - used_bytes)))
        next_file.replace(self._directory / "free")

    def sample(self, pid: int) -> list[int]:
        """The bytes that each of the KINDS uses."""
        server = psutil.Process(pid)
        used = dict.fromkeys(KINDS, 0) | {"server": server.memory_full_info().pss}
        for child in server.children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                words = child.cmdline()
                kind = "readers" if READER in words else "archiver" if words[-1:] == ["rewinddb.app.worker"] else "jobs"
                used[kind] += child.memory_full_info().pss
        self._publish(sum(used.values()))
        return list(used.values())

    def peak(self, pid: int, *actions: Callable[[], object]) -> list[int]:
        """Runs the actions concurrently, and returns the largest sample."""
        samples = [self.sample(pid)]
        with ThreadPoolExecutor(len(actions)) as pool:
            running = list(map(pool.submit, actions))
            while wait(running, SAMPLE_S).not_done:
                samples.append(self.sample(pid))
        for action in running:
            action.result()
        return max(samples, key=sum)


def _load(server: ServerProcess, rows: int) -> None:
    app_user.connect(server.port).close()
    with server.connect() as conn:
        r.table_create("docs").run(conn)
        TABLE.index_create("owner").run(conn)
        for first in range(0, rows, BATCH):
            batch = [{"id": n, "owner": n % 97, "text": os.urandom(480).hex()} for n in range(first, first + BATCH)]
            TABLE.insert(r.json(orjson.dumps(batch).decode())).run(conn)
        shipped(conn)
        done(conn, "backups")


def _job(server: ServerProcess, table: str, **fields: object) -> None:
    with server.connect() as conn:
        done(conn, table, **fields)


def _print(phase: str, used: list[int]) -> None:
    print_row(phase, *(round(size / MB) for size in (*used, sum(used))))


@click.command(help=__doc__)
@click.option("--megabytes", default=600, help="The size of the rows.")
@click.option("--limit-mib", default=2048)
@click.option("--cores", default=16)
@click.option("--readers", default=3, help="The default is what `auto` starts in 2 GiB, once reads keep a core busy.")
def main(megabytes: int, limit_mib: int, cores: int, readers: int) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        directory, rows = Path(scratch), megabytes * BATCH
        container = Container(directory, limit_mib << 20, cores)
        with ServerProcess(directory / "data", "--readers", str(readers), environment=container.environment) as server:
            run_cli("vault", "key", directory / "key")
            with server.connect() as conn:
                add_vault(conn, (directory / "vault").as_uri(), key_file=str(directory / "key"))
            print_columns("MB", *KINDS, "total")
            _print(f"loading {megabytes} MB", container.peak(server.pid, partial(_load, server, rows)))
            gets = frames(encode_each(TABLE.get, random.Random(1).sample(range(rows), rows)))
            jobs = partial(_job, server, "backups", full=True), partial(_job, server, "backup_tasks", task="drill")
            with background_load(Endpoint(server.port, server.pid), gets, connections=16, rate=1000):
                _print("a drill, a backup and gets", container.peak(server.pid, *jobs))
            time.sleep(2 * WORKER_RELEASE_INTERVAL_S)
            _print("at rest", container.sample(server.pid))


if __name__ == "__main__":
    main()
