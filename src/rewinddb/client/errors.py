"""The client's exceptions, which extend the driver's, and their texts.

Invariant: a text shows the shape of a query, but none of its values, since one of them may be a password.
"""

import re
from typing import Any, Final

from rethinkdb import ast, errors, net

_MAX_QUERY_CHARACTERS: Final = 500
_TAKES_NAMES: Final = (ast.DB, ast.Table, ast.Bracket, ast.GetField, ast.Pluck, ast.Without, ast.OrderBy, ast.Var)
# The server quotes objects in some messages, and may cut one off in the middle of a string.
_PASSWORD: Final = re.compile(r'(password\w*(?:":|`(?: to be a string)?, got)[\s\[]*)"(?:[^"\\]|\\.)*"?', re.IGNORECASE)


class DeadlineError(errors.ReqlTimeoutError):  # type: ignore[misc]
    """The deadline has passed, and the query has written nothing."""

    def __init__(self, message: str) -> None:
        errors.ReqlError.__init__(self, message)  # the driver's class has a fixed message


class OutcomeUnknownError(errors.ReqlOpIndeterminateError):  # type: ignore[misc]
    """A write may or may not have been applied.

    Attributes:
        idempotency_key: with which the same query can be run again safely, or None if it was sent without a key.
    """

    def __init__(self, message: str, idempotency_key: str | None = None) -> None:
        super().__init__(message)
        self.idempotency_key = idempotency_key


class WriteError(errors.ReqlRuntimeError):  # type: ignore[misc]
    """A write has refused some rows, and may have written others. `result` is the whole result of the query."""

    def __init__(self, message: str, result: Any = None) -> None:
        super().__init__(message)
        self.result = result


class ResumeError(errors.ReqlRuntimeError):  # type: ignore[misc]
    """A changefeed or a stream cannot continue without a gap or a duplicate."""


class RowTypeError(errors.ReqlDriverError):  # type: ignore[misc]
    """A stored row does not fit the type of its table. `row` has it as a dict."""

    def __init__(self, message: str, row: Any = None) -> None:
        super().__init__(message)
        self.row = row


class Interruption(Exception):
    """Ends one attempt. The operation then starts another, or raises one of the errors above."""


class Silence(Interruption):
    """A member has not responded in time."""


class Expiry(Interruption):
    """The operation's deadline has passed, which need not be the member's fault."""


class Rejection(Interruption):
    """A member has refused the login, or TLS has failed. Waiting does not help, but another member may."""

    def __init__(self, error: errors.ReqlError) -> None:
        super().__init__(error.message)
        self.error = error


def without_passwords(message: str) -> str:
    return _PASSWORD.sub(r'\1"..."', message)


def server_error(body: bytes, query: Any, outcome: dict[str, Any] | None) -> Any:
    """Returns the driver's exception for an error response, with a note that shows the failed part of the query."""
    response = net.Response(0, body)
    frames, response.backtrace = response.backtrace, None  # with them, the driver would print all values
    response.data = [without_passwords(response.data[0])]
    error = response.make_error(net.Query(0, 0, None, None))
    error.outcome = outcome
    shape = "".join(_shape(_term_at(query, frames or ())))
    error.add_note(f"In: {shape[:_MAX_QUERY_CHARACTERS]}{'...' if len(shape) > _MAX_QUERY_CHARACTERS else ''}")
    return error


def _term_at(term: Any, frames: Any) -> Any:
    for frame in frames:
        parts = term.optargs if isinstance(frame, str) else dict(enumerate(term._args))
        if frame not in parts or isinstance(parts[frame], ast.Datum):  # a value is not shown
            break
        term = parts[frame]
    return term


def _shape(term: Any, *, is_name: bool = False) -> Any:
    """Prints a term as the driver does, except for values."""
    if isinstance(term, ast.Datum):
        return repr(term.data) if is_name else "..."
    if isinstance(term, ast.MakeObj | ast.MakeArray):
        return "{...}" if isinstance(term, ast.MakeObj) else "[...]"
    arguments = [_shape(one, is_name=isinstance(term, _TAKES_NAMES)) for one in term._args]
    return term.compose(arguments, {name: _shape(one, is_name=name == "index") for name, one in term.optargs.items()})
