"""A temporary server for an application's tests.

    with rewinddb.testing.temporary_server() as server:
        conn = server.connect()

With `pytest_plugins = ["rewinddb.testing"]` in `conftest.py`, tests get the fixtures `rewinddb_server` and
`rewinddb_conn`. The server listens on free ports of 127.0.0.1. It and its files are gone when the block ends, and also
when the test process is killed.
"""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from rethinkdb import RethinkDB, r

from rewinddb.app.server_process import ServerProcess

__all__ = ["TemporaryServer", "temporary_server"]

_SETTINGS_VARIABLES: Final = ("REWINDDB_", "RETHINKDB_")  # those of a developer's own server
# Standard input ends without a line only if the test process has died.
_WATCHDOG: Final = 'read -r line || { kill -9 "$1"; sleep 1; rm -rf "$2"; }'


@dataclass(frozen=True, slots=True)
class TemporaryServer:
    """A running server. Its user `admin` has no password.

    Attributes:
        directory: holds the data directory, and may hold other files of the test, such as a vault.
    """

    host: str
    port: int
    directory: Path
    _process: ServerProcess

    @property
    def log(self) -> str:
        """All that the server has logged so far."""
        return self._process.output

    def connect(self, **options: Any) -> Any:
        """Opens a connection. `options` and the loop type are those of `r.connect`."""
        return r.connect(host=self.host, port=self.port, **options)


@contextmanager
def temporary_server(*flags: str) -> Iterator[TemporaryServer]:
    """Starts an empty server, and removes it at the end. `flags` are those of `rewinddb serve`."""
    directory = Path(tempfile.mkdtemp(prefix="rewinddb-"))
    environment = {name: value for name, value in os.environ.items() if not name.startswith(_SETTINGS_VARIABLES)}
    environment["PYTHONSAFEPATH"] = "1"  # the application's modules must not hide the server's
    try:
        with ServerProcess(directory / "data", "--readers", "0", *flags, environment=environment) as process:
            command = ["/bin/sh", "-c", _WATCHDOG, "rewinddb-watchdog", str(process.pid), str(directory)]
            watchdog = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
            try:
                yield TemporaryServer("127.0.0.1", process.port, directory, process)
            finally:
                watchdog.communicate(b"\n")
                process.stop()
    finally:
        shutil.rmtree(directory)


if find_spec("pytest") is not None:
    import pytest

    @pytest.fixture(scope="session")
    def rewinddb_server() -> Iterator[TemporaryServer]:
        """A temporary RewindDB server that all tests of the session share."""
        with temporary_server() as server:
            yield server

    @pytest.fixture
    def rewinddb_conn(rewinddb_server: TemporaryServer) -> Iterator[Any]:
        """A blocking connection whose default database, `conn.db`, is empty and is dropped after the test."""
        db = f"test_{uuid4().hex}"
        driver = RethinkDB()  # the application may have changed the loop type of `r`
        with driver.connect(rewinddb_server.host, rewinddb_server.port) as admin:
            r.db_create(db).run(admin)
            with driver.connect(rewinddb_server.host, rewinddb_server.port, db=db) as conn:
                yield conn
            r.branch(r.db_list().contains(db), r.db_drop(db), None).run(admin)
