"""Executes a compiled script, and runs each statement that is written as a query.

`parser` wraps expressions of the script in calls of the methods of `Script`. Each receives the value in «»:

    source text                      hook         purpose
    «t».delete() as a statement      receiver     notes what the statement starts from
    [«t.delete()», «wipe()»]         part         drops a write that is not written as a query
    «t.count()» as a statement       statement    runs the query, and shows its result
    result = «q.run()», never read   unread       lets a failure stop the script before its next write
    «row» is None                    identity     refuses a test that would see the term, not its result
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from traceback import walk_stack, walk_tb
from types import CoroutineType, GeneratorType
from typing import Any

from rethinkdb import r
from rethinkdb.ast import Func, RqlQuery
from rethinkdb.errors import ReqlError
from rethinkdb.net import Cursor

from rewinddb.cli.querying.query_session import QuerySession, is_feed
from rewinddb.cli.querying.scripts.driver_hooks import Writes, driver_hooks
from rewinddb.cli.querying.scripts.failures import raise_failures, unused_failures
from rewinddb.cli.querying.scripts.parser import HOOKS, SYNTAX_HINT, compile_script
from rewinddb.cli.querying.scripts.refusals import SOURCE_NAME, ScriptStopped, refuse
from rewinddb.cli.querying.scripts.terms import WRITES, contains, raise_hidden_failures, stands_for_value
from rewinddb.dump.driver_client import RAW_FORMATS
from rewinddb.model.errors import BadSetting, RewindError, ToolFailed
from rewinddb.model.text.formatting import plural


class Script:
    """One script, which may arrive in parts. The methods after `run` are the hooks of its compiled text."""

    def __init__(self, session: QuerySession, show: Callable[[Any], None], *, is_shell: bool) -> None:
        self._session = session
        self._show = show
        self._is_shell = is_shell
        self.writes = Writes()

    def run(self, text: str, first_line: int = 1, *, is_last: bool = True) -> None:
        """Runs a part, and passes its results to `show`. Raises BadSetting or ToolFailed."""
        code = compile_script(text, first_line, is_shell=self._is_shell)
        self._session.names |= {HOOKS: self, "isinstance": _isinstance}
        names_line = first_line > 1 or "\n" in text.strip()
        with _reported_errors(self._session, self.writes, names_line), driver_hooks(self.writes):
            try:
                exec(code, self._session.names)
            except SystemExit as request:
                if not request.code:
                    self.writes.check_at_end()
                raise
            if is_last:
                self.writes.check_at_end()

    def statement(self, value: Any, is_shown: bool, shows_query: bool) -> None:
        if isinstance(value, GeneratorType | CoroutineType | map):
            raise refuse(f"This {type(value).__name__} would not run.", "Use a `for` loop, or list(...).")
        if isinstance(getattr(value, "__self__", None), RqlQuery):
            raise refuse(f"`{value.__name__}` is not called.", "Add ().")
        if is_query := contains(value, RqlQuery):
            if any(frame.f_code is Func.__init__.__code__ for frame, _ in walk_stack(sys._getframe())):
                raise refuse("This query would not run: only the result of a ReQL function does.", "Return it.")
            value = raise_hidden_failures(r.expr(value)).run(self._session, group_format="raw", **RAW_FORMATS)
        failures = unused_failures(value)
        if shows_query if is_query else is_shown and value is not None:
            self._show(value)
        elif is_query and is_feed(value):
            raise refuse("Nothing would read this changefeed.", "Call .run(), and loop over the result.")
        elif is_query and isinstance(value, Cursor):
            deque(value, maxlen=0)  # a late row may fail
        raise_failures(failures)

    def receiver(self, value: Any, receivers: list[Any]) -> Any:
        receivers.append(value)
        return value

    def part(self, receivers: list[Any], value: Any) -> Any:
        """Returns None in place of a write that is not written as a query.

        A query starts from `r` or from a read. `dry_run(write)` and `dry_run(write)["deleted"]` do not.
        """
        start = next((one for one in receivers if isinstance(one, RqlQuery | type(r))), None)
        receivers.clear()  # a discarded write is noticed when its last reference goes
        is_written_as_query = start is not None and not contains(start, WRITES)
        return value if is_written_as_query or not contains(value, WRITES) else None

    def unread(self, value: Any) -> Any:
        self.writes.failures.abandon(value)
        return value

    def identity(self, value: Any) -> Any:
        if stands_for_value(value):
            raise _refuse_test("is")
        return value


def _isinstance(value: object, kinds: Any) -> bool:
    if not (matches := isinstance(value, kinds)) and stands_for_value(value):
        raise _refuse_test("isinstance")
    return matches


def _refuse_test(operation: str) -> ScriptStopped:
    hint = "In a query, use ==, !=, .type_of() or .has_fields(...). To test a result, call .run() first."
    hint += " To test whether a variable holds a term, use isinstance(name, r.RqlQuery)."
    return refuse(f"`{operation}` would test the ReQL term, not its result.", hint)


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
