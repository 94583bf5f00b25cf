"""`rewinddb shell`: runs each input of the prompt, or all of standard input, as one script."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import click

from rewinddb.cli.output import EXIT_FAILED, EXIT_OK
from rewinddb.cli.query_output import FORMATS, print_result
from rewinddb.cli.query_session import QuerySession
from rewinddb.cli.scripts.runner import run_script
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_indented

HELP: Final = f"""\
Type a query in the Python driver's syntax; it runs without .run(). Tab completes, and Ctrl-C cancels.
A block runs after a blank line. Alt-Enter adds a line without running anything.
  \\use DB          change the default database
  \\format FORMAT   {", ".join(FORMATS)}
  \\q               quit, as Ctrl-D does"""


class Shell:
    def __init__(self, session: QuerySession, form: str, label: str) -> None:
        """`label` follows the database in the prompt, and names a branch or a point in time."""
        self._session = session
        self._form = form
        self._label = label

    def run(self) -> int:
        """Returns the exit code."""
        if not sys.stdin.isatty():
            return self._run(sys.stdin.read(), is_interactive=False)
        from rewinddb.cli.shell_prompt import create_prompt  # slow to import

        for number in (signal.SIGTERM, signal.SIGHUP):  # other commands treat them as Ctrl-C, which here only cancels
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, lambda *_: sys.exit(EXIT_FAILED))
        click.echo("Type a query such as r.table_list(), or \\? for help.")
        prompt = create_prompt(self._session)
        while True:
            try:
                self._run(prompt.prompt(f"{self._session.db}{self._label}> "), is_interactive=True)
            except EOFError:
                return EXIT_OK
            except KeyboardInterrupt:
                click.echo("\rCancelled.", err=True)

    def _run(self, text: str, is_interactive: bool) -> int:
        try:
            waiting = run_script(text, self._session, self._show, self._parse_command, is_interactive=is_interactive)
        except RewindError as error:
            click.echo(f"Error: {escape_indented(str(error))}", err=True)
            return EXIT_FAILED
        for name in waiting:
            click.echo(f"The `{name}` has not run. To run it, enter its variable.", err=True)
        return EXIT_OK

    def _show(self, value: Any) -> None:
        print_result(value, self._form)

    def _set_format(self, form: str) -> None:
        self._form = form

    def _parse_command(self, line: str) -> Callable[[], None]:
        match line.split():
            case ["\\?"]:
                return partial(click.echo, HELP)
            case ["\\q"]:
                return sys.exit
            case ["\\use", db]:
                return partial(self._session.use, db)
            case ["\\format", form] if form in FORMATS:
                return partial(self._set_format, form)
        raise BadSetting(f"There is no command {line.strip()}.", "\\? lists the commands.")
