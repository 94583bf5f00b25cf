"""`rewinddb query` and `rewinddb shell`: run ReQL from the command line, with the official Python driver."""

import sys
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any

import click
from rethinkdb.errors import ReqlAuthError

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.branch_location import branch_host, client_for_branch
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import client_options, combine, pop_connection_params, read_password
from rewinddb.cli.output import EXIT_CODES, Output
from rewinddb.cli.querying.error_hints import explaining_errors
from rewinddb.cli.querying.query_output import FORMATS, print_result
from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.script_text import ScriptText
from rewinddb.cli.querying.scripts.runner import Script
from rewinddb.cli.querying.shell import Shell
from rewinddb.cli.system_tables import BRANCHES
from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.formatting import parse_duration_ms

query_options = combine(
    click.option("--db", default="test", metavar="NAME", help="Default database. [test]"),
    click.option("--format", "form", type=click.Choice(FORMATS), help="Output format. [table; json with --json]"),
    click.option("--at", type=TARGET, metavar="TARGET", help="Read the state at a recovery target, such as -10m."),
    click.option("--branch", metavar="NAME", help="Run in this branch of the server."),
    click.option(
        "--branch-password-file",
        type=PathArgument(exists=True, dir_okay=False),
        help="Read the branch's password from this file. [the server's password]",
    ),
    client_options,
)


@click.command("query", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("text", metavar="QUERY")
@click.option("--spreadsheet", is_flag=True, help="CSV for a spreadsheet: text that looks like a formula gets a '.")
@query_options
def query(text: str, spreadsheet: bool, **flags: Any) -> None:
    """Run one query and print its result.

    QUERY is Python, as for the official driver and without .run(): 'r.table("t").count()'. With - it is read from
    standard input. The exit code is 1 if the query fails, or if one of its writes does. Ctrl-C cancels the query.
    """
    output = Output(flags)
    with output.errors(name_options=False):
        form = flags.pop("form") or ("csv" if spreadsheet else "json" if output.as_json else "table")
        if spreadsheet and form != "csv":
            raise BadSetting("--spreadsheet needs --format csv.")
        with closing(_open_session(flags)) as session:
            show = partial(print_result, form=None if output.quiet else form, for_spreadsheet=spreadsheet)
            script = Script(session, show, is_shell=False)
            text = sys.stdin.read() if text == "-" else text
            with explaining_errors(session, text, "--db"):
                script.run(ScriptText().take(text))


@click.command("shell", cls=SectionedCommand, epilog=EXIT_CODES)
@query_options
def shell(**flags: Any) -> None:
    """Run queries interactively, with history and completion.

    Queries are Python, as for the official driver and without .run(). Variables last for the session. Ctrl-C cancels
    the running query, and Ctrl-D quits. If standard input is not a terminal, the shell stops at the first error.
    """
    output = Output(flags)
    label = "".join(f" {name} {flags[name]}" for name in ("branch", "at") if flags[name])
    with output.errors(name_options=False):
        form = flags.pop("form") or ("json" if output.as_json else "table")
        with closing(_open_session(flags)) as session:
            sys.exit(Shell(session, form, label).run())


def _open_session(flags: dict[str, Any]) -> QuerySession:
    server = pop_connection_params(flags)
    if flags["branch"] is not None:
        server = _branch_address(server, flags["branch"], flags["branch_password_file"])
    elif flags["branch_password_file"] is not None:
        raise BadSetting("--branch-password-file needs --branch.")
    try:
        options = {} if flags["at"] is None else {"at": _pin_target(server, flags["at"])}
        return QuerySession(server, flags["db"], options)
    except ToolFailed as error:
        if flags["branch"] is None or not isinstance(error.__cause__, ReqlAuthError):
            raise
        hint = f"Give the password of the branch `{flags['branch']}` with --branch-password-file."
        hint += " `branch create` printed it. A branch that is created with --keep-passwords needs none."
        if server.password_source:
            hint = f"The password came from {server.password_source}. {hint}"
        raise ToolFailed(error.message, hint) from error


def _branch_address(server: ConnectionParams, name: str, password_file: str | None) -> ConnectionParams:
    with client_for_branch(server, name) as client:
        branch = client.row_by_name(BRANCHES, name)
        host = branch_host(client, server, branch)
    if password_file:
        source = f"{password_file} (--branch-password-file)"
        server = replace(server, password=read_password(password_file), password_source=source)
    return replace(server, host=host, port=int(branch["port"]))


def _pin_target(server: ConnectionParams, target: str) -> str:
    """Converts a relative time by the server's clock, so that all queries of a session read the same state."""
    ago_ms = parse_duration_ms(target[1:]) if target.startswith("-") else None
    if ago_ms is None:
        return target
    with AdminClient(server) as client:
        return str(client.run(r.now().sub(ago_ms / 1000).to_iso8601()))
