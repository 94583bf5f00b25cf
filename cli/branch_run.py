"""Creates branches, including the temporary ones of `rewinddb branch run` and `rewinddb at`.

A temporary branch has a short expiry time that this process keeps extending, so it is dropped even if the process is
killed.
"""

import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from rewinddb.cli.admin_client import AdminClient, Row, system_table, times_to_iso
from rewinddb.cli.branch_diff import read_branch_diff
from rewinddb.cli.branch_location import branch_host, client_for_branch
from rewinddb.cli.certificate_scope import export_certificate
from rewinddb.cli.options import same_server
from rewinddb.cli.output import Output
from rewinddb.cli.system_tables import BRANCHES
from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.formatting import format_duration

if TYPE_CHECKING:
    from rewinddb.cli.rows import BranchDiff, BranchRow

LEASE_S: Final = 600  # how long a temporary branch outlives its last renewal
RENEW_INTERVAL_S: Final = 120.0
SIGNAL_EXIT_BASE: Final = 128  # as in shells, a command killed by a signal exits with this plus the signal's number


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The environment of the command, and the flags of `branch run`."""

    environment: Mapping[str, str]
    allows_unused: bool = False
    keeps_failed: bool = False
    shows_diff: bool = False


def create_branch(client: AdminClient, fields: Row) -> BranchRow:
    query = system_table("branches").insert(fields, return_changes=True)
    row: BranchRow = times_to_iso(client.write(f"create the branch {fields['name']}", query)["changes"][0]["new_val"])
    return row


def run_in_branch(
    command: Sequence[str], fields: Row, server: ConnectionParams, output: Output, options: RunOptions
) -> tuple[int, BranchDiff | None]:
    """Runs a command against a temporary branch with the given `fields`, and returns its exit code and any diff.

    Raises:
        BadSetting: there is no such command.
        ToolFailed: the branch cannot be created, or the command succeeds but the options require more: it has not
            connected to the branch, or its diff cannot be shown.
    """
    if shutil.which(command[0], path=options.environment.get("PATH")) is None:
        raise BadSetting(f"There is no command {command[0]!r}.")
    code, changes = 0, None
    with (
        client_for_branch(server, fields.get("from")) as client,
        temporary_branch(client, fields, "run", (lambda: code != 0) if options.keeps_failed else None) as branch,
    ):
        output.notice(f"{branch['name']} is ready on port {branch['port']}")
        variables = {
            "RETHINKDB_HOSTNAME": branch_host(client, server, branch),
            "RETHINKDB_DRIVER_PORT": str(branch["port"]),
        }
        if branch.get("password"):
            variables["RETHINKDB_PASSWORD"] = branch["password"]
        variables |= {
            f"RETHINKDB_PASSWORD_{user}": text
            for user, text in branch.get("passwords", {}).items()
            if user.isidentifier()
        }
        if server.tls_cert:
            hosts, ports = [server.host, variables["RETHINKDB_HOSTNAME"]], [server.port, int(branch["port"])]
            variables |= export_certificate(str(Path(server.tls_cert).absolute()), hosts, ports, options.environment)
        process = subprocess.Popen(command, env={**options.environment, **variables})
        code = _wait_for_exit(process, client, branch["name"], output)
        if options.keeps_failed and code:
            _keep(client, branch, output)
        if options.shows_diff:
            with _raise_or_warn(code == 0, output):
                changes = read_branch_diff(client, branch["name"], quiet=output.quiet)
        if not options.allows_unused:
            with _raise_or_warn(code == 0, output):
                _check_used(client, branch["name"], has_failed=code != 0)
        return code, changes


@contextmanager
def _raise_or_warn(raises: bool, output: Output) -> Iterator[None]:
    """Turns ToolFailed into a warning unless it `raises`, so that the command's exit code is kept."""
    try:
        yield
    except ToolFailed as error:
        if raises:
            raise
        output.warn(str(error))


def _keep(client: AdminClient, branch: BranchRow, output: Output) -> None:
    """Replaces a temporary branch's lease with the lifetime that it was created with."""
    name, expires, until = branch["name"], None, ""
    if branch["expires"] is not None:
        lifetime = datetime.fromisoformat(branch["expires"]) - datetime.fromisoformat(branch["made"])
        expires, until = r.now().add(lifetime.total_seconds()), f" for {format_duration(lifetime.total_seconds())}"
    if client.row(BRANCHES, name) is None:
        output.warn(f"The branch {name} cannot be kept: it was dropped while the command ran.")
        return
    client.update(BRANCHES, name, {"expires": expires})
    password = f", with the password {branch['password']}" if branch.get("password") else ""
    output.warn(
        f"The command failed, so the branch {name} is kept{until} on port {branch['port']}{password}. "
        f"`{same_server('branch', 'diff', name)}` shows its changes, and "
        f"`{same_server('branch', 'drop', name)}` drops it."
    )


def _check_used(client: AdminClient, name: str, *, has_failed: bool) -> None:
    """Raises ToolFailed unless a client has logged in to the branch, or if a refused login may explain a failure."""
    row = client.row(BRANCHES, name)
    if row is None:
        raise ToolFailed(f"The branch {name} was dropped while the command ran, so its use is unknown.")
    if row.get("login_refused") and (has_failed or not row["used"]):
        raise ToolFailed(
            "The command reached the branch, but a login was refused.",
            "The branch has its own passwords. Make the command read RETHINKDB_PASSWORD for admin, or "
            "RETHINKDB_PASSWORD_<user>, or pass --keep-passwords."
            if row["own_password"]
            else "Check the command's user name and password.",
        )
    if not row.get("used", True):  # a branch that is being reset does not report it
        raise ToolFailed(
            "The command never connected to the branch. If it used a database, that may have been production.",
            "Make it read RETHINKDB_HOSTNAME and RETHINKDB_DRIVER_PORT. If it needs no database, pass --allow-unused.",
        )


@contextmanager
def temporary_branch(
    client: AdminClient, fields: Row, name_prefix: str, is_kept: Callable[[], bool] | None = None
) -> Iterator[BranchRow]:
    """Creates a branch and yields its row. At the end, drops the branch unless it `is_kept`, and closes the client.

    If it may be kept, its row shows the server's default lifetime.
    """
    name = f"{name_prefix}-{secrets.token_hex(4)}"
    lease = {"expires": r.now().add(LEASE_S)}
    with client:
        try:
            row = create_branch(client, {**fields, "name": name, **({} if is_kept else lease)})
            if is_kept:
                client.update(BRANCHES, name, lease)
            yield row
        finally:
            if not (is_kept and is_kept()):
                client.delete(BRANCHES, name)


def renew_until(wait: Callable[[float], bool], client: AdminClient, name: str, output: Output) -> None:
    """Keeps extending a temporary branch's expiry time until `wait(timeout_s)` returns True."""
    while not wait(RENEW_INTERVAL_S):
        try:
            client.update(BRANCHES, name, {"expires": r.now().add(LEASE_S)})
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
