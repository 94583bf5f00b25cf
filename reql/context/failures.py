"""Turns what a query has raised into the error that its client gets.

Invariant: an error never invites a harmful repetition. Once a query has written, a failure that the server causes is a
ReqlOpIndeterminateError, whichever component has raised it. Components only say what went wrong.
"""

import logging
from typing import Final

from rewinddb.model.errors import (
    Cause,
    NotLeader,
    Overloaded,
    ReqlError,
    ReqlInternalError,
    ReqlOpIndeterminateError,
    ReqlResourceLimitError,
    RewindError,
    transient_failure,
)

log = logging.getLogger("rewinddb.proxy")

_ERRORS_WITHOUT_EFFECT: Final = (NotLeader, Overloaded)


def as_reql_error(error: Exception) -> ReqlError:
    """Converts any exception raised by a query to the error sent to the driver. No other code does this mapping.

    A RewindError becomes ReqlOpFailedError if the operation certainly had no effect, else ReqlOpIndeterminateError.
    Unexpected exceptions are logged with their traceback and become internal errors.
    """
    if isinstance(error, ReqlError):
        return error
    if isinstance(error, RewindError):
        kind = transient_failure if isinstance(error, _ERRORS_WITHOUT_EFFECT) else ReqlOpIndeterminateError
        reql_error = kind(str(error))
        reql_error.__cause__ = error  # a forwarding server may retry, depending on the cause
        return reql_error
    if isinstance(error, RecursionError):
        return ReqlResourceLimitError("The query is nested too deeply to be run.")
    if isinstance(error, MemoryError):
        return ReqlResourceLimitError("The server ran out of memory for this query.").caused_by(Cause.SERVER)
    log.error("query failed unexpectedly", exc_info=error)
    return ReqlInternalError(f"Unexpected exception: {type(error).__name__}: {error}")


def after_writes(failure: Exception, query_id: str | None = None, *, are_committed: bool = False) -> ReqlError:
    """Returns the error of a query that has written, and then raised `failure`.

    `are_committed` says that the writes before the failing step can no longer be lost.
    """
    error = as_reql_error(failure)
    written = True if are_committed and error.written is not None else None
    if error.cause is not Cause.QUERY:
        problem = "Leadership was lost during the query." if isinstance(failure, NotLeader) else error.message
        message = f"{problem}  The query has already written, and may be partly applied."
        error = ReqlOpIndeterminateError(message, error.path).caused_by(error.cause)
    return error.with_outcome(written=written, query_id=query_id or error.query_id)
