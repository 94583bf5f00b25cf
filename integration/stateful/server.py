"""The server under test. Starting one costs as much as several histories, so a batch of them shares it."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from itertools import count
from pathlib import Path

from rethinkdb import r
from rethinkdb.errors import ReqlRuntimeError

from integration import DEADLINE_S
from integration.stateful.oracle import ADMIN, USERS, require
from rewinddb.app.server_process import ServerProcess

SYSTEM = r.db("rethinkdb")
POLL_S = 0.02
MEMORY_DISK = Path("/dev/shm")


class JobFailed(Exception):
    """The server refused a job, or the job failed."""


class Server:
    """command: the program to test, such as `["rewinddb"]`. environment: additional variables for it."""

    def __init__(self, command, environment):
        self._environment = environment
        self._command = command
        self._process = None
        self._connections = {}
        self._histories = count()
        self.directory = None

    def begin_history(self):
        """Returns a prefix for names that no earlier history has used."""
        if self._process is None:
            self._histories = count()
            parent = MEMORY_DISK if os.access(MEMORY_DISK, os.W_OK) else None
            self.directory = Path(tempfile.mkdtemp(prefix="rewinddb-stateful-", dir=parent))
            self._start()
            self.run(r.db_drop("test"))
            self.run(SYSTEM.table("users").insert([{"id": user, "password": False} for user in USERS]))
        return f"h{next(self._histories)}"

    def restart(self, is_crash):
        self._stop(is_crash)
        self._start()

    def discard(self):
        """Stops the server and deletes its data. The next history starts a new one."""
        if self._process is not None:
            self._stop(is_crash=False)
        if self.directory is not None:
            shutil.rmtree(self.directory, ignore_errors=True)
            self.directory = None

    @property
    def errors(self):
        """The warnings and errors in its log."""
        lines = [] if self._process is None else self._process.lines
        return [line for line in lines if " warn" in line or " error " in line]

    def run(self, query, user=ADMIN, **options):
        if user not in self._connections:
            self._connections[user] = self._process.connect(user=user, timeout=DEADLINE_S)
        return query.run(self._connections[user], **options)

    def wait_for(self, condition):
        deadline = time.monotonic() + DEADLINE_S
        while not self.run(condition):
            require(time.monotonic() < deadline, "timeout", str(condition))
            time.sleep(POLL_S)

    def job(self, table, request, user=ADMIN):
        """Runs a job of a system table and returns its last row. Raises JobFailed."""
        try:
            result = self.run(SYSTEM.table(table).insert({**request, "wait": True}, return_changes=True), user)
        except ReqlRuntimeError as error:
            raise JobFailed(error.message) from error
        if result["errors"]:
            raise JobFailed(result["first_error"])
        return result["changes"][0]["new_val"]

    def cli(self, *arguments):
        """Runs a subcommand and returns its JSON output. Raises JobFailed."""
        command = [*self._command, *arguments, "--json", "-c", f"127.0.0.1:{self._process.port}"]
        finished = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        if finished.returncode:
            raise JobFailed(finished.stdout + finished.stderr)
        return json.loads(finished.stdout)

    def _start(self):
        self._process = ServerProcess(
            self.directory / "data", "--readers", "0", command=self._command, environment=os.environ | self._environment
        )

    def _stop(self, is_crash):
        for connection in self._connections.values():
            connection.close(noreply_wait=False)
        self._connections.clear()
        process, self._process = self._process, None
        with process:
            if not is_crash:
                process.stop()
