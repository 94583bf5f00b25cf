"""The field `outcome` of an error response, by which a program decides whether to send its query again."""

from typing import Any

from rewinddb.model.errors import Cause, ReqlError
from rewinddb.proxy.query_analysis import may_write
from rewinddb.reql.syntax.query_keys import has_key
from rewinddb.reql.syntax.query_parser import LARGE_QUERY_BYTES


def outcome_of(error: ReqlError, query: bytes) -> dict[str, Any]:
    """Describes an error of a query, whose text is empty if it is unknown."""
    written = error.written
    if written is None and _only_reads(query):
        written = False
    is_safe = written is False or (written is None and has_key(query))
    outcome: dict[str, Any] = {"written": written, "retryable": error.cause is Cause.TRANSIENT and is_safe}
    if error.code is not None:
        outcome["code"] = error.code
    if error.query_id is not None:
        outcome["query_id"] = error.query_id
    return outcome


def _only_reads(query: bytes) -> bool:
    """False in doubt. A large query is not parsed, since this cannot yield."""
    try:
        return 0 < len(query) < LARGE_QUERY_BYTES and not may_write(query)
    except ReqlError, LookupError:
        return False
