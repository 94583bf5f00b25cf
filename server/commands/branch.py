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

from rewinddb.backup.command_form import FileName, VerbGroup
from rewinddb.backup.flags import target_flags, target_of
from rewinddb.backup.progress import plural
from rewinddb.backup.vaults.timeline import parse_moment
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.server.branches.settings import ALLOWABLE
from rewinddb.server.commands.branch_run import run_with, warn_about
from rewinddb.server.commands.catalog import size
from rewinddb.server.commands.members import aligned
from rewinddb.server.commands.output import EXIT_CODES, MOMENTS, Output, now_ms
from rewinddb.server.commands.server_jobs import Jobs, plain, table

FILE: Final = FileName(exists=True, dir_okay=False, path_type=Path)
NEVER: Final = "never"
COLUMNS: Final = ("NAME", "PORT", "STATE", "MOMENT", "OWN DISK", "SHARED", "EXPIRES IN")
SPANS: Final = ((86_400, "day", "days"), (3600, "hour", "hours"), (60, "minute", "minutes"))

Row = dict[str, Any]
Command = Callable[..., Any]


@click.group("branch", cls=VerbGroup, epilog=EXIT_CODES)
def branch() -> None:
    """Writable copies of the whole database beside the server."""


def content_flags(command: Command) -> Command:
    """What is in a new branch, and what it may do."""
    flags = [
        click.option("--at", "moment", metavar="MOMENT", help=f"The data of a past moment: {MOMENTS} [of now]"),
        click.option("--from", "source", metavar="BRANCH", help="Begin with another branch. [with the server]"),
        click.option("--prepare", type=FILE, help="Run the queries in this file first. Without success, no branch."),
        click.option("--keep-passwords", is_flag=True, help="Users log in as on the server. [with a new password]"),
        click.option("--allow", multiple=True, type=click.Choice(ALLOWABLE), help="What its queries may do. [neither]"),
        click.option("--read-only", is_flag=True, help="Drivers cannot write."),
    ]
    for flag in reversed(flags):
        command = flag(command)
    return command


def content_of(flags: Row) -> Row:
    """What the flags of `content_flags` mean, as fields of a row; takes them out of `flags`."""
    fields = {"at": "moment", "from": "source"} | {name: name for name in ("keep_passwords", "allow", "read_only")}
    row = {field: flags.pop(name) for field, name in fields.items()}
    file = flags.pop("prepare")
    if file is not None:
        from rewinddb.server.commands.reql_file import queries_in

        row["prepare"] = queries_in(file)
    return {name: value for name, value in row.items() if value}


def asked(target: Any) -> Jobs:
    """The tables of that very server: each member of a cluster has branches of its own."""
    return Jobs(target, read_mode="outdated")


def make(content: Row, jobs: Jobs, **fields: Any) -> Row:
    """Makes a branch; its row. fields: `name` and `expires`."""
    inserted = table("branches").insert({**content, **fields}, return_changes=True)
    return _changed(jobs, f"make the branch {fields['name']}", inserted)


@branch.command("create", epilog=EXIT_CODES)
@click.argument("name")
@click.option("--expires", metavar="TIME", help=f"Drop it after this time, such as 12h or 2d; {NEVER}. [7d]")
@content_flags
@target_flags
def create(name: str, expires: str | None, **flags: Any) -> None:
    """Make a branch, and say how to connect to it."""
    output = Output(flags)
    with output.errors():
        content = content_of(flags)
        ends = {} if expires is None else {"expires": None if expires == NEVER else _after(expires)}
        target = target_of(flags)
        with asked(target) as jobs:
            if jobs.row("branches", name) is not None:
                raise ToolFailed(f"There is a branch {name} already.", f"`rewinddb branch reset {name}` makes it anew.")
            made = make(content, jobs, name=name, **ends)
        warn_about(made, output)
        output.done(_ready_lines(made, target.host), made)


@branch.command("run", context_settings={"allow_interspersed_args": False})
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGS]...")
@click.option("--allow-unused", is_flag=True, help="Succeed even if the command never connects to the branch.")
@content_flags
@target_flags
def run(command: tuple[str, ...], allow_unused: bool, **flags: Any) -> None:
    """Run a command, such as a test suite, with a branch of its own, which is dropped at the end.

    The command finds the branch in its environment: RETHINKDB_HOSTNAME, RETHINKDB_DRIVER_PORT, and
    RETHINKDB_PASSWORD if there is one. The exit code is that of the command, or 1 if the command succeeds
    without ever connecting to the branch.
    """
    output = Output(flags, to_stderr=True)
    environment = click.get_current_context().find_root().obj
    with output.errors():
        content = content_of(flags)
        target = target_of(flags)
        code = run_with(command, partial(make, content), asked(target), target.host, output, environment, allow_unused)
    raise SystemExit(code)


@branch.command("list", epilog=EXIT_CODES)
@target_flags
def list_branches(**flags: Any) -> None:
    """List the branches, with what they take of the disk."""
    output = Output(flags)
    with output.errors(), asked(target_of(flags)) as jobs:
        rows = jobs.rows("branches")
        lines = list(aligned([COLUMNS, *map(_cells, rows)])) if rows else ["The server has no branches."]
        output.done(lines, {"branches": rows})


@branch.command("reset", epilog=EXIT_CODES)
@click.argument("name")
@target_flags
def reset(name: str, **flags: Any) -> None:
    """Make a branch anew, as it was asked for; port and passwords stay.

    One of a past moment is as it was at first. Any other one has the data of now.
    """
    output = Output(flags)
    with output.errors():
        target = target_of(flags)
        with asked(target) as jobs:
            jobs.named("branches", name)
            query = table("branches").get(name).update({"reset": True}, return_changes="always")
            made = _changed(jobs, f"reset the branch {name}", query)
        warn_about(made, output)
        output.done(_ready_lines(made, target.host), made)


@branch.command("drop", epilog=EXIT_CODES)
@click.argument("name")
@target_flags
def drop(name: str, **flags: Any) -> None:
    """Drop a branch, whoever is connected."""
    output = Output(flags)
    with output.errors(), asked(target_of(flags)) as jobs:
        jobs.named("branches", name)
        jobs.delete("branches", name)
        output.done([f"{name} is gone."], {"dropped": name})


def _after(words: str) -> Any:
    """The server's time in so long."""
    from rewinddb.backup.driver_link import r

    now = now_ms()
    try:
        begins_ms = parse_moment(f"-{words}", now).time_ms
    except BadSetting:
        begins_ms = None
    if begins_ms is None:
        raise BadSetting(f"--expires takes a time such as 90m, 12h or 2d, or `{NEVER}`; not {words!r}.")
    return r.now().add((now - begins_ms) / 1000)


def _changed(jobs: Jobs, what: str, query: Any) -> Row:
    """The row as a write has left it."""
    row: Row = plain(jobs.write(what, query)["changes"][0]["new_val"])
    return row


def _ready_lines(row: Mapping[str, Any], host: str) -> list[str]:
    at = "" if host in ("localhost", "127.0.0.1") else f'host="{host}", '
    password = f', password="{row["password"]}"' if row.get("password") else ""
    lines = [
        f"{row['name']} is ready on port {row['port']}, with the data of {_time(row['moment'])}.",
        f"    r.connect({at}port={row['port']}{password})",
    ]
    lines += [
        f"    {done['statement']}: {_outcome(done.get('totals', done['result']))}" for done in row.get("prepared", ())
    ]
    if row["expires"] is not None:
        lines.append(f"It will be dropped in {_span(_seconds(row['made'], row['expires']))}.")
    return lines


def _outcome(result: Any) -> str:
    """What a statement came to: `3 deleted`, `1 tables created`."""
    counts = result if isinstance(result, dict) else {}
    told = [f"{count:,} {name.replace('_', ' ')}" for name, count in counts.items() if isinstance(count, int) and count]
    return ", ".join(told) or "nothing changed"


def _cells(row: Mapping[str, Any]) -> tuple[str, ...]:
    if "port" not in row:
        return (row["name"], "", row["state"], "", "", "", "")
    left = _seconds(datetime.now(UTC).isoformat(), row["expires"]) if row["expires"] else None
    return (
        row["name"],
        str(row["port"]),
        row["state"],
        _time(row["moment"]),
        size(row["own_bytes"]),
        size(row["shared_bytes"]),
        NEVER if left is None else _span(left),
    )


def _time(text: str) -> str:
    """2026-03-01 12:00:00Z"""
    return f"{text[:19].replace('T', ' ')}Z"


def _seconds(start: str, end: str) -> float:
    return (datetime.fromisoformat(end) - datetime.fromisoformat(start)).total_seconds()


def _span(seconds: float) -> str:
    """The largest unit of which there are two: 47 hours, 2 days."""
    for length, one, many in SPANS:
        if seconds >= 2 * length:
            return plural(round(seconds / length), one, many)
    return "a minute"
