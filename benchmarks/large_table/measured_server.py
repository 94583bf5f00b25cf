"""Measures what a task costs a server: CPU time, memory, disk space, and the waits of other clients."""

import json
import os
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final
from urllib.request import ProxyHandler, build_opener

import psutil
from rethinkdb import r

from benchmarks.large_table.orders import OTHER
from benchmarks.timing import MB, cpu_seconds, run_timed
from rewinddb.app.server_process import ServerProcess

SAMPLE_INTERVAL_S: Final = 0.25
PROBE_INTERVAL_S: Final = 0.1
HTTP_PORT: Final = re.compile(r"HTTP connections on port (\d+)")
RUNNING_WORK: Final = re.compile(r"^rewinddb_storage_running_\S+ (\S+)$", re.MULTILINE)


@dataclass(slots=True)
class Cost:
    """What a task cost, including the compactions that it caused.

    Attributes:
        cpu_s: of the server, its workers and the commands.
        memory_mb: the peak PSS of the server and its workers.
        disk_mb: the peak growth of the data directory.
        get_wait_ms, write_wait_ms: the most CPU time that the server's main thread used while a query of another table
            was waiting. Unlike elapsed time, it does not depend on the machine's other work.
    """

    wall_s: float = 0.0
    cpu_s: float = 0.0
    memory_mb: float = 0.0
    disk_mb: float = 0.0
    get_wait_ms: float = 0.0
    write_wait_ms: float = 0.0


@dataclass(frozen=True)
class MeasuredServer:
    """A running server, a connection to it as `admin`, and the command line of the same build."""

    process: ServerProcess
    conn: Any
    program: Sequence[str]

    def now(self) -> str:
        """Returns the server's time, as a recovery target."""
        return str(r.now().to_iso8601().run(self.conn))

    def command(self, *arguments: str) -> Any:
        """Runs a subcommand on this server and returns its JSON output."""
        address = f"127.0.0.1:{self.process.port}"
        return json.loads(run_timed(None, *self.program, *arguments, "-c", address, "--json")[1])

    def main_thread_ms(self) -> float:
        return int(Path(f"/proc/{self.process.pid}/schedstat").read_text().split()[0]) / 1e6

    def memory_mb(self) -> float:
        server, size = psutil.Process(self.process.pid), 0
        for one in (server, *server.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                size += one.memory_full_info().pss
        return size / MB

    def disk_mb(self) -> float:
        """Returns the size of the data directory, in which hard links to one file count once."""
        sizes = {}
        for parent, _, names in os.walk(self.process.data_dir):  # noqa: TID251
            for name in names:
                with suppress(FileNotFoundError):
                    status = Path(parent, name).stat()
                    sizes[status.st_ino] = status.st_blocks * 512
        return sum(sizes.values()) / MB

    def wait_for_compactions(self) -> None:
        url = f"http://127.0.0.1:{HTTP_PORT.findall(self.process.output)[-1]}/metrics"
        while True:
            with build_opener(ProxyHandler({})).open(url) as response:
                running = RUNNING_WORK.findall(response.read().decode())
            assert running, "the metrics do not show the storage engine's work"
            if not any(map(float, running)):
                return
            time.sleep(SAMPLE_INTERVAL_S)

    @contextmanager
    def measuring(self, *, with_waits: bool = False) -> Iterator[Cost]:
        """Measures the block. The result is complete when it has ended.

        `with_waits` runs the queries whose waits are measured. Their own CPU time then counts too.
        """
        cost, is_over, disk_mb, numbers = Cost(), threading.Event(), self.disk_mb(), count()

        def sample() -> None:
            cost.memory_mb = max(cost.memory_mb, self.memory_mb())
            cost.disk_mb = max(cost.disk_mb, self.disk_mb() - disk_mb)

        def keep_sampling() -> None:
            while not is_over.wait(SAMPLE_INTERVAL_S):
                sample()

        queries = (lambda: OTHER.get(0), lambda: OTHER.get(1).update({"n": next(numbers)})) if with_waits else ()
        with ThreadPoolExecutor() as threads:
            sampling = threads.submit(keep_sampling)
            waits = [threads.submit(self._longest_wait_ms, query, is_over) for query in queries]
            start_s, start_cpu_s = time.monotonic(), cpu_seconds(self.process)
            try:
                yield cost
                cost.wall_s = time.monotonic() - start_s
                self.wait_for_compactions()
                cost.cpu_s = cpu_seconds(self.process) - start_cpu_s
            finally:
                is_over.set()
        sampling.result()
        sample()
        if waits:
            cost.get_wait_ms, cost.write_wait_ms = (wait.result() for wait in waits)

    def _longest_wait_ms(self, query: Callable[[], Any], is_over: threading.Event) -> float:
        longest_ms = 0.0
        with self.process.connect() as conn:
            while not is_over.wait(PROBE_INTERVAL_S):
                start_ms = self.main_thread_ms()
                query().run(conn)
                longest_ms = max(longest_ms, self.main_thread_ms() - start_ms)
        return longest_ms
