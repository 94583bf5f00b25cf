"""`rewinddb shell`: runs each input of the prompt as a script, or all of standard input as one."""

import codecs
import io
import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

import click

from rewinddb.cli.output import EXIT_FAILED, EXIT_OK
from rewinddb.cli.querying.describing import describe_table, list_databases, list_tables, other_databases_hint
from rewinddb.cli.querying.error_hints import explaining_errors
from rewinddb.cli.querying.query_output import FORMATS, print_result
from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.script_text import COMMAND_FUNCTION, ScriptText, join_chains
from rewinddb.cli.querying.scripts.runner import Script
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.text.escaping import escape_indented

FIRST_SILENCE_S: Final = 0.5  # a pause of a pipe after which its statements run, although it is still open
SILENCE_S: Final = 0.02  # the same after the first such pause
MAX_INPUT_WAIT_S: Final = 5  # for a pipe that never pauses
_READ_BYTES: Final = 1 << 16
HELP: Final = f"""\
Type a query in the Python driver's syntax; it runs without .run(). Tab completes, and Ctrl-C cancels.
A block runs after a blank line. Alt-Enter adds a line without running anything.
  \\l               list the databases
  \\dt [DB]         list the tables, with their numbers of rows
  \\d TABLE         show a table's primary key, indexes and fields
  \\timing [on|off] show how long each result takes
  \\use DB          change the default database
  \\format FORMAT   {", ".join(FORMATS)}
  \\q               quit, as Ctrl-D does"""


class Shell:
    def __init__(self, session: QuerySession, form: str, label: str) -> None:
        """`label` follows the database in the prompt, and names a branch or a point in time."""
        self._session = session
        self._form = form
        self._label = label
        self._is_timing = False
        session.names[COMMAND_FUNCTION] = lambda line: self._parse_command(line)()

    def run(self) -> int:
        """Returns the exit code."""
        if not sys.stdin.isatty():
            return self._run(_read_input(), ScriptText(self._parse_command))
        from rewinddb.cli.querying.shell_prompt import create_prompt  # slow to import

        for number in (signal.SIGTERM, signal.SIGHUP):  # other commands treat them as Ctrl-C, which here only cancels
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, lambda *_: sys.exit(EXIT_FAILED))
        click.echo("Type a query such as r.table_list(), or \\? for help.")
        prompt = create_prompt(self._session)
        while True:
            try:
                text = join_chains(prompt.prompt(f"{self._session.db}{self._label}> "))
                # An indented text may be the rest of a block that a blank line has ended.
                self._run([(text, True)], ScriptText(self._parse_command, margin=""))
            except EOFError:
                return EXIT_OK
            except KeyboardInterrupt:
                click.echo("\rCancelled.", err=True)

    def _run(self, parts: Iterable[tuple[str, bool]], text: ScriptText) -> int:
        """Runs one script. Each part comes with whether it is the last."""
        self._session.take_waited_s()  # of an input that failed
        script = Script(self._session, self._show, is_shell=True)
        try:
            for part, is_last in parts:
                first_line = text.next_line
                with explaining_errors(self._session, part, "\\use"):
                    script.run(text.take(part, is_last=is_last), first_line, is_last=is_last)
                self._report_time()
                sys.stdout.flush()  # the writer of the pipe may be waiting for what the script has printed
        except RewindError as error:
            click.echo(f"Error: {escape_indented(str(error))}", err=True)
            return EXIT_FAILED
        return EXIT_OK

    def _show(self, value: Any) -> None:
        print_result(value, self._form)
        self._report_time()

    def _report_time(self) -> None:
        """Writes to standard error, which keeps JSON and CSV intact."""
        if (waited_s := self._session.take_waited_s()) and self._is_timing:
            click.echo(f"Time: {1000 * waited_s:.1f} ms", err=True)

    def _set_timing(self, is_on: bool) -> None:
        self._report_time()
        self._is_timing = is_on
        click.echo(f"Timing is {'on' if is_on else 'off'}.", err=True)

    def _list_own_tables(self) -> None:
        self._show(tables := list_tables(self._session, self._session.db))
        if not tables and (hint := other_databases_hint(self._session)):
            click.echo(escape_indented(hint), err=True)

    def _set_format(self, form: str) -> None:
        self._form = form

    def _parse_command(self, line: str) -> Callable[[], None]:
        match line.strip().removesuffix(";").split():
            case ["\\?"]:
                return partial(click.echo, HELP)
            case ["\\q"]:
                return sys.exit
            case ["\\dt" | "\\d"]:
                return self._list_own_tables
            case ["\\l"]:
                return lambda: self._show(list_databases(self._session))
            case ["\\dt", db]:
                return lambda: self._show(list_tables(self._session, db))
            case ["\\d", table]:
                return lambda: self._show(describe_table(self._session, table))
            case ["\\timing"]:
                return lambda: self._set_timing(not self._is_timing)
            case ["\\timing", "on" | "off" as state]:
                return partial(self._set_timing, state == "on")
            case ["\\use", db]:
                return partial(self._session.use, db)
            case ["\\format", form] if form in FORMATS:
                return partial(self._set_format, form)
        raise BadSetting(f"There is no command {line.strip()}.", "\\? lists the commands.")


def _read_input() -> Iterator[tuple[str, bool]]:
    """Yields the text up to each pause of standard input, and whether the input has ended."""
    try:
        descriptor = sys.stdin.fileno()
    except io.UnsupportedOperation:  # a program has replaced the stream
        yield sys.stdin.read(), True
        return
    decoder = codecs.getincrementaldecoder(sys.stdin.encoding)(sys.stdin.errors or "strict")
    silence_s = FIRST_SILENCE_S
    while True:
        chunks = [os.read(descriptor, _READ_BYTES)]
        deadline_s = time.monotonic() + MAX_INPUT_WAIT_S
        while chunks[-1] and time.monotonic() < deadline_s and select.select([descriptor], [], [], silence_s)[0]:
            chunks.append(os.read(descriptor, _READ_BYTES))
        try:
            yield decoder.decode(b"".join(chunks), final=not chunks[-1]), not chunks[-1]
        except UnicodeDecodeError as error:
            raise BadSetting(f"Standard input is not valid {error.encoding}: {error.reason}.") from error
        if not chunks[-1]:
            return
        silence_s = SILENCE_S
