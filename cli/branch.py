"""`rewinddb branch`: manages writable copies of the whole database, through the system table `branches`."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from rewinddb.branches.settings import OPTIONAL_FEATURES
from rewinddb.cli.admin_client import AdminClient, Row, system_table, times_to_iso
from rewinddb.cli.branch_diff import format_branch_diff, read_branch_diff
from rewinddb.cli.branch_location import all_branches, branch_host, client_for_branch
from rewinddb.cli.branch_run import RunOptions, create_branch, run_in_branch
from rewinddb.cli.click_classes import PathArgument, SectionedGroup
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import RECOVERY_TARGETS, client_options, combine, pop_connection_params, same_server
from rewinddb.cli.output import EXIT_CODES, EXIT_FAILED, EXIT_OK, EXIT_USAGE, Output, format_table
from rewinddb.cli.system_tables import BRANCHES
from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.formatting import format_duration, format_size, parse_duration_ms

if TYPE_CHECKING:
    from rewinddb.cli.rows import BranchRow

NEVER: Final = "never"
MAX_LIFETIME_MS: Final = 50 * 365 * 86_400_000
COLUMNS: Final = ("NAME", "PORT", "STATE", "AS OF", "OWN DISK", "SHARED", "EXPIRES IN")


@click.group("branch", cls=SectionedGroup, epilog=EXIT_CODES)
def branch() -> None:
    """Manage branches: writable copies of the whole database, each on its own port."""


branch_options = combine(
    click.option(
        "--at", type=TARGET, metavar="TARGET", help=f"Copy a past state: {RECOVERY_TARGETS} [the current one]"
    ),
    click.option("--from", "source", metavar="BRANCH", help="Copy another branch. [the server]"),
    click.option(
        "--prepare",
        type=PathArgument(exists=True, dir_okay=False, path_type=Path),
        help="Run the queries in this file first. If one fails, no branch is created.",
    ),
    click.option("--keep-passwords", is_flag=True, help="Keep the server's passwords. [generate new ones]"),
    click.option(
        "--allow",
        multiple=True,
        type=click.Choice(OPTIONAL_FEATURES),
        help="Enable this feature; may be repeated. [none]",
    ),
    click.option("--read-only", is_flag=True, help="Reject writes from drivers."),
)


def pop_branch_fields(flags: dict[str, Any]) -> Row:
    """Removes the options of `branch_options` from `flags` and returns them as fields of a branch's row."""
    row = {name: flags.pop(name) for name in ("at", "keep_passwords", "allow", "read_only")}
    row["from"] = flags.pop("source")
    if (file := flags.pop("prepare")) is not None:
        from rewinddb.cli.prepare_file import load_prepare_file

        row["prepare"] = load_prepare_file(file)
    return {name: value for name, value in row.items() if value}


@branch.command("create", epilog=EXIT_CODES)
@click.argument("name")
@click.option(
    "--expires", metavar="DURATION", help=f"Drop it once unused for this long, such as 12h or 2d, or {NEVER}. [7d]"
)
@branch_options
@client_options
def create(name: str, expires: str | None, **flags: Any) -> None:
    """Create a branch and show how to connect to it."""
    output = Output(flags)
    with output.errors():
        fields = {**pop_branch_fields(flags), "name": name}
        if expires is not None:
            fields["expires"] = _expiry_time(expires)
        server = pop_connection_params(flags)
        with client_for_branch(server, fields.get("from")) as client:
            if client.row(BRANCHES, name) is not None:
                raise ToolFailed(
                    f"The branch {name} already exists.", f"`{same_server('branch', 'reset', name)}` recreates it."
                )
            with AdminClient(server) as cluster:
                twins = [one["server"] for one in cluster.rows(BRANCHES) if one["name"] == name and "server" in one]
            row = create_branch(client, fields)
            host = branch_host(client, server, row)
        if twins:
            output.warn(f"{twins[0]} also has a branch {name}. Connect to a member directly to choose between them.")
        output.done(_format_ready(row, host, server), row)


@branch.command("run", context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGS]...")
@click.option(
    "--require-use/--allow-unused",
    default=True,
    help="Whether to fail if the command never connects to the branch. [fail]",
)
@click.option("--keep", is_flag=True, help="Keep the branch if the command fails.")
@click.option("--diff", "shows_diff", is_flag=True, help="At the end, show what the command changed.")
@branch_options
@client_options
def run(command: tuple[str, ...], require_use: bool, keep: bool, shows_diff: bool, **flags: Any) -> None:
    """Run a command, such as a test suite, against a temporary branch.

    The command finds the branch in its environment: RETHINKDB_HOSTNAME, RETHINKDB_DRIVER_PORT, and
    RETHINKDB_PASSWORD if admin has one; that of another user is in RETHINKDB_PASSWORD_<user>. The exit code is that of
    the command, or 1 if it succeeds without ever connecting to the branch.
    """
    output = Output(flags, to_stderr=True)
    environment = click.get_current_context().find_root().obj
    with output.errors():
        fields, server = pop_branch_fields(flags), pop_connection_params(flags)
        options = RunOptions(environment, allows_unused=not require_use, keeps_failed=keep, shows_diff=shows_diff)
        code, changes = run_in_branch(command, fields, server, output, options)
    if changes is not None:
        output.done(format_branch_diff(changes), changes, code)
    raise SystemExit(code)


@branch.command("list", epilog=EXIT_CODES)
@client_options
def list_branches(**flags: Any) -> None:
    """List the branches and their disk usage."""
    output = Output(flags)
    with output.errors():
        rows = all_branches(pop_connection_params(flags), output.warn)
        columns: tuple[str, ...] = COLUMNS
        cells = list(map(_branch_cells, rows))
        if len({row.get("server") for row in rows}) > 1:
            columns = (*columns, "SERVER")
            cells = [(*line, row.get("server", "")) for line, row in zip(cells, rows, strict=True)]
        lines = format_table(columns, cells) if rows else ["The server has no branches."]
        output.done(lines, {"branches": rows})


@branch.command("diff", epilog=f"{EXIT_CODES} With --exit-code: 0 no difference, 1 differences, 2 any error.")
@click.argument("name")
@click.argument("other", required=False)
@click.option("--samples", type=click.IntRange(0, 100), help="Rows to show per table and kind of change. [3]")
@click.option("--exit-code", is_flag=True, help="Exit with 1 if there are differences.")
@client_options
def diff(name: str, other: str | None, samples: int | None, exit_code: bool, **flags: Any) -> None:
    """Show what a branch has changed: tables, indexes, write hooks, rows and fields.

    The branch NAME is compared with its state at creation or at the last reset. With OTHER, the differences are those
    that lead from NAME to the branch OTHER.
    """
    output = Output(flags)
    try:
        with output.errors(), client_for_branch(pop_connection_params(flags), name) as client:
            result = read_branch_diff(client, name, other, samples, quiet=output.quiet)
    except SystemExit as failure:
        raise SystemExit(EXIT_USAGE if exit_code else failure.code) from None
    output.done(format_branch_diff(result), result, EXIT_FAILED if exit_code and result["has_changes"] else EXIT_OK)


@branch.command("reset", epilog=EXIT_CODES)
@click.argument("name")
@click.option("--expires", metavar="DURATION", help=f"A new lifetime, such as 12h or 2d, or {NEVER}. [as last set]")
@client_options
def reset(name: str, expires: str | None, **flags: Any) -> None:
    """Recreate a branch with its original options, keeping its port and passwords.

    A branch of a past state returns to that state. Any other branch gets the current data.
    """
    output = Output(flags)
    with output.errors():
        server = pop_connection_params(flags)
        changes = {"reset": True} | ({} if expires is None else {"expires": _expiry_time(expires)})
        with client_for_branch(server, name) as client:
            client.row_by_name(BRANCHES, name)
            query = system_table("branches").get(name).update(changes, return_changes="always")
            row = times_to_iso(client.write(f"reset the branch {name}", query)["changes"][0]["new_val"])
            host = branch_host(client, server, row)
        output.done(_format_ready(row, host, server), row)


@branch.command("drop", epilog=EXIT_CODES)
@click.argument("name")
@client_options
def drop(name: str, **flags: Any) -> None:
    """Drop a branch, even if clients are connected to it."""
    output = Output(flags)
    with output.errors(), client_for_branch(pop_connection_params(flags), name) as client:
        client.row_by_name(BRANCHES, name)
        client.delete(BRANCHES, name)
        output.done([f"branch {name} dropped"], {"dropped": name})


def _expiry_time(text: str) -> Any:
    """Converts --expires to a ReQL term that counts from the server's time, or to None. Raises BadSetting."""
    if text == NEVER:
        return None
    lifetime_ms = parse_duration_ms(text)
    if lifetime_ms is None or lifetime_ms > MAX_LIFETIME_MS:
        raise BadSetting(f"--expires takes a time such as 90m, 12h or 2d, or `{NEVER}`; not {text!r}.")
    return r.now().add(lifetime_ms / 1000)


def _format_ready(row: BranchRow, host: str, server: ConnectionParams) -> list[str]:
    tls_cert = server.tls_cert
    host_argument = "" if host in ("localhost", "127.0.0.1") and not tls_cert else f'host="{host}", '
    password = f', password="{row["password"]}"' if row.get("password") else ""
    tls = f", ssl={json.dumps({'ca_certs': tls_cert})}" if tls_cert else ""
    lines = [
        f"{row['name']} is ready on port {row['port']}, with the data of {row['moment']}.",
        f"    r.connect({host_argument}port={row['port']}{password}{tls})",
    ]
    if server.password and not password:
        known = "that was printed when it was created" if row.get("own_password") else "that you use on the server"
        lines.append(f"Add the password {known}.")
    lines += (f"    password of {user}: {text}" for user, text in row.get("passwords", {}).items())
    for step in row.get("prepared", ()):
        lines.append(f"    {step['statement']}: {_format_write_counts(step.get('totals', step['result']))}")
    if row["expires"] is not None:
        lines.append(
            f"It will be dropped in {_format_time_left(row, datetime.fromisoformat(row['made']))}, unless it is used."
        )
    return lines


def _format_write_counts(result: Any) -> str:
    """Formats the result of a statement: `3 deleted, 1 tables created`."""
    counts = result.items() if isinstance(result, dict) else ()
    parts = [f"{count:,} {name.replace('_', ' ')}" for name, count in counts if isinstance(count, int) and count]
    return ", ".join(parts) or "nothing changed"


def _branch_cells(row: BranchRow) -> tuple[str, ...]:
    if "port" not in row:
        return (row["name"], "", row["state"], "", "", "", "")
    return (
        row["name"],
        str(row["port"]),
        row["state"],
        row["moment"],
        format_size(row["own_bytes"]),
        format_size(row["shared_bytes"]),
        _format_time_left(row, datetime.now(UTC)) if row["expires"] else NEVER,
    )


def _format_time_left(row: BranchRow, now: datetime) -> str:
    assert row["expires"] is not None
    return format_duration((datetime.fromisoformat(row["expires"]) - now).total_seconds(), nearest=True)
