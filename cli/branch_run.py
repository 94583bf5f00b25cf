"""Creates branches, including the temporary ones of `rewinddb branch run` and `rewinddb at`.

A temporary branch has a short expiry time that this process keeps extending, so it is dropped even if the process is
killed.
"""

from __future__ import annotations

import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from rewinddb.cli.admin_client import AdminClient, Row, system_table, times_to_iso
from rewinddb.cli.output import Output
from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.errors import BadSetting, ToolFailed

LEASE_S: Final = 600  # how long a temporary branch outlives its last renewal
RENEW_INTERVAL_S: Final = 120.0
SIGNAL_EXIT_BASE: Final = 128  # as in shells, a command killed by a signal exits with this plus the signal's number


def local_client(server: ConnectionParams) -> AdminClient:
    """Returns a client for that server's own tables, not the leader's: each member has its own branches."""
    return AdminClient(server, read_mode="outdated")


def create_branch(client: AdminClient, fields: Row) -> Row:
    query = system_table("branches").insert(fields, return_changes=True)
    row: Row = times_to_iso(client.write(f"create the branch {fields['name']}", query)["changes"][0]["new_val"])
    return row


def run_in_branch(
    command: Sequence[str],
    fields: Row,
    server: ConnectionParams,
    output: Output,
    *,
    environment: Mapping[str, str],
    allow_unused: bool,
) -> int:
    """Runs a command against a temporary branch with the given `fields`, and returns its exit code.

    Raises:
        BadSetting: there is no such command.
        ToolFailed: the branch cannot be created, or the command succeeds without connecting to it and `allow_unused`
            is not set.
    """
    if shutil.which(command[0], path=environment.get("PATH")) is None:
        raise BadSetting(f"There is no command {command[0]!r}.")
    client = local_client(server)
    with temporary_branch(client, fields, "run") as branch:
        output.notice(f"{branch['name']} is ready on port {branch['port']}")
        warn_about_branch(branch, output)
        variables = {"RETHINKDB_HOSTNAME": server.host, "RETHINKDB_DRIVER_PORT": str(branch["port"])}
        if branch.get("password"):
            variables["RETHINKDB_PASSWORD"] = branch["password"]
        process = subprocess.Popen(command, env={**environment, **variables})
        code = _wait_for_exit(process, client, branch["name"], output)
        if not allow_unused:
            _check_used(client, branch["name"], code, output)
        return code


def warn_about_branch(branch: Row, output: Output) -> None:
    """Prints the ways in which a new branch may differ from what its user expects."""
    for statement in branch.get("prepared", ()):
        for warning in statement.get("warnings", ()):
            output.warn(f"{statement['statement']}: {warning}")
    if tables := branch.get("disabled_write_hooks"):
        output.warn(
            f"The write hooks of {', '.join(tables)} do not run in this branch, so writes may succeed here that fail "
            "on the server. Create the branch with `--allow write_hooks` to run them."
        )


def _check_used(client: AdminClient, name: str, code: int, output: Output) -> None:
    """Raises ToolFailed if a successful command did not use the branch; only warns if the command failed anyway."""
    row = client.row("branches", name)
    if row is None:
        problem = ToolFailed(f"The branch {name} was dropped while the command ran, so its use is unknown.")
    elif row.get("used", True):  # a server of an earlier release does not report it
        return
    else:
        problem = ToolFailed(
            "The command never connected to the branch. If it used a database, that may have been production.",
            "Make it read RETHINKDB_HOSTNAME and RETHINKDB_DRIVER_PORT, or pass --allow-unused.",
        )
    if code == 0:
        raise problem
    output.warn(str(problem))


@contextmanager
def temporary_branch(client: AdminClient, fields: Row, name_prefix: str) -> Iterator[Row]:
    """Creates a branch and yields its row. At the end, drops the branch and closes the client."""
    name = f"{name_prefix}-{secrets.token_hex(4)}"
    with client:
        try:
            yield create_branch(client, {**fields, "name": name, "expires": r.now().add(LEASE_S)})
        finally:
            client.delete("branches", name)


def renew_until(wait: Callable[[float], bool], client: AdminClient, name: str, output: Output) -> None:
    """Keeps extending a temporary branch's expiry time until `wait(timeout_s)` returns True."""
    while not wait(RENEW_INTERVAL_S):
        try:
            client.update("branches", name, {"expires": r.now().add(LEASE_S)})
        except ToolFailed as error:
            output.warn(f"The branch may be dropped soon: {error}")


def _wait_for_exit(process: subprocess.Popen[bytes], client: AdminClient, name: str, output: Output) -> int:
    def has_exited(timeout_s: float) -> bool:
        with suppress(subprocess.TimeoutExpired):
            process.wait(timeout_s)
        return process.returncode is not None

    try:
        renew_until(has_exited, client, name, output)
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    return process.returncode if process.returncode >= 0 else SIGNAL_EXIT_BASE - process.returncode
