"""The server under test. Starting one costs as much as several histories, so a batch of them shares it."""

import json
import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path
from uuid import uuid4

from rethinkdb import r
from rethinkdb.errors import ReqlRuntimeError

from integration import DEADLINE_S
from integration.backup.stateful.oracle import ADMIN, USERS, require, require_equal
from integration.kit.aging import AgingCluster
from integration.kit.client_addresses import connect_from
from integration.kit.clusters import Cluster, branch_port_flags
from integration.kit.faults.patches import patched
from integration.kit.server_watch import tracebacks
from integration.kit.waiting import wait_until

SYSTEM = r.db("rethinkdb")
POLL_S = 0.02
PREVIEWED = {
    "restores": ("restored", "unchanged", "not_there"),
    "undos": ("changed_tables", "inserted", "changed", "deleted", "partly_reverted", "in_conflict", "left_out"),
    "erasures": ("rows", "tables", "versions"),
}
MEMORY_DISK = Path("/dev/shm")


class JobFailed(Exception):
    """The server refused a job, or the job failed."""


class Server:
    """The only member of a cluster. command: the program to test, such as `["rewinddb"]`."""

    def __init__(self, command, patches, is_aged):
        self.command = command
        self.companions = ExitStack()  # other processes, which end with the history
        self._patches = patches
        self._is_aged = is_aged
        self._cluster = self.member = self.aging = None
        self._connections = {}
        self._histories = count()
        self.directory = None

    def begin_history(self):
        """Returns a prefix for names that no earlier history has used."""
        return f"h{next(self._histories)}"

    def ensure_started(self):
        if self._cluster is None:
            parent = MEMORY_DISK if os.access(MEMORY_DISK, os.W_OK) else None
            self.directory = Path(tempfile.mkdtemp(prefix="rewinddb-stateful-", dir=parent))
            self._found()
            self.run(r.db_drop("test"))
            self.run(SYSTEM.table("users").insert([{"id": user, "password": False} for user in USERS]))

    def restart(self, is_crash):
        self._stop(is_crash)
        self.check_log()
        self.member.start()

    def add_member(self):
        """Returns a new member once it has a history of its own."""
        member = self._cluster.add()
        wait_until(member.checkpoint_indexes, "the first checkpoint")
        return member

    def use(self, member):
        """Sends all further queries to this member."""
        self._disconnect()
        self.member = member

    def discard(self):
        """Stops the server and deletes its data. The next history starts a new one."""
        if self._cluster is not None:
            with closing(self._cluster):
                if self.member is not None:
                    self._stop(is_crash=False)
            self._cluster = self.member = None
            self._histories = count()
        if self.directory is not None:
            shutil.rmtree(self.directory, ignore_errors=True)
            self.directory = None

    @property
    def errors(self):
        """The warnings and errors in its log."""
        lines = [] if self.member is None else self.member.process.lines
        return [line for line in lines if " warn" in line or " error " in line]

    @property
    def log_start(self):
        """A value that changes when the log loses entries."""
        return self.member.id, self.member.first_indexes()[0]

    def check_log(self):
        for member in (*self._cluster.members, *self._cluster.removed):
            found = tracebacks(member.process.lines)
            require(not found, "traceback", "\n".join(found))

    def connect(self, user=ADMIN):
        return self.member.process.connect(user=user, timeout=DEADLINE_S)

    def run(self, query, user=ADMIN, address=None, **options):
        if (user, address) not in self._connections:
            conn = self.connect(user) if address is None else connect_from(address, self, user=user)
            self._connections[user, address] = conn
        return query.run(self._connections[user, address], **options)

    def wait_for(self, condition):
        wait_until(lambda: self.run(condition), lambda: str(condition), pause_s=POLL_S, tolerate=())

    def wait_for_vaults(self):
        self.aging.wait_until_archived()
        self.wait_for(SYSTEM.table("vaults").filter(r.row["gap"].ne(0)).is_empty())

    def job(self, table, request, user=ADMIN, may_be_incomplete=False):
        """Runs a job of a system table and returns its last row. Raises JobFailed."""
        request = {"id": str(uuid4()), **request}
        try:
            result = self.run(SYSTEM.table(table).insert({**request, "wait": True}, return_changes=True), user)
        except ReqlRuntimeError as error:
            raise JobFailed(error.message) from error
        if result["errors"]:
            if may_be_incomplete and "The job is incomplete." in result["first_error"]:
                return self.run(SYSTEM.table(table).get(request["id"]), user)
            raise JobFailed(result["first_error"])
        return result["changes"][0]["new_val"]

    def repair(self, table, request, user=ADMIN, is_complete=None):
        """Runs a restore, an undo or an erasure after its preview, with which its report must agree. Returns its row.

        is_complete: whether it must succeed or be incomplete, if the model knows.
        """
        plan = self.job(table, request | {"dry_run": True}, user)
        row = self.job(table, request, user, may_be_incomplete=True)
        require_equal(row["state"] == "successful", "incomplete" not in plan, "outcome", f"success after {plan}")
        require(is_complete in (None, row["state"] == "successful"), "outcome", f"the job is {row}")
        previewed = {name: plan[name] for name in PREVIEWED[table] if name in plan}
        require_equal({name: row[name] for name in previewed}, previewed, "preview", "the job differs from its preview")
        return row

    def cli(self, *arguments):
        """Runs a subcommand and returns its JSON output. Raises JobFailed."""
        return self.command_line(*arguments, "-c", f"127.0.0.1:{self.member.driver_port}")

    def command_line(self, *arguments):
        """Like `cli`, for a subcommand that needs no server."""
        command = [*patched(self.command, *self._patches), *map(str, arguments), "--json"]
        finished = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)
        if finished.returncode:
            raise JobFailed(finished.stdout + finished.stderr)
        return json.loads(finished.stdout)

    def _found(self):
        options = {"is_proxied": False, "has_web": True}
        if self._is_aged:
            self._cluster = AgingCluster(self.directory, self.command, self._patches, **options)
            self._cluster.add()
            self.aging = self._cluster.aging
            self.aging.set_up()
            self.aging.age()
        else:
            commands = [patched(self.command, *self._patches)]
            flags = ("--readers", "0", *branch_port_flags(self.directory))
            self._cluster = Cluster(self.directory, *flags, commands=commands, **options)
            self._cluster.add()
        [self.member] = self._cluster.members

    def _disconnect(self):
        while self._connections:
            self._connections.popitem()[1].close(noreply_wait=False)

    def _stop(self, is_crash):
        self._disconnect()
        with self.member.process as process:
            if not is_crash:
                process.stop()
