"""The command `rewinddb`: one function per verb, which calls another folder and prints the result.

One rule: nothing heavy is imported before its verb is known, so that every verb starts fast and `serve` can
choose the reactor before anything imports it. Exit codes: 0 done, 1 failed (the message says why and what to
do), 2 wrong flags or settings.
"""

from __future__ import annotations

import io
import os
import signal
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import FrameType
from typing import Any, NamedTuple

import click
from click.shell_completion import CompletionItem

from rewinddb.cli.click_classes import PathArgument, SectionedGroup
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_indented, escape_invisible
from rewinddb.server import VERSION

HERE = ""  # a verb of this file


class Subcommand(NamedTuple):
    """Where a verb's function is, and what the verb does in one line of 80 columns."""

    module: str
    attribute: str
    summary: str


_ARCHIVES = "rewinddb.cli.dump"
_COMMANDS = "rewinddb.cli"
SECTIONS: dict[str, dict[str, Subcommand]] = {
    "Run a server": {
        "serve": Subcommand(f"{_COMMANDS}.serve", "serve", "Run a server until it is told to stop."),
        "status": Subcommand(f"{_COMMANDS}.members", "status", "Show the cluster's members, their health, and alarms."),
        "alerts": Subcommand(f"{_COMMANDS}.alerts", "alerts", "Set who is told when something is wrong."),
        "log": Subcommand(HERE, "", "Show or check the log in a data folder."),
        "version": Subcommand(HERE, "", "Print the version."),
    },
    "Back up": {
        "vault": Subcommand(f"{_COMMANDS}.vault", "vault", "Set where backups and the log are kept."),
        "backup": Subcommand(f"{_COMMANDS}.backup", "backup", "Take a backup."),
        "backups": Subcommand(f"{_COMMANDS}.backup", "backups", "List backups and the moments that can be restored."),
        "schedule": Subcommand(f"{_COMMANDS}.vault", "schedule", "Take backups at set times, and check them."),
        "verify": Subcommand(f"{_COMMANDS}.backup", "verify", "Check that backups are whole."),
        "drill": Subcommand(f"{_COMMANDS}.backup", "drill", "Restore into a scratch folder, to prove that it works."),
        "hold": Subcommand(f"{_COMMANDS}.backup", "hold", "Keep a backup from being expired."),
        "expire": Subcommand(f"{_COMMANDS}.backup", "expire", "Delete backups that need not be kept."),
    },
    "Go back": {
        "undrop": Subcommand(f"{_COMMANDS}.backup", "undrop", "Bring back a dropped table or database."),
        "undo": Subcommand(f"{_COMMANDS}.undo", "undo", "Take back what a query wrote, and nothing else."),
        "restore": Subcommand(f"{_COMMANDS}.restore", "restore", "Bring back any moment, or load a dump."),
        "branch": Subcommand(f"{_COMMANDS}.branch", "branch", "Make writable copies of the whole database."),
        "at": Subcommand(f"{_COMMANDS}.at", "at", "Serve a moment of the past to drivers, read-only."),
        "history": Subcommand(f"{_COMMANDS}.past", "history", "List the versions of a document."),
        "writes": Subcommand(f"{_COMMANDS}.writes", "writes", "List who wrote what, and who changed what else."),
        "diff": Subcommand(f"{_COMMANDS}.past", "diff", "Show what changed between two moments."),
    },
    "Copy data": {
        "follow": Subcommand(f"{_COMMANDS}.follow", "follow", "Keep a live copy of a running RethinkDB."),
        "dump": Subcommand(_ARCHIVES, "dump", "Write tables into an archive; `restore` loads it."),
        "export": Subcommand(_ARCHIVES, "export", "Write tables into files: JSON, CSV or NDJSON."),
        "import": Subcommand(_ARCHIVES, "import_", "Load such files."),
        "index-rebuild": Subcommand(_ARCHIVES, "index_rebuild", "Rebuild outdated indexes."),
    },
    "Form a cluster": {
        "member": Subcommand(f"{_COMMANDS}.members", "member", "Invite, promote or remove servers."),
    },
}
SUBCOMMANDS = {name: source for section in SECTIONS.values() for name, source in section.items()}
_RETHINKDB_SUBCOMMANDS = {
    name: Subcommand(f"{_COMMANDS}.rethinkdb_options", name, "") for name in ("create", "proxy", "admin")
}


class LazyGroup(SectionedGroup):
    """A group that imports a verb's module when the verb is asked for, and turns our errors into exit codes."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "rethinkdb" in (ctx.info_name, *args[:1]):
            from rewinddb.cli.rethinkdb_options import translate_command_line

            args = translate_command_line(ctx.info_name or "", args)
        return super().parse_args(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(SUBCOMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        source = SUBCOMMANDS.get(cmd_name) or _RETHINKDB_SUBCOMMANDS.get(cmd_name)
        if source is None or source.module == HERE:
            return super().get_command(ctx, cmd_name)
        command: click.Command = getattr(import_module(source.module), source.attribute)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        widest = max(map(len, SUBCOMMANDS))
        for title, verbs in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(widest), source.summary) for name, source in verbs.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        verbs = [
            CompletionItem(name, help=source.summary)
            for name, source in SUBCOMMANDS.items()
            if name.startswith(incomplete)
        ]
        return [*verbs, *click.Command.shell_complete(self, ctx, incomplete)]

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except RewindError as error:
            click.echo(f"Error: {escape_indented(str(error))}", err=True)
            ctx.exit(2 if isinstance(error, BadSetting) else 1)


def _interrupt_on_termination() -> None:
    """SIGTERM (systemd, docker stop) and SIGHUP (a closed terminal) end a command as Ctrl-C does.

    So it takes back what is half done, or names it. What is ignored, as by nohup, stays so.
    """

    def end(number: int, frame: FrameType | None) -> None:
        signal.signal(number, signal.SIG_IGN)  # another one would stop the taking back
        raise KeyboardInterrupt

    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, end)


VERSION_TEXT = f"rewinddb {VERSION} (Python {sys.version.split()[0]})"


@click.group(
    cls=LazyGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    epilog="`rewinddb COMMAND --help` explains a command and its flags.",
)
@click.version_option(VERSION, message=VERSION_TEXT)
@click.pass_context
def main(ctx: click.Context) -> None:
    """RewindDB: a database server for RethinkDB's drivers that can go back in time."""
    if ctx.invoked_subcommand != "serve":  # which stops in its own way
        _interrupt_on_termination()
    ctx.obj = dict(os.environ)  # for programs of the user
    # Python processes that this one starts never import from the folder in which it was started.
    os.environ["PYTHONSAFEPATH"] = "1"
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # numpy would start some for each processor, and has no use here
    for stream in (sys.stdout, sys.stderr):  # where a terminal does not know a letter, it shows its number
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


@main.command()
def version() -> None:
    """Print the version."""
    click.echo(VERSION_TEXT)


@main.group(cls=SectionedGroup)
def log() -> None:
    """Look into the log of a data folder."""


def log_options(command: Callable[..., None]) -> Callable[..., None]:
    """The flags that both verbs on the log take."""
    command = click.option("--json", "as_json", is_flag=True, help="Print one JSON document.")(command)
    folder = PathArgument(path_type=Path, exists=True, file_okay=False)
    return click.option("--data-dir", type=folder, required=True, help="The server's data folder.")(command)


@log.command("show")
@log_options
def log_show(data_dir: Path, as_json: bool) -> None:
    """List what is in the log: index, time, kind, table, key."""
    from rewinddb.wal.show import show

    for line in show(data_dir / "log", as_json):
        click.echo(escape_invisible(line))


@log.command("verify")
@log_options
def log_verify(data_dir: Path, as_json: bool) -> None:
    """Read the whole log and say whether it is whole; exit code 1 if it is not."""
    from rewinddb.wal.show import verify

    is_whole, text = verify(data_dir / "log", as_json)
    click.echo(escape_invisible(text))
    sys.exit(0 if is_whole else 1)
