"""The server that all parts measure: one table of rows of about 1 KB, written through the log, and one vault."""

import random
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks import app_user
from benchmarks.timing import MB, Timing, cpu_seconds, rewinddb
from integration.kit.raw_driver import encode
from rewinddb.app.server_process import ServerProcess

DB: Final = r.db("bench")
ROWS: Final = DB.table("rows")
SYSTEM: Final = r.db("rethinkdb")

ROW_BYTES: Final = 1000
BATCH_ROWS: Final = 500
BATCHES_IN_FLIGHT: Final = 2
POLL_INTERVAL_S: Final = 0.1
_ROW: Final = b'{"id":%d,"city":"%b","price":%d.%d5,"owner":%d,"tags":[2,["%b","%b"]],"text":"%b","token":"%b"}'


@dataclass
class LoadedServer:
    """A running server whose table `bench.rows` has the IDs 0 to `rows` - 1 and no secondary index.

    A part may update rows and add small tables. It leaves the IDs, the indexes and the vault `main` as it found them.
    """

    server: ServerProcess
    work_dir: Path
    size_mb: int
    title: str = "Load"
    figures: dict[str, dict[str, str]] = field(default_factory=dict)  # by title and label
    baseline: str | None = None  # another build's executable
    indexed: LoadedServer | None = None  # see `restore.with_indexes`
    cleanup: ExitStack = field(default_factory=ExitStack)

    @property
    def rows(self) -> int:
        return self.size_mb * MB // ROW_BYTES

    @property
    def vault_uri(self) -> str:
        return (self.work_dir / "vault").as_uri()

    def report(self, label: str, text: str) -> None:
        """Records a figure for the current table, and shows it as progress."""
        self.figures.setdefault(self.title, {})[label] = text
        click.echo(f"{self.size_mb:>6} MB  {label}: {text}", err=True)

    def run(self, query: Any) -> Any:
        """Runs a query as `admin`."""
        with self.server.connect() as conn:
            return query.run(conn)

    def command(self, *arguments: str, remote: bool = True) -> tuple[Timing, Any]:
        """Runs a subcommand and returns its timing and JSON output. With `remote`, it connects to the server."""
        return rewinddb(self.server, *arguments, remote=remote)

    def archive_lag_s(self) -> float:
        return float(self.run(SYSTEM.table("vaults").nth(0)["gap"]))

    def wait_until_archived(self) -> None:
        while self.archive_lag_s() != 0:
            time.sleep(POLL_INTERVAL_S)

    def ensure_backup(self) -> None:
        """Takes a base backup unless an earlier part has."""
        if self.run(SYSTEM.table("backups").is_empty()):
            self.command("backup")


@contextmanager
def loaded_server(work_dir: Path, size_mb: int) -> Iterator[LoadedServer]:
    """Starts and loads a server, and reports the load's rate and archive lag."""
    with ServerProcess(work_dir / "data") as server:
        loaded = LoadedServer(server, work_dir, size_mb)
        loaded.command("vault", "add", "main", loaded.vault_uri)
        loaded.run(r.db_create("bench"))
        loaded.run(DB.table_create("rows"))
        lags_s = [0.0]
        is_loaded = threading.Event()

        def sample_lag() -> None:
            while not is_loaded.wait(0.5):
                lags_s.append(loaded.archive_lag_s())

        sampler = threading.Thread(target=sample_lag, daemon=True)
        sampler.start()
        start, start_cpu = time.monotonic(), cpu_seconds(server)
        _insert_rows(server.port, loaded.rows)
        timing = Timing(time.monotonic() - start, cpu_seconds(server) - start_cpu)
        is_loaded.set()
        sampler.join()
        assert loaded.run(ROWS.count()) == loaded.rows
        loaded.report("rows", f"{loaded.rows:,}")
        loaded.report("soft inserts in batches", str(timing))
        loaded.report("archive lag, median", f"{sorted(lags_s)[len(lags_s) // 2]:.1f} s")
        loaded.report("archive lag, longest", f"{max(lags_s):.1f} s")
        loaded.wait_until_archived()
        with loaded.cleanup:
            yield loaded


def _insert_rows(port: int, rows: int) -> None:
    head, tail = encode(ROWS.insert("ROWS", durability="soft")).split(b'"ROWS"')
    with closing(app_user.driver(port)) as driver:
        in_flight = 0

        def receive_until(limit: int) -> None:
            nonlocal in_flight
            while in_flight > limit:
                for _, response in driver.receive():
                    assert b'"errors":0' in response, response
                    in_flight -= 1

        for token, batch in enumerate(_batches(rows)):
            receive_until(BATCHES_IN_FLIGHT - 1)
            driver.send(token, b"%b[2,[%b]]%b" % (head, batch, tail))
            in_flight += 1
        receive_until(0)


def _batches(rows: int) -> Iterator[bytes]:
    """Yields rows as ReQL terms, half words and half poorly compressible data.

    They are formatted as bytes, because the driver would take more CPU time than the server.
    """
    rng = random.Random(0)
    words = ["".join(rng.choices("aeinorstlmdu", k=rng.randrange(3, 10))).encode() for _ in range(2048)]
    text = b" ".join(rng.choices(words, k=1 << 18))
    for first in range(0, rows, BATCH_ROWS):
        tokens = rng.randbytes(200 * BATCH_ROWS).hex().encode()
        batch = []
        for at, number in enumerate(range(first, min(first + BATCH_ROWS, rows))):
            bits = rng.getrandbits(80)
            start = bits >> 60
            city, tag, other_tag = words[bits & 2047], words[bits >> 11 & 2047], words[bits >> 22 & 2047]
            euros, dimes, owner = (bits >> 33) % 1000, bits % 10, (bits >> 20) % rows
            token = tokens[at * 400 : at * 400 + 400]
            batch.append(_ROW % (number, city, euros, dimes, owner, tag, other_tag, text[start : start + 495], token))
        yield b",".join(batch)
