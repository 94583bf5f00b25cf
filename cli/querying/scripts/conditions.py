"""Compares what Python's test says about a term with what it would say about the term's result.

`if row is None` may check whether a variable is set, or whether a row exists. While both have the same answer, the
script is right either way. The result only decides on a refusal; it never takes the place of the term.
"""

from __future__ import annotations

from threading import Lock
from typing import Final

from rethinkdb import ast as reql
from rethinkdb import r
from rethinkdb.ast import RqlQuery
from rethinkdb.errors import ReqlCompileError, ReqlNonExistenceError, ReqlRuntimeError

from rewinddb.cli.querying.query_session import QuerySession
from rewinddb.cli.querying.scripts.refusals import refuse, refuse_operation
from rewinddb.cli.querying.scripts.terms import SEQUENCES, WRITES, contains, depends_on_row

_UNSAFE: Final = (*WRITES, reql.Changes, reql.Http, reql.JavaScript, reql.Wait, reql.IndexWait)  # may act or block
_NEVER_NULL: Final = (
    *(reql.Count, reql.Sum, reql.IsEmpty, reql.Contains, reql.RqlBiCompareOperQuery, reql.Not, reql.TypeOf),
    *(reql.MakeObj, reql.Info, reql.Config, reql.Status),
)
_FETCHED_TYPES: Final = ("NULL", "BOOL", "NUMBER", "STRING", "OBJECT", "SELECTION<OBJECT>", "PTYPE<BINARY>")
_UNKNOWN: Final = "unknown"  # answers each test as a term does
_HINT: Final = "To test the result, call .run() first. To test whether a variable holds a term, use isinstance."
_LOCK: Final = Lock()  # a script's threads share the session's connection here


def check_truth(term: RqlQuery, session: QuerySession) -> None:
    if not (result := _fetch(term, session)):
        raise refuse(f"This tests a ReQL term, which is true although its result is {result!r}.", _HINT)


def check_identity(term: RqlQuery, constant: bool | None, session: QuerySession, *, is_condition: bool) -> None:
    """Checks `term is constant`. `is_condition`: Python branches on the answer, so that it cannot enter a query."""
    if not is_condition and _is_row_field(term):
        raise refuse_operation("is")
    if not (constant is None and isinstance(term, _NEVER_NULL)) and _fetch(term, session) is constant:
        raise refuse(f"`is` would test the ReQL term, not its result, which is {constant}.", _HINT)


def _is_row_field(term: RqlQuery) -> bool:
    while isinstance(term, reql.Bracket | reql.GetField | reql.Nth | reql.Default):
        term = term._args[0]
    return isinstance(term, reql.ImplicitVar | reql.Var)


def _fetch(term: RqlQuery, session: QuerySession) -> object:
    """Returns the result of a read, unless it is a sequence or an error."""
    if isinstance(term, SEQUENCES) or not contains(term, reql.Table) or contains(term, _UNSAFE) or depends_on_row(term):
        return _UNKNOWN
    if not isinstance(term, reql.Get):
        term = r.branch(r.expr(_FETCHED_TYPES).contains(term.type_of()), term, _UNKNOWN)
    try:
        with _LOCK:
            return session._start(term)  # `run` would record that the script has run it
    except ReqlNonExistenceError:
        return None
    except (ReqlRuntimeError, ReqlCompileError):
        return _UNKNOWN
