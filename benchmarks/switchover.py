"""What switchovers cost: the pause of writes, an idle cluster's requests to its vault, and the vault's size.

With --baseline, another build switches over in turns with this one. Each vault is a directory that keeps two backups.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final

import click
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from benchmarks.tables import print_columns, print_row
from integration.kit.faults.patches import patched
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess
from rewinddb.app.standby.control import read_status
from rewinddb.app.standby.files import StandbyFiles

SYSTEM: Final = r.db("rethinkdb")
TABLE: Final = r.table("t")
FLAGS: Final = ("--readers", "0", "--no-http")
KEPT_BACKUPS: Final = 2
BATCH_ROWS: Final = 500  # of 1 KB
SETTLING_S: Final = 35  # a new cluster checks its vault more often at first


class Family:
    """The current server of one build, and its vault."""

    def __init__(self, directory: Path, command: Sequence[str], megabytes: int) -> None:
        self._directory, self._command = directory, command
        self._serve = patched(command, "counted_requests")
        self.vault, self.requests = directory / "vault", directory / "vault.requests"
        self.pauses_s: list[float] = []
        self._server = ServerProcess(directory / "first", *FLAGS, command=self._serve)
        self._run(r.table_create("t"))
        for first in range(0, 1000 * megabytes, BATCH_ROWS):
            self._run(TABLE.insert([{"id": first + n, "text": os.urandom(500).hex()} for n in range(BATCH_ROWS)]))
        vault = {"id": "main", "url": self.vault.as_uri(), "retention": {"keep_images": KEPT_BACKUPS}}
        self._run(SYSTEM.table("vaults").insert(vault))

    def close(self) -> None:
        self._server.kill()

    def expired_megabytes(self) -> float:
        """Returns the vault's size after new full backups and an expiry."""
        for _ in range(KEPT_BACKUPS):
            self._run(SYSTEM.table("backups").insert({"full": True, "wait": True}))
        self._run(SYSTEM.table("backup_tasks").insert({"task": "expire", "wait": True}))
        size = 0
        for path in self.vault.rglob("*"):
            with suppress(FileNotFoundError):  # a lease token or a mark was replaced
                size += path.stat().st_size if path.is_file() else 0
        return size / 1e6

    def switch_over(self) -> None:
        """One client writes without a pause, and moves to the standby when it is refused."""
        old, directory = self._server, self._directory / str(len(self.pauses_s))
        written_s: list[float] = []

        def write() -> None:
            with old.connect() as conn, suppress(ReqlOpFailedError):
                while True:
                    TABLE.get(0).update({"n": len(written_s) + 1}).run(conn)
                    written_s.append(time.monotonic())

        with old:
            flags = (*FLAGS, "--bootstrap-vault", self.vault.as_uri(), "--standby")
            self._server = ServerProcess(directory, *flags, command=self._serve)
            wait_until(lambda: read_status(StandbyFiles(directory)).healthy, "the standby")
            (writer := threading.Thread(target=write, daemon=True)).start()
            for words in (("demote", "-c", f"127.0.0.1:{old.port}"), ("standby", "promote", "--data-dir", directory)):
                subprocess.run([*self._command, *map(str, words)], check=True, stdout=subprocess.DEVNULL)
            self._server.wait_until_promoted()
            self._run(TABLE.get(1).update({"n": len(self.pauses_s)}))
            self.pauses_s.append(time.monotonic() - written_s[-1])
            writer.join()
        shutil.rmtree(old.data_dir)
        assert self._run(TABLE.get(0))["n"] == len(written_s)
        wait_until(lambda: self._run(SYSTEM.table("backup_tasks")["state"].contains("successful")), "the first expiry")

    def _run(self, query: Any) -> Any:
        with self._server.connect() as conn:
            result = query.run(conn)
        if isinstance(result, dict) and result.get("errors"):
            raise click.ClickException(result["first_error"])
        return result


def _measure(families: Sequence[Family], megabytes: int, switchovers: int, idle_s: float) -> None:
    def report(label: str, values: Sequence[float]) -> None:
        print_row(f"{megabytes} MB: {label}", *values, *(values[0] / other for other in values[1:]))

    report("vault without a switchover, MB", [one.expired_megabytes() for one in families])
    for number in range(switchovers):
        for family in families[:: -1 if number % 2 else 1]:
            family.switch_over()
    report(f"vault after {switchovers} switchovers, MB", [one.expired_megabytes() for one in families])
    report("median pause of writes, s", [statistics.median(one.pauses_s) for one in families])
    time.sleep(min(SETTLING_S, idle_s))
    for family in families:
        family.requests.touch()
    time.sleep(idle_s)
    report("requests a minute while idle", [60 * one.requests.stat().st_size / idle_s for one in families])


@click.command(help=__doc__)
@click.option("--sizes", default="2,20", show_default=True, help="Comma-separated sizes of the table, in MB.")
@click.option("--switchovers", type=click.IntRange(1), default=20, show_default=True)
@click.option("--idle-seconds", type=click.FloatRange(1), default=60, show_default=True)
@click.option(
    "--baseline", type=click.Path(exists=True), envvar="REWINDDB_PREVIOUS", help="Another build's `rewinddb`."
)
def main(sizes: str, switchovers: int, idle_seconds: float, baseline: str | None) -> None:
    commands = [COMMAND, *([(baseline,)] if baseline else [])]
    print_columns("Switchovers", "This build", *(("Baseline", "Ratio") if baseline else ()))
    for megabytes in map(int, sizes.split(",")):
        with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
            families = [
                stack.enter_context(closing(Family(Path(name, str(number)), command, megabytes)))
                for number, command in enumerate(commands)
            ]
            _measure(families, megabytes, switchovers, idle_seconds)


if __name__ == "__main__":
    main()
