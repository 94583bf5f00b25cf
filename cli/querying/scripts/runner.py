"""Executes a compiled script, and runs each query that is a statement of its own."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from traceback import walk_stack, walk_tb
from types import CodeType, CoroutineType, GeneratorType
from typing import Any, Final

from rethinkdb import r
from rethinkdb.ast import DB, Func, RqlQuery, Table
from rethinkdb.errors import ReqlError, ReqlRuntimeError
from rethinkdb.net import Cursor

from rewinddb.cli.querying.query_session import QuerySession, is_feed
from rewinddb.cli.querying.scripts.analysis import Role, imported_role
from rewinddb.cli.querying.scripts.driver_hooks import ScriptStopped, Writes, driver_hooks, refuse, unused_failures
from rewinddb.cli.querying.scripts.parser import HOOKS, SOURCE_NAME, SYNTAX_HINT, compile_script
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

_CONTAINER_METHODS: Final = ("pop", "popleft", "popitem", "setdefault")  # return a query, but not in order to run it
_KEPT: Final = ("runs", "stores")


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
        self._session.names[HOOKS] = self
        with _reported_errors(self._session, first_line > 1 or "\n" in text.strip()), driver_hooks(self.writes):
            try:
                exec(code, self._session.names)
            except SystemExit as request:
                if not request.code:
                    self.writes.check_unread()
                raise
            if is_last:
                self.writes.check_unread()

    def statement(self, value: Any, is_shown: bool, shows_query: bool) -> None:
        if isinstance(value, GeneratorType | CoroutineType | map):
            raise refuse(f"This {type(value).__name__} would not run.", "Use a `for` loop, or list(...).")
        if isinstance(getattr(value, "__self__", None), RqlQuery):
            raise refuse(f"`{value.__name__}` is not called.", "Add ().")
        if is_query := contains(value, RqlQuery):
            if any(frame.f_code is Func.__init__.__code__ for frame, _ in walk_stack(sys._getframe())):
                raise refuse("This query would not run: only the result of a ReQL function does.", "Return it.")
            if any(getattr(term, "_role", None) in _KEPT for term in walk(value)):
                raise refuse("This write comes from code that decides whether it runs.", "Add .run().")
            value = raise_hidden_failures(r.expr(value)).run(self._session, group_format="raw", **RAW_FORMATS)
        failures = unused_failures(value)
        if shows_query if is_query else is_shown and value is not None:
            self._show(value)
        elif is_query and is_feed(value):
            raise refuse("Nothing would read this changefeed.", "Call .run(), and loop over the result.")
        elif is_query and isinstance(value, Cursor):
            deque(value, maxlen=0)  # a late row may fail
        if failures:
            raise ReqlRuntimeError(failures[0].message)

    def called(self, callee: Any, value: Any, is_shown: bool) -> Any:
        """Receives a call's result that a statement would run. Returns None in its place if it must not run."""
        is_written_as_query = callee is eval or str(getattr(callee, "__module__", "")).startswith("rethinkdb.")
        if is_written_as_query or not contains(value, RqlQuery):
            return value
        callee = callee.func if isinstance(callee, partial) else callee
        code = getattr(callee, "__code__", None)
        if code and code.co_filename != SOURCE_NAME and (imported := imported_role(code, code.co_filename)):
            self.returned(value, imported, code)
        role, name = getattr(value, "_role", None), getattr(callee, "__name__", "")
        if role == "runs" or (role == "stores" and not is_shown) or name in _CONTAINER_METHODS:
            return None
        is_built = role == "builds" or (role == "builds and acts" and is_shown)
        if contains(value, WRITES) and not (is_built and value._returned_by is code):
            raise refuse("This call returns a write, but the statement is not written as a query.", "Add .run().")
        return value

    def skipped(self, value: Any) -> Any:
        return None if contains(value, WRITES) else value

    def returned(self, value: Any, role: Role, code: CodeType | None = None) -> Any:
        if isinstance(value, RqlQuery) and getattr(value, "_role", None) not in _KEPT and contains(value, WRITES):
            value._role, value._returned_by = role, code or sys._getframe(1).f_code
        return value

    def unread(self, value: Any) -> Any:
        self.writes.unread += unused_failures(value)
        return value

    def optional(self, value: Any) -> Any:
        if isinstance(value, RqlQuery) and not is_parameter(value):
            value._is_optional = True  # for the truth test that follows
        return value

    def operand(self, value: Any, operation: str, inline: bool | Callable[[], Any]) -> Any:
        if not isinstance(value, RqlQuery) or isinstance(value, (DB, Table, type(r.minval), *WRITES)):
            return value
        is_inline = isinstance(inline(), RqlQuery | type(r)) if callable(inline) else inline
        if not (is_inline or is_parameter(value)) or (operation in ("type", "hasattr") and not depends_on_row(value)):
            return value
        if operation in ("str", "format"):
            hint = 'Call .run() first, or use .coerce_to("string") and +. repr() shows the source text.'
            raise refuse("Python would convert this term to its source text, not to its result.", hint)
        hint = "In a query, use ==, !=, .type_of() or .has_fields(...). To test a result, call .run() first."
        raise refuse(f"`{operation}` would test the ReQL term, not its result.", hint)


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
