"""CPU time of a backup and a restore, beside another installation: python -m benchmarks.vault_cpu OTHER/bin/rewinddb.

Both take turns on equal rows and an encrypted vault. Exits with 1 if a median exceeds MAX_RATIO times the other's.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import Final

import click
import psutil
from rethinkdb import r

from benchmarks.tables import print_columns, print_row
from rewinddb.app.server_process import ServerProcess

MAX_RATIO: Final = 1.1
BATCH: Final = 5000
SETTLE_S: Final = 3.0  # for the listing that follows a backup


class Installation:
    """A server of one installation, with rows and a vault."""

    def __init__(self, stack: ExitStack, program: Path, rows: int) -> None:
        self._program = program
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._server = stack.enter_context(
            ServerProcess(self._directory / "data", "--readers", "0", command=[str(program)])
        )
        self._connect = f"--connect=127.0.0.1:{self._server.port}"
        with self._server.connect() as conn:
            r.table_create("t").run(conn)
            for first in range(0, rows, BATCH):
                batch = [{"id": key, "text": str(key**9) * 8} for key in range(first, first + BATCH)]
                r.table("t").insert(r.json(json.dumps(batch))).run(conn)
        self._run("vault", "key", "key")
        self._run("vault", "add", "main", "./vault", "--key-file=key", self._connect)

    def backup(self) -> float:
        """Returns the CPU seconds of the command, the server and its workers."""
        before = self._server_cpu_s()
        command_s = self._run("backup", "--full", self._connect)
        time.sleep(SETTLE_S)
        return command_s + self._server_cpu_s() - before

    def restore(self) -> float:
        shutil.rmtree(self._directory / "restored", ignore_errors=True)
        return self._run("restore", "--to=latest", "--vault=./vault", "--vault-key=key", "--data-dir=restored")

    def _run(self, *words: str) -> float:
        before = sum(psutil.Process().cpu_times()[2:4])
        subprocess.run([self._program, *words], cwd=self._directory, check=True, capture_output=True)
        return float(sum(psutil.Process().cpu_times()[2:4]) - before)

    def _server_cpu_s(self) -> float:
        server, total = psutil.Process(self._server.pid), 0.0
        for process in (server, *server.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                total += sum(process.cpu_times()[:4])
        return total


@click.command()
@click.argument("other", type=click.Path(exists=True, path_type=Path))
@click.option("--rows", "sizes", multiple=True, default=(20_000, 300_000), show_default=True)
@click.option("--rounds", default=5, show_default=True)
def main(other: Path, sizes: tuple[int, ...], rounds: int) -> None:
    print_columns("Operation", "Rows", "CPU seconds", "The other's", "Ratio")
    ratios = []
    for rows in sizes:
        with ExitStack() as stack:
            sides = [
                Installation(stack, one, rows) for one in (Path(sys.executable).with_name("rewinddb"), other.absolute())
            ]
            for operation in (Installation.backup, Installation.restore):
                turns = [list(map(operation, sides)) for _ in range(rounds)]
                own_s, other_s = map(median, zip(*turns, strict=True))
                ratios.append(own_s / other_s)
                print_row(operation.__name__, rows, own_s, other_s, ratios[-1])
    if max(ratios) > MAX_RATIO:
        raise click.ClickException(f"A ratio exceeds {MAX_RATIO}.")


if __name__ == "__main__":
    main()
