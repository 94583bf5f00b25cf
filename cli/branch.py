"""`rewinddb branch ...`: writable copies of the whole database, each at a port of its own.

One rule: whatever is done here can be done with rows of the table `rethinkdb.branches` from any driver.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.branches.settings import OPTIONAL_FEATURES
from rewinddb.cli.admin_client import AdminClient, system_table, times_to_iso
from rewinddb.cli.branch_run import run_in_branch, warn_about_branch
from rewinddb.cli.click_classes import PathArgument, SectionedGroup
from rewinddb.cli.members import aligned
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, RECOVERY_TARGETS, Output, now_ms
from rewinddb.cli.vault_listing import size
from rewinddb.dump.progress import plural
from rewinddb.model.errors import BadSetting, ToolFailed

FILE: Final = PathArgument(exists=True, dir_okay=False, path_type=Path)
NEVER: Final = "never"
COLUMNS: Final = ("NAME", "PORT", "STATE", "MOMENT", "OWN DISK", "SHARED", "EXPIRES IN")
SPANS: Final = ((86_400, "day", "days"), (3600, "hour", "hours"), (60, "minute", "minutes"))

Row = dict[str, Any]
Command = Callable[..., Any]


@click.group("branch", cls=SectionedGroup, epilog=EXIT_CODES)
def branch() -> None:
    """Writable copies of the whole database beside the server."""


def branch_options(command: Command) -> Command:
    """What is in a new branch, and what it may do."""
    flags = [
        click.option(
            "--at", "moment", metavar="MOMENT", help=f"The data of a past moment: {RECOVERY_TARGETS} [of now]"
        ),
        click.option("--from", "source", metavar="BRANCH", help="Begin with another branch. [with the server]"),
        click.option("--prepare", type=FILE, help="Run the queries in this file first. Without success, no branch."),
        click.option("--keep-passwords", is_flag=True, help="Users log in as on the server. [with a new password]"),
        click.option(
            "--allow", multiple=True, type=click.Choice(OPTIONAL_FEATURES), help="What its queries may do. [neither]"
        ),
        click.option("--read-only", is_flag=True, help="Drivers cannot write."),
    ]
    for flag in reversed(flags):
        command = flag(command)
    return command


def pop_branch_fields(flags: Row) -> Row:
    """What the flags of `branch_options` mean, as fields of a row; takes them out of `flags`."""
    fields = {"at": "moment", "from": "source"} | {name: name for name in ("keep_passwords", "allow", "read_only")}
    row = {field: flags.pop(name) for field, name in fields.items()}
    file = flags.pop("prepare")
    if file is not None:
        from rewinddb.cli.prepare_file import load_prepare_file

        row["prepare"] = load_prepare_file(file)
    return {name: value for name, value in row.items() if value}


def local_client(target: Any) -> AdminClient:
    """The tables of that very server: each member of a cluster has branches of its own."""
    return AdminClient(target, read_mode="outdated")


def create_branch(content: Row, client: AdminClient, **fields: Any) -> Row:
    """Makes a branch; its row. fields: `name` and `expires`."""
    inserted = system_table("branches").insert({**content, **fields}, return_changes=True)
    return _write_and_return_row(client, f"make the branch {fields['name']}", inserted)


@branch.command("create", epilog=EXIT_CODES)
@click.argument("name")
@click.option("--expires", metavar="TIME", help=f"Drop it after this time, such as 12h or 2d; {NEVER}. [7d]")
@branch_options
@client_options
def create(name: str, expires: str | None, **flags: Any) -> None:
    """Make a branch, and say how to connect to it."""
    output = Output(flags)
    with output.errors():
        content = pop_branch_fields(flags)
        ends = {} if expires is None else {"expires": None if expires == NEVER else _expiry_time(expires)}
        target = pop_connection_params(flags)
        with local_client(target) as client:
            if client.row("branches", name) is not None:
                raise ToolFailed(f"There is a branch {name} already.", f"`rewinddb branch reset {name}` makes it anew.")
            made = create_branch(content, client, name=name, **ends)
        warn_about_branch(made, output)
        output.done(_format_ready(made, target.host), made)


@branch.command("run", context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGS]...")
@click.option("--allow-unused", is_flag=True, help="Succeed even if the command never connects to the branch.")
@branch_options
@client_options
def run(command: tuple[str, ...], allow_unused: bool, **flags: Any) -> None:
    """Run a command, such as a test suite, with a branch of its own, which is dropped at the end.

    The command finds the branch in its environment: RETHINKDB_HOSTNAME, RETHINKDB_DRIVER_PORT, and
    RETHINKDB_PASSWORD if there is one. The exit code is that of the command, or 1 if the command succeeds
    without ever connecting to the branch.
    """
    output = Output(flags, to_stderr=True)
    environment = click.get_current_context().find_root().obj
    with output.errors():
        content = pop_branch_fields(flags)
        target = pop_connection_params(flags)
        code = run_in_branch(
            command,
            partial(create_branch, content),
            local_client(target),
            target.host,
            output,
            environment,
            allow_unused,
        )
    raise SystemExit(code)


@branch.command("list", epilog=EXIT_CODES)
@client_options
def list_branches(**flags: Any) -> None:
    """List the branches, with what they take of the disk."""
    output = Output(flags)
    with output.errors(), local_client(pop_connection_params(flags)) as client:
        rows = client.rows("branches")
        lines = list(aligned([COLUMNS, *map(_branch_cells, rows)])) if rows else ["The server has no branches."]
        output.done(lines, {"branches": rows})


@branch.command("reset", epilog=EXIT_CODES)
@click.argument("name")
@client_options
def reset(name: str, **flags: Any) -> None:
    """Make a branch anew, as it was asked for; port and passwords stay.

    One of a past moment is as it was at first. Any other one has the data of now.
    """
    output = Output(flags)
    with output.errors():
        target = pop_connection_params(flags)
        with local_client(target) as client:
            client.row_by_name("branches", name)
            query = system_table("branches").get(name).update({"reset": True}, return_changes="always")
            made = _write_and_return_row(client, f"reset the branch {name}", query)
        warn_about_branch(made, output)
        output.done(_format_ready(made, target.host), made)


@branch.command("drop", epilog=EXIT_CODES)
@click.argument("name")
@client_options
def drop(name: str, **flags: Any) -> None:
    """Drop a branch, whoever is connected."""
    output = Output(flags)
    with output.errors(), local_client(pop_connection_params(flags)) as client:
        client.row_by_name("branches", name)
        client.delete("branches", name)
        output.done([f"{name} is gone."], {"dropped": name})


def _expiry_time(words: str) -> Any:
    """The server's time in so long."""
    from rewinddb.dump.driver_client import r

    now = now_ms()
    try:
        begins_ms = parse_recovery_target(f"-{words}", now).time_ms
    except BadSetting:
        begins_ms = None
    if begins_ms is None:
        raise BadSetting(f"--expires takes a time such as 90m, 12h or 2d, or `{NEVER}`; not {words!r}.")
    return r.now().add((now - begins_ms) / 1000)


def _write_and_return_row(client: AdminClient, what: str, query: Any) -> Row:
    """The row as a write has left it."""
    row: Row = times_to_iso(client.write(what, query)["changes"][0]["new_val"])
    return row


def _format_ready(row: Mapping[str, Any], host: str) -> list[str]:
    at = "" if host in ("localhost", "127.0.0.1") else f'host="{host}", '
    password = f', password="{row["password"]}"' if row.get("password") else ""
    lines = [
        f"{row['name']} is ready on port {row['port']}, with the data of {_format_timestamp(row['moment'])}.",
        f"    r.connect({at}port={row['port']}{password})",
    ]
    lines += [
        f"    {done['statement']}: {_format_write_counts(done.get('totals', done['result']))}"
        for done in row.get("prepared", ())
    ]
    if row["expires"] is not None:
        lines.append(f"It will be dropped in {_span(_seconds_between(row['made'], row['expires']))}.")
    return lines


def _format_write_counts(result: Any) -> str:
    """What a statement came to: `3 deleted`, `1 tables created`."""
    counts = result if isinstance(result, dict) else {}
    told = [f"{count:,} {name.replace('_', ' ')}" for name, count in counts.items() if isinstance(count, int) and count]
    return ", ".join(told) or "nothing changed"


def _branch_cells(row: Mapping[str, Any]) -> tuple[str, ...]:
    if "port" not in row:
        return (row["name"], "", row["state"], "", "", "", "")
    left = _seconds_between(datetime.now(UTC).isoformat(), row["expires"]) if row["expires"] else None
    return (
        row["name"],
        str(row["port"]),
        row["state"],
        _format_timestamp(row["moment"]),
        size(row["own_bytes"]),
        size(row["shared_bytes"]),
        NEVER if left is None else _span(left),
    )


def _format_timestamp(text: str) -> str:
    """2026-03-01 12:00:00Z"""
    return f"{text[:19].replace('T', ' ')}Z"


def _seconds_between(start: str, end: str) -> float:
    return (datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds()


def _span(seconds: float) -> str:
    """The largest unit of which there are two: 47 hours, 2 days."""
    for length, one, many in SPANS:
        if seconds >= 2 * length:
            return plural(round(seconds / length), one, many)
    return "a minute"
