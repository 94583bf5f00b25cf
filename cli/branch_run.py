"""`rewinddb branch run`: a command with a branch of its own.

One rule: nothing is left, whatever becomes of the command or of this process. The branch expires soon, and as long as
it is used that is put off again and again.
"""

from __future__ import annotations

import secrets
import shutil
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.output import Output
from rewinddb.dump.driver_client import r
from rewinddb.model.errors import BadSetting, ToolFailed

LEASE_S: Final = 600  # without a sign of this process
RENEW_INTERVAL_S: Final = 120.0
SIGNAL_EXIT_BASE: Final = 128  # exit codes of shells: this, and the signal's number

CreateBranch = Callable[..., dict[str, Any]]
"""Makes a branch: (jobs, name=, expires=) -> its row."""


def run_in_branch(
    command: Sequence[str],
    make: CreateBranch,
    client: AdminClient,
    host: str,
    output: Output,
    environment: Mapping[str, str],
    allow_unused: bool = False,
) -> int:
    """Returns the exit code of the command. Raises BadSetting; ToolFailed if the branch cannot be created, or if the
    command succeeds without connecting to it, unless `allow_unused` is set.

    host: of the server. environment: of the command.
    """
    if shutil.which(command[0], path=environment.get("PATH")) is None:
        raise BadSetting(f"There is no command {command[0]!r}.")
    with temporary_branch(make, client, "run") as made:
        output.notice(f"{made['name']} is ready on port {made['port']}")
        warn_about_branch(made, output)
        place = {"RETHINKDB_HOSTNAME": host, "RETHINKDB_DRIVER_PORT": str(made["port"])}
        if made.get("password"):
            place["RETHINKDB_PASSWORD"] = made["password"]
        code = _wait_for_exit(subprocess.Popen(command, env={**environment, **place}), client, made["name"], output)
        if not allow_unused:
            _check_used(client, made["name"], code, output)
        return code


def warn_about_branch(branch: Mapping[str, Any], output: Output) -> None:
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
def temporary_branch(make: CreateBranch, client: AdminClient, kind: str) -> Iterator[dict[str, Any]]:
    """A branch for as long as this process uses it; its row. kind: begins its name."""
    name = f"{kind}-{secrets.token_hex(4)}"
    with client:
        try:
            yield make(client, name=name, expires=r.now().add(LEASE_S))
        finally:
            client.delete("branches", name)


def renew_until(is_over: Callable[[float], bool], client: AdminClient, name: str, output: Output) -> None:
    """Keeps the branch. is_over: waits so many seconds at most."""
    while not is_over(RENEW_INTERVAL_S):
        try:
            client.update("branches", name, {"expires": r.now().add(LEASE_S)})
        except ToolFailed as error:
            output.warn(f"The branch may be dropped soon: {error}")


def _wait_for_exit(running: subprocess.Popen[bytes], client: AdminClient, name: str, output: Output) -> int:
    def has_ended(seconds: float) -> bool:
        with suppress(subprocess.TimeoutExpired):
            running.wait(seconds)
        return running.returncode is not None

    try:
        renew_until(has_ended, client, name, output)
    except KeyboardInterrupt:  # which a terminal sends to both
        running.terminate()
        running.wait()
        raise
    return running.returncode if running.returncode >= 0 else SIGNAL_EXIT_BASE - running.returncode
