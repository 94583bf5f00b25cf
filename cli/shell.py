"""The prompt of `rewinddb shell`: reads queries, with history and completion, and prints their results."""

from __future__ import annotations

import codeop
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

import click
from rethinkdb import r
from rethinkdb.ast import RqlQuery, Table

from rewinddb.cli.output import EXIT_FAILED, EXIT_OK
from rewinddb.cli.query_output import FORMATS, print_result
from rewinddb.cli.query_session import QuerySession
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_indented

HISTORY_FILE: Final = "~/.rewinddb_history"
HISTORY_LINES: Final = 1000
HELP: Final = f"""\
Type a query in the Python driver's syntax; it runs without .run(). Tab completes, and Ctrl-C cancels.
  \\use DB          change the default database
  \\format FORMAT   {", ".join(FORMATS)}
  \\q               quit, as Ctrl-D does"""

_MAY_HOLD_SECRET: Final = re.compile(r"passw|passphrase|secret|token", re.IGNORECASE)
_TABLE: Final = r"""(?:db\(["'](?P<db>[\w-]+)["']\)\.)?table\(["']"""
_OPEN_DB: Final = re.compile(r"""(?:\bdb\(["']|^\\use +)[\w-]*$""")
_OPEN_TABLE: Final = re.compile(rf"{_TABLE}[\w-]*$")
_OPEN_INDEX: Final = re.compile(rf"""{_TABLE}(?P<table>[\w-]+)["'].*\bindex *= *["'][\w-]*$""")


def completions(session: QuerySession, line: str, word: str) -> list[str]:
    """Returns the names that can follow `line`, which ends with their beginning `word`."""
    before = line.removesuffix(word)
    if _OPEN_DB.search(line):
        names = session.list_names(r.db_list())
    elif match := _OPEN_TABLE.search(line):
        names = session.list_names(r.db(match["db"] or session.db).table_list())
    elif match := _OPEN_INDEX.search(line):
        names = session.list_names(r.db(match["db"] or session.db).table(match["table"]).index_list())
    elif re.search(r"(?<![\w.])r\.$", before):
        names = dir(r)
    elif re.search(r"\bdb\([^()]*\)\.$", before):
        names = dir(r.db(session.db))
    elif re.search(r"\btable\([^()]*\)\.$", before):
        names = dir(Table)
    else:
        names = dir(RqlQuery) if before.endswith(".") else list(session.names)
    return sorted(name for name in names if name.startswith(word) and not name.startswith("_"))


class Shell:
    """Runs the queries on standard input. Unless that is a terminal, it stops at the first error."""

    def __init__(self, session: QuerySession, form: str, label: str) -> None:
        """`label` follows the database in the prompt, and names a branch or a point in time."""
        self._session = session
        self._form = form
        self._label = label
        self._is_interactive = sys.stdin.isatty()

    def run(self) -> int:
        """Returns the exit code."""
        if not self._is_interactive:
            return self._loop()
        click.echo("Type a query such as r.table_list(), or \\? for help.")
        if find_spec("readline") is None:
            return self._loop()
        with _line_editing(self._session):
            return self._loop()

    def _loop(self) -> int:
        while True:
            try:
                text = self._read()
                if text is None or text.strip() in ("\\q", "exit", "quit"):
                    return EXIT_OK
                with self._session.errors():
                    self._run(text)
            except RewindError as error:
                click.echo(f"Error: {escape_indented(str(error))}", err=True)
                if not self._is_interactive:
                    return EXIT_FAILED
            except KeyboardInterrupt:
                if not self._is_interactive:
                    raise
                click.echo("\nCancelled.", err=True)

    def _read(self) -> str | None:
        """Reads lines until they are a complete statement. Returns None at the end of the input."""
        lines: list[str] = []
        while not lines or _is_incomplete("\n".join(lines)):
            prompt = "... " if lines else f"{self._session.db}{self._label}> "
            try:
                lines.append(input(prompt if self._is_interactive else ""))
            except EOFError:
                break
        return "\n".join(lines) if lines else None

    def _run(self, text: str) -> None:
        match text.split():
            case ["\\?" | "help"]:
                click.echo(HELP)
            case ["\\use", db]:
                self._session.use(db)
            case ["\\format", form] if form in FORMATS:
                self._form = form
            case [command, *_] if command.startswith("\\"):
                raise BadSetting(f"There is no command {text.strip()}.", "\\? lists the commands.")
            case _:
                if (result := self._session.evaluate(text)) is not None:
                    print_result(result, self._form)


def _is_incomplete(text: str) -> bool:
    try:
        return codeop.compile_command(text.lstrip()) is None
    except (SyntaxError, ValueError):
        return False  # `evaluate` reports it


@contextmanager
def _line_editing(session: QuerySession) -> Iterator[None]:
    """Enables completion, and keeps the history in a private file, without the lines that may hold a secret."""
    import readline

    matches: list[str] = []

    def complete(word: str, position: int) -> str | None:
        if position == 0:
            matches[:] = completions(session, readline.get_line_buffer()[: readline.get_endidx()], word)
        return matches[position] if position < len(matches) else None

    readline.set_completer(complete)
    readline.set_completer_delims(" \t\n.,:;=()[]{}\"'")
    readline.parse_and_bind("bind ^I rl_complete" if "libedit" in (readline.__doc__ or "") else "tab: complete")
    path = Path(HISTORY_FILE).expanduser()
    for line in _read_history(path):
        readline.add_history(line)
    known = readline.get_current_history_length()
    try:
        yield
    finally:
        lines = map(readline.get_history_item, range(known + 1, readline.get_current_history_length() + 1))
        kept = [*_read_history(path), *(line for line in lines if line and not _MAY_HOLD_SECRET.search(line))][
            -HISTORY_LINES:
        ]
        try:
            with open(path, "w", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                file.writelines(f"{line}\n" for line in kept)
        except OSError as error:
            click.echo(f"Warning: the history cannot be saved in {path}: {error.strerror}.", err=True)


def _read_history(path: Path) -> list[str]:
    return path.read_text(encoding="utf-8", errors="replace").splitlines() if os.access(path, os.R_OK) else []
