"""Evaluates Python text with the official driver, for `rewinddb query` and `rewinddb shell`.

Every query of a session passes `QuerySession._start`, whether or not the user calls `run`. So none can miss `--at` and
read or write the present by mistake.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from rethinkdb import r
from rethinkdb.ast import Changes, Repl, RqlQuery
from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams
from rewinddb.model.errors import BadSetting, ToolFailed

_SOURCE_NAME: Final = "<query>"
_SYNTAX_HINT: Final = """Queries have the Python driver's syntax, such as r.table("t").get_all(1, index="a")."""


@dataclass(frozen=True, slots=True)
class QueryResult:
    """The value of the last expression. A stream is still a cursor. `is_feed`: it never ends."""

    value: Any
    is_feed: bool


class QuerySession:
    """One connection and the variables of one user. It is the `conn` of the user's text.

    `options` are run options for every query. The connection is opened again after it was lost.
    """

    def __init__(self, server: ConnectionParams, db: str, options: Mapping[str, Any]) -> None:
        self._server = server
        self._options = options
        self._connection = server.connect()
        self._is_feed = False
        self.db = db
        self.names: dict[str, Any] = {"r": r, "conn": self, "true": True, "false": False, "null": None}
        Repl.set(self)

    def use(self, db: str) -> None:
        """Changes the default database, as on a driver's connection. Raises ReqlError if it does not exist."""
        r.db(db).table_list().run(self)
        self.db = db

    def close(self) -> None:
        """Closes the connection, which cancels its queries. The next query opens another."""
        self._connection.close(noreply_wait=False)

    def evaluate(self, text: str) -> QueryResult | None:
        """Runs statements. If the last is an expression, returns its value; a query is run first."""
        try:
            statements = ast.parse(text.strip(), _SOURCE_NAME).body
        except (SyntaxError, ValueError) as error:
            raise BadSetting(f"The query is not valid Python: {error}.", _SYNTAX_HINT) from error
        last = statements[-1] if statements else None
        if not isinstance(last, ast.Expr):
            self._execute(statements)
            return None
        self._execute(statements[:-1])
        self._is_feed = False
        value = eval(compile(ast.Expression(last.value), _SOURCE_NAME, "eval"), self.names)
        if isinstance(value, RqlQuery):
            return QueryResult(value.run(self, group_format="raw", **RAW_FORMATS), self._is_feed)
        return None if value is None else QueryResult(value, self._is_feed)

    def _execute(self, statements: list[ast.stmt]) -> None:
        for statement in statements:
            if isinstance(statement, ast.Expr):
                value = eval(compile(ast.Expression(statement.value), _SOURCE_NAME, "eval"), self.names)
                if isinstance(value, RqlQuery):
                    raise BadSetting(
                        f"The query in line {statement.lineno} would not run.", "Add .run() to all but the last query."
                    )
            else:
                exec(compile(ast.Module([statement], []), _SOURCE_NAME, "exec"), self.names)

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Turns the errors of the user's text into ToolFailed, and cancels the query after Ctrl-C."""
        try:
            yield
        except (BadSetting, ToolFailed, BrokenPipeError):
            raise
        except ReqlError as error:
            raise ToolFailed(str(error)) from error
        except (NameError, AttributeError, TypeError) as error:
            raise ToolFailed(f"{type(error).__name__}: {error}.", _SYNTAX_HINT) from error
        except Exception as error:  # the user's text may raise anything
            raise ToolFailed(f"{type(error).__name__}: {error}") from error
        except KeyboardInterrupt:
            self.close()
            raise

    def list_names(self, query: Any) -> list[str]:
        """Runs a query for completion, where an error only means that there is nothing to offer."""
        with suppress(ReqlError, ToolFailed):
            return list(query.run(self))
        return []

    def _start(self, term: RqlQuery, **options: Any) -> Any:
        """Called by the driver's `run`."""
        if not self._connection.is_open():
            self._connection = self._server.connect()
        self._is_feed = _has_changes(term)
        return self._connection._start(term, **{"db": self.db, **self._options, **options})


def _has_changes(term: RqlQuery) -> bool:
    return isinstance(term, Changes) or any(map(_has_changes, term._args))
