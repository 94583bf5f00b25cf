"""Executes a compiled script, and runs each query that is a statement of its own."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from traceback import walk_tb
from types import CoroutineType, GeneratorType
from typing import Any

from rethinkdb import r
from rethinkdb.ast import DB, RqlQuery, Table
from rethinkdb.errors import ReqlError
from rethinkdb.net import Cursor

from rewinddb.cli.query_session import QuerySession
from rewinddb.cli.scripts.driver_hooks import driver_hooks, has_run, is_building_function, is_feed, refuse
from rewinddb.cli.scripts.parser import HOOKS, SOURCE_NAME, SYNTAX_HINT, CommandParser, compile_script
from rewinddb.cli.scripts.terms import contains, depends_on_row
from rewinddb.cli.scripts.write_tracker import ScriptStopped, WriteTracker
from rewinddb.dump.driver_client import RAW_FORMATS
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed


def run_script(
    text: str,
    session: QuerySession,
    show: Callable[[Any], None],
    commands: CommandParser | None = None,
    *,
    is_interactive: bool = False,
) -> list[str]:
    """Runs a text, and passes its results to `show`. Raises BadSetting or ToolFailed.

    If it `is_interactive`, a write may stay in a variable for a later text; the names of such writes are returned.
    """
    # At the prompt, an indented text may be the rest of a block that a blank line has ended.
    code = compile_script(text, commands, allows_margin=not is_interactive)
    hooks = session.names[HOOKS] = _Hooks(session, show, commands)
    with _reported_errors(session, names_line="\n" in text.strip()), driver_hooks(hooks.writes):
        try:
            exec(code, session.names)
        except SystemExit as request:
            if not request.code:
                hooks.writes.check_at_end(keeps_variables=is_interactive)
            raise
        return hooks.writes.check_at_end(keeps_variables=is_interactive)


@dataclass(frozen=True, slots=True)
class _Hooks:
    """What the compiled script calls."""

    session: QuerySession
    show: Callable[[Any], None]
    commands: CommandParser | None
    writes: WriteTracker = field(default_factory=WriteTracker)

    def command(self, line: str) -> None:
        assert self.commands is not None
        self.commands(line)()

    def statement(self, value: Any, *, is_shown: bool, shows_query: bool, is_call: bool) -> None:
        if isinstance(value, GeneratorType | CoroutineType | map):
            raise refuse(f"This {type(value).__name__} would not run.", "Use a `for` loop, or list(...).")
        if isinstance(getattr(value, "__self__", None), RqlQuery):
            raise refuse(f"`{value.__name__}` is not called.", "Add ().")
        if not contains(value, RqlQuery):
            self.result(value, is_shown=is_shown)
            return
        if is_building_function():
            raise refuse("This query would not run: only the result of a ReQL function does.", "Return it.")
        if is_call and has_run(value):
            raise refuse("This call returns a write that has already run.", "To run it again, add .run().")
        result = r.expr(value).run(self.session, group_format="raw", **RAW_FORMATS)
        if isinstance(result, Cursor) and not shows_query:
            if is_feed(result):
                raise refuse("Nothing would read this changefeed.", "Call .run(), and loop over the result.")
            deque(result, maxlen=0)  # a late row may fail
        elif shows_query:
            self.show(result)
        self.writes.raise_failure_in(result)

    def result(self, value: Any, *, is_shown: bool) -> None:
        if is_shown and value is not None:
            self.show(value)
        self.writes.raise_failure_in(value)

    def optional(self, value: Any) -> Any:
        """Receives the value of a variable that an `if` decides to run or not."""
        self.writes.release(value)
        return value

    def unused(self, value: Any) -> Any:
        self.writes.mark_unused(value)
        return value

    def identity(self, value: Any) -> Any:
        if isinstance(value, RqlQuery) and not isinstance(value, DB | Table):
            raise refuse("`is` cannot be applied to a ReQL term.", "Use == or != in a query, or call .run() first.")
        return value

    def inspected(self, value: Any) -> Any:
        if isinstance(value, RqlQuery) and depends_on_row(value):
            raise refuse("Python cannot inspect a row within a query.", "Use .type_of() or .has_fields(...).")
        return value


@contextmanager
def _reported_errors(session: QuerySession, names_line: bool) -> Iterator[None]:
    """Converts the errors of a script, and cancels its query after Ctrl-C."""
    try:
        yield
    except KeyboardInterrupt:
        session.close()
        raise
    except BrokenPipeError:
        raise
    except (ScriptStopped, Exception) as cause:  # a script may raise anything
        if isinstance(cause, ScriptStopped):
            error, line = cause.error, cause.line
        else:
            lines = [line for frame, line in walk_tb(cause.__traceback__) if frame.f_code.co_filename == SOURCE_NAME]
            error, line = _describe(cause), lines[-1] if lines else 0
        message = f"Line {line}: {error.message}" if names_line and line else error.message
        raise (BadSetting if isinstance(error, BadSetting) else ToolFailed)(message, error.hint) from cause


def _describe(error: Exception) -> RewindError:
    if isinstance(error, RewindError):
        return error
    if isinstance(error, ReqlError):
        return ToolFailed(str(error))
    if isinstance(error, NameError | AttributeError | TypeError):
        return ToolFailed(f"{type(error).__name__}: {error}.", SYNTAX_HINT)
    return ToolFailed(f"{type(error).__name__}: {error}")
