"""A temporary server for an application's tests.

    with rewinddb.testing.temporary_server() as server:
        conn = server.connect()

With `pytest_plugins = ["rewinddb.testing"]` in `conftest.py`, tests get the fixtures `rewinddb_server`,
`rewinddb_client` and `rewinddb_conn`. The server listens on free ports of 127.0.0.1. It and its files are gone when the
block ends, and also when the test process is killed.

The server may be installed in another environment, so this module knows only its command line and its log.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from rethinkdb import RethinkDB, r

from rewinddb.client.blocking import Client

__all__ = ["ServerNotStarted", "TemporaryServer", "temporary_server"]

_PROGRAM_VARIABLE: Final = "REWINDDB_PROGRAM"
_SETTINGS_VARIABLES: Final = ("REWINDDB_", "RETHINKDB_")  # those of a developer's own server
_FLAGS: Final = ("--driver-port", "0", "--cluster-port", "0", "--http-port", "0", "--readers", "0")
_READY: Final = re.compile(r"^Listening for client driver connections on port (\d+)$.*^Server ready, ", re.M | re.S)
_LOG: Final = "server.log"
_DEADLINE_S: Final = 180.0  # for startup or shutdown, which take seconds unless the machine is busy
_POLL_S: Final = 0.02
# Standard input ends without a line only if the test process has died.
_WATCHDOG: Final = 'read -r line || { kill -9 "$1"; sleep 1; rm -rf "$2"; }'


class ServerNotStarted(RuntimeError):
    """There is no `rewinddb` program, or its server did not become ready."""


@dataclass(frozen=True, slots=True)
class TemporaryServer:
    """A running server. Its user `admin` has no password.

    Attributes:
        directory: holds the data directory, and may hold other files of the test, such as a vault.
    """

    host: str
    port: int
    directory: Path

    @property
    def url(self) -> str:
        """The server's address for `rewinddb.Client` and `rewinddb.AsyncClient`."""
        return f"rethinkdb://admin@{self.host}:{self.port}"

    @property
    def log(self) -> str:
        """All that the server has logged so far."""
        return _read_log(self.directory)

    def connect(self, **options: Any) -> Any:
        """Opens a connection. `options` and the loop type are those of `r.connect`."""
        return r.connect(host=self.host, port=self.port, **options)


@contextmanager
def temporary_server(*flags: str) -> Iterator[TemporaryServer]:
    """Starts an empty server, and removes it at the end. `flags` are those of `rewinddb serve`."""
    program = _find_program()
    environment = {name: value for name, value in os.environ.items() if not name.startswith(_SETTINGS_VARIABLES)}
    environment["PYTHONSAFEPATH"] = "1"  # the application's modules must not hide the server's
    environment["PYTHONUNBUFFERED"] = "1"
    if program[0] != sys.executable:
        environment.pop("PYTHONPATH", None)  # it has the libraries of another environment
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rewinddb-")))
        with (directory / _LOG).open("wb") as log:
            command = [*program, "serve", "--data-dir", str(directory / "data"), *_FLAGS, *flags]
            process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log, env=environment))
        stack.callback(process.kill)
        command = ["/bin/sh", "-c", _WATCHDOG, "rewinddb-watchdog", str(process.pid), str(directory)]
        watchdog = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
        try:
            yield TemporaryServer("127.0.0.1", _wait_for_port(process, directory), directory)
        finally:
            watchdog.communicate(b"\n")
            process.terminate()
            process.wait(_DEADLINE_S)


def _find_program() -> list[str]:
    """Returns the command of the program that the environment names, or else of this installation or of the PATH."""
    named = os.environ.get(_PROGRAM_VARIABLE)
    if not named and find_spec("rewinddb.cli") is not None:
        return [sys.executable, "-m", "rewinddb"]
    if found := shutil.which(named or "rewinddb"):
        return [found]
    problem = f"{_PROGRAM_VARIABLE} names {named}, which is no program" if named else "`rewinddb` is not on the PATH"
    raise ServerNotStarted(
        f"A temporary server needs the `rewinddb` program, and {problem}. Install the server in an environment of its "
        "own, for example with `uv tool install --python 3.14 git+URL`, where URL is that of RewindDB's repository. "
        f"Then add the program's directory to the PATH, or set {_PROGRAM_VARIABLE} to the program."
    )


def _wait_for_port(process: subprocess.Popen[bytes], directory: Path) -> int:
    deadline = time.monotonic() + _DEADLINE_S
    while process.poll() is None and time.monotonic() < deadline:
        if ready := _READY.search(_read_log(directory)):
            return int(ready[1])
        time.sleep(_POLL_S)
    raise ServerNotStarted(f"The server did not start; it printed:\n{_read_log(directory)}")


def _read_log(directory: Path) -> str:
    return (directory / _LOG).read_text(encoding="utf-8", errors="replace")


if find_spec("pytest") is not None:
    import pytest

    @pytest.fixture(scope="session")
    def rewinddb_server() -> Iterator[TemporaryServer]:
        """A temporary RewindDB server that all tests of the session share."""
        with temporary_server() as server:
            yield server

    @pytest.fixture
    def rewinddb_client(rewinddb_server: TemporaryServer) -> Iterator[Client]:
        """A client whose default database, `client.db`, is empty and is dropped after the test."""
        db = f"test_{uuid4().hex}"
        with Client(rewinddb_server.url) as admin:
            r.db_create(db).run(admin)
            with Client(rewinddb_server.url, db=db) as client:
                yield client
            r.branch(r.db_list().contains(db), r.db_drop(db), None).run(admin)

    @pytest.fixture
    def rewinddb_conn(rewinddb_server: TemporaryServer, rewinddb_client: Client) -> Iterator[Any]:
        """A blocking connection of the driver, with the same default database."""
        driver = RethinkDB()  # the application may have changed the loop type of `r`
        with driver.connect(rewinddb_server.host, rewinddb_server.port, db=rewinddb_client.db) as conn:
            yield conn
