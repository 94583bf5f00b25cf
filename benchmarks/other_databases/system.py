"""What each measured system provides, and the processes that it runs."""

import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click
import psutil

from benchmarks.closed_loop import cpu_seconds
from benchmarks.other_databases.tickets import Tickets
from benchmarks.timing import cpu_seconds as commands_seconds
from integration.kit.clusters import free_port

HOST: Final = "127.0.0.1"
START_S: Final = 120


def when_ready[T](ask: Callable[[], T], refusal: type[Exception]) -> T:
    """Repeats a request to a server that is starting."""
    until_s = time.monotonic() + START_S
    while time.monotonic() < until_s:
        with suppress(refusal):
            return ask()
        time.sleep(0.1)
    return ask()


class System(ABC):
    """A server with a cache of 1 GB and durable writes. Its table `tickets` is in the database `desk`."""

    account: str | None = None  # of the operating system, if its programs refuse the current one
    reads_past = True

    def __init__(self, folder: Path, tickets: Tickets) -> None:
        self.folder, self.tickets, self.port = folder, tickets, free_port()
        self._servers: list[subprocess.Popen[bytes]] = []

    def command(self, *words: object) -> None:
        done = subprocess.run([*map(str, words)], cwd=self.folder, user=self.account, capture_output=True, check=False)
        if done.returncode:
            raise click.ClickException(f"{words} failed:\n{done.stderr.decode()[-1000:]}")

    def server(self, *words: object) -> None:
        with (self.folder / "servers.log").open("ab") as log:
            process = subprocess.Popen([*map(str, words)], cwd=self.folder, user=self.account, stdout=log, stderr=log)
        self._servers.append(process)

    def cpu_s(self) -> float:
        """The CPU time of its servers and of all commands so far. That of the drivers is not included."""
        return commands_seconds(None) + sum(cpu_seconds(one.pid) for one in self._servers)

    def close(self) -> None:
        for server in self._servers:
            children = psutil.Process(server.pid).children(recursive=True)
            self.end(server)
            server.wait()
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()

    def end(self, server: subprocess.Popen[bytes]) -> None:
        server.kill()

    def settle(self) -> None:  # noqa: B027
        """Does the work that a bulk job has deferred, unless the server does that by itself."""

    @abstractmethod
    def start(self) -> None: ...
    @abstractmethod
    def import_csv(self) -> None:
        """Loads the database `sheet`."""

    @abstractmethod
    def import_json(self) -> None: ...
    @abstractmethod
    def build_indexes(self) -> None: ...
    @abstractmethod
    def count(self, database: str) -> int: ...
    @abstractmethod
    def drop(self, database: str) -> None: ...
    @abstractmethod
    def get(self, key: str) -> dict[str, Any]: ...
    @abstractmethod
    def of_account(self, account: str) -> list[Any]: ...
    @abstractmethod
    def count_long_billing(self) -> int: ...
    @abstractmethod
    def minutes_by_queue(self) -> list[int]: ...
    @abstractmethod
    def insert(self, row: dict[str, Any]) -> None: ...
    @abstractmethod
    def revise(self, key: str | None) -> int:
        """Adds 1 to the revision of one row, or of all. Returns their number."""

    @abstractmethod
    def dump(self) -> None: ...
    @abstractmethod
    def restore_dump(self) -> None:
        """Loads the database `again`."""

    @abstractmethod
    def delete_restored(self) -> int: ...
    @abstractmethod
    def get_from_branch(self, key: str) -> dict[str, Any]:
        """Makes a writable copy, and reads from it."""

    @abstractmethod
    def prepare_backup(self) -> None:
        """Removes that copy, and begins to archive the log."""

    @abstractmethod
    def back_up(self) -> None: ...
    @abstractmethod
    def set_in_first_tenth(self, field: str, text: str) -> None: ...
    @abstractmethod
    def mark_target(self) -> None: ...
    @abstractmethod
    def archive(self) -> None: ...
    @abstractmethod
    def recover(self) -> Callable[[], int]:
        """Starts a second server at the target, from the backup. Returns its `count_long_billing`."""

    def count_long_billing_at_target(self) -> int:
        """Only if it `reads_past`."""
        raise NotImplementedError
