"""Helpers for tests of backups on real servers."""

import errno
import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from uuid import uuid4

from rethinkdb import r

from integration import ROOT
from integration.kit.faults.patches import patched
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess

SYSTEM = r.db("rethinkdb")


def moment(conn):
    """Returns the server's time as text."""
    return r.now().to_iso8601().run(conn)


def remount(volume, mount_point):
    """Moves a vault back. Like a mount, it hides what writes in flight have left at the mount point."""
    while True:
        try:
            volume.rename(mount_point)
            return
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:
                raise
        mount_point.rename(tempfile.mkdtemp(prefix="hidden-", dir=mount_point.parent))


def add_vault(conn, url, name="main", state="ok", **fields):
    """Adds a vault, and waits until it has its first backup, or another `state`."""
    result = SYSTEM.table("vaults").insert({"name": name, "url": url, **fields}).run(conn)
    assert result["inserted"] == 1, result
    wait_until(lambda: vault(conn, name)["state"] == state)


def vault(conn, name="main"):
    [row] = SYSTEM.table("vaults").filter({"name": name}).run(conn)
    return row


def job(conn, table="backups", /, **row):
    """Runs a job and returns (row or None, error or None)."""
    asked = SYSTEM.table(table).insert({**row, "wait": True}, return_changes="always").run(conn)
    return asked["changes"][0]["new_val"] if not asked["errors"] else None, asked.get("first_error")


def done(conn, table="backups", /, **row):
    """Runs a job that must succeed, and returns its row."""
    finished, error = job(conn, table, **row)
    assert error is None, error
    return finished


def ended(conn, table, /, **row):
    """Runs a repair that may be incomplete, as one with a key that has no versions is. Returns its row."""
    _, error = job(conn, table, **(row := {"id": str(uuid4()), **row}))
    assert error is None or "The job is incomplete." in error, error
    return SYSTEM.table(table).get(row["id"]).run(conn)


def shipped(conn, name="main"):
    """Waits until the vault has the whole log."""
    wait_until(lambda: vault(conn, name)["gap"] == 0)


@contextmanager
def restored_server(vault_folder, folder):
    """Restores a vault's latest state into a new server, and yields a connection to it."""
    command = ("restore", "--to", "latest", "--vault", f"file://{vault_folder}", "--data-dir", str(folder))
    ran = subprocess.run([sys.executable, "-m", "rewinddb", *command], cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0 and "restore successful" in ran.stdout, ran.stdout + ran.stderr
    with ServerProcess(folder, "--no-http") as server, server.connect() as conn:
        yield conn


def restored_rows(vault_folder, folder):
    """Returns the rows of `test.t` in a vault's latest state."""
    with restored_server(vault_folder, folder) as conn:
        return list(r.table("t").order_by(index="id").run(conn))


def events(conn):
    """Returns the events in `backup_log`, in order."""
    return list(SYSTEM.table("backup_log").order_by("id")["event"].run(conn))


@contextmanager
def stuck(vault_folder):
    """Blocks readers of the last block of the newest base backup, so that a restore can be observed or interrupted."""
    block = max(vault_folder.glob("images/*/*/[0-9]*"))
    assert block.name != "00000000", "one block is no way to be in the middle"
    aside = block.with_name("aside")
    block.rename(aside)
    os.mkfifo(block)
    try:
        yield
    finally:
        aside.rename(block)


def without_automatic_backups(command=COMMAND):
    """Returns the command of a server that leaves a vault without a base backup, for tests of that state."""
    return patched(command, "no_automatic_backups")
