"""Executes a compiled script, and runs each query that is a statement of its own.

`parser` wraps expressions of the script in calls of the methods of `Script`. Each receives the value in «»:

    source text                         hook         purpose
    «table.count()» as a statement      statement    runs the query, and shows its result
    «rename(3)» as a statement          called       first decides whether a returned write may run
    «q» if dry_run else q.run()         skipped      keeps the statement from running that write
    return «write»                      returned     records whether the function builds, runs or stores it
    result = «q.run()», never read      unread       lets a failure stop the script before its next write
    if «where»:, after where = None     optional     permits a test for "is set"
    isinstance(«table.count()», int)    operand      refuses an operation that would see the term, not its result
    «row» is None                       identity     refuses if the query's result would answer differently
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from traceback import walk_tb
from types import CoroutineType, GeneratorType
from typing import Any

from rethinkdb import r
from rethinkdb.ast import DB, RqlQuery, Table
from rethinkdb.errors import ReqlError
from rethinkdb.net import Cursor

from rewinddb.cli.querying.query_session import QuerySession, is_feed
from rewinddb.cli.querying.scripts.conditions import check_identity, check_truth
from rewinddb.cli.querying.scripts.driver_hooks import Writes, driver_hooks, is_building_function
from rewinddb.cli.querying.scripts.failures import raise_failures, unused_failures
from rewinddb.cli.querying.scripts.origins import take_own_writes
from rewinddb.cli.querying.scripts.parser import HOOKS, SYNTAX_HINT, compile_script
from rewinddb.cli.querying.scripts.refusals import FOREIGN_WRITE, SOURCE_NAME, ScriptStopped, refuse, refuse_operation
from rewinddb.cli.querying.scripts.roles import Role, assign_role, is_kept, judge_call
from rewinddb.cli.querying.scripts.terms import (
    WRITES,
    contains,
    depends_on_row,
    is_parameter,
    raise_hidden_failures,
    walk,
)
from rewinddb.dump.driver_client import RAW_FORMATS
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed
from rewinddb.model.formatting import plural


class Script:
    """One script, which may arrive in parts. The methods after `run` are the hooks of its compiled text."""

    def __init__(self, session: QuerySession, show: Callable[[Any], None], *, is_shell: bool) -> None:
        self._session = session
        self._show = show
        self._is_shell = is_shell
        self.writes = Writes()

    def run(self, text: str, first_line: int = 1, *, is_last: bool = True) -> None:
        """Runs a part, and passes its results to `show`. Raises BadSetting or ToolFailed."""
        code = compile_script(text, first_line, self._session.names, is_shell=self._is_shell)
        self._session.names[HOOKS] = self
        names_line = first_line > 1 or "\n" in text.strip()
        with _reported_errors(self._session, self.writes, names_line), driver_hooks(self.writes, self._session.texts):
            try:
                exec(code, self._session.names)
            except SystemExit as request:
                if not request.code:
                    self.writes.failures.check_at_end()
                raise
            if is_last:
                self.writes.failures.check_at_end()

    def statement(self, value: Any, is_shown: bool, shows_query: bool) -> None:
        if isinstance(value, GeneratorType | CoroutineType | map):
            raise refuse(f"This {type(value).__name__} would not run.", "Use a `for` loop, or list(...).")
        if isinstance(getattr(value, "__self__", None), RqlQuery):
            raise refuse(f"`{value.__name__}` is not called.", "Add ().")
        if is_query := contains(value, RqlQuery):
            if is_building_function():
                raise refuse("This query would not run: only the result of a ReQL function does.", "Return it.")
            if any(map(is_kept, walk(value))):
                raise refuse("This write comes from code that decides whether it runs.", "Add .run().")
            value = raise_hidden_failures(r.expr(value)).run(self._session, group_format="raw", **RAW_FORMATS)
        failures = unused_failures(value)
        if shows_query if is_query else is_shown and value is not None:
            self._show(value)
        elif is_query and is_feed(value):
            raise refuse("Nothing would read this changefeed.", "Call .run(), and loop over the result.")
        elif is_query and isinstance(value, Cursor):
            deque(value, maxlen=0)  # a late row may fail
        raise_failures(failures)

    def called(self, callee: Any, value: Any, is_shown: bool, call_end: tuple[int, int]) -> Any:
        """Receives a call's result that a statement would run. Returns None in its place if it must not run."""
        verdict = judge_call(callee, value, is_shown)
        # `rename(3)` has built its write, whereas `log(write)` only hands back one that it was given. A term records
        # the calls during which it was built. The script's frame and `call_end` identify this call among those.
        if verdict is None and not take_own_writes(value, sys._getframe(1), call_end):
            raise refuse(*FOREIGN_WRITE)
        return None if verdict == "skip" else value

    def skipped(self, value: Any) -> Any:
        return None if contains(value, WRITES) else value

    def returned(self, value: Any, role: Role) -> Any:
        # The hook is part of the `return` expression, so its caller is the function that returns.
        assign_role(value, role, sys._getframe(1).f_code)
        return value

    def unread(self, value: Any) -> Any:
        self.writes.failures.abandon(value)
        return value

    def optional(self, value: Any) -> Any:
        if isinstance(value, RqlQuery) and not is_parameter(value):
            check_truth(value, self._session)
            value._is_optional = True  # for the truth test that follows
        return value

    def operand(self, value: Any, operation: str, inline: bool | Callable[[], Any]) -> Any:
        if not isinstance(value, RqlQuery) or isinstance(value, (DB, Table, type(r.minval), *WRITES)):
            return value
        # `table.get(1) is None` surely means the result, whereas `steps[0] is None` may mean a stored query.
        is_inline = isinstance(inline(), RqlQuery | type(r)) if callable(inline) else inline
        may_mean_term = not (is_inline or is_parameter(value))
        if may_mean_term or (operation in ("type", "hasattr") and not depends_on_row(value)):
            return value
        raise refuse_operation(operation)

    def identity(self, value: Any, constant: bool | None, is_condition: bool) -> Any:
        if isinstance(value, RqlQuery):
            check_identity(value, constant, self._session, is_condition=is_condition)
        return value


@contextmanager
def _reported_errors(session: QuerySession, writes: Writes, names_line: bool) -> Iterator[None]:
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
        if not isinstance(error, BadSetting):
            raise ToolFailed(message, error.hint) from cause
        progress = f"The script has already run {plural(writes.sent, 'write')}." if writes.sent else "No write has run."
        raise BadSetting(message, f"{error.hint or ''} {progress}".lstrip()) from cause


def _describe(error: Exception) -> RewindError:
    if isinstance(error, RewindError):
        return error
    if isinstance(error, ReqlError):
        return ToolFailed(str(error))
    if isinstance(error, NameError | AttributeError | TypeError):
        return ToolFailed(f"{type(error).__name__}: {error}.", SYNTAX_HINT)
    return ToolFailed(f"{type(error).__name__}: {error}")
