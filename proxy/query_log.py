"""Formats queries for the server log, with literals redacted unless the settings allow them.

Database, table and field names are always logged, since they identify the query. Other literals are never logged for a
query that may contain a secret, such as a password or an `r.http` request. Client input is escaped and truncated.
"""

import json
import logging
import math
import re
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlError
from rewinddb.reql import terms as _terms  # noqa: F401  (fills the term registry)
from rewinddb.reql.context.index_suggestion import IndexSuggestion, python_string
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.context.responses import Response
from rewinddb.reql.planner.table_indexes import index_on_fields
from rewinddb.reql.planner.text_advice import suggest_index
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.query_tags import label_and_tags
from rewinddb.reql.syntax.query_text import query_text, redact

log = logging.getLogger("rewinddb.queries")

MAX_LOGGED_QUERY_BYTES: Final = 64 << 10  # for longer queries only the size is logged, since formatting is slow
MAX_CHARACTERS: Final = 1000
MAX_LITERAL: Final = 200

_SECRET_WORDS: Final = re.compile(r"passw|passphrase|secret|token|credential|api.?key|private.?key", re.IGNORECASE)


def may_hold_secret(query: Any) -> bool:
    """Whether the data of a query may be secret: it names such a field, uses `r.http`, or may use a system table."""
    if _SECRET_WORDS.search(json.dumps(query, ensure_ascii=False)):  # not the body, whose names may have escapes
        return True
    options = query[2] if len(query) > 2 and query[2].__class__ is dict else {}
    default_is_user_db = "db" not in options or _is_user_db(options["db"])
    stack = [query[1]]
    while stack:
        raw = stack.pop()
        if raw.__class__ is dict:
            stack += raw.values()
        elif raw.__class__ is list and raw:
            if raw[0] == Term.HTTP or (raw[0] == Term.TABLE and not _is_user_table(raw, default_is_user_db)):
                return True
            for part in raw[1:]:  # arguments and options
                stack += part.values() if part.__class__ is dict else part if part.__class__ is list else ()
    return False


def _is_user_table(raw: Any, default_is_user_db: bool) -> bool:
    """Whether a `table` term certainly refers to a user table."""
    arguments = raw[1] if len(raw) > 1 and raw[1].__class__ is list else []
    if len(arguments) == 1:
        return default_is_user_db and arguments[0].__class__ is str
    return len(arguments) == 2 and _is_user_db(arguments[0])


def _is_user_db(raw: Any) -> bool:
    is_named = raw.__class__ is list and len(raw) > 1 and raw[0] == Term.DB and len(raw[1]) == 1
    return is_named and raw[1][0].__class__ is str and raw[1][0] != SYSTEM_DB


class QueryLog:
    """Formats and logs queries. Queries that take at least `slow_s` are logged when they end.

    With a `catalog`, the line of a slow table scan suggests an index.
    """

    def __init__(self, slow_s: float = math.inf, shows_data: bool = False, catalog: Catalog | None = None) -> None:
        self._catalog = catalog
        self.slow_s = slow_s
        self._shows_data = shows_data

    def name(self, user: str, address: tuple[str, int], body: bytes) -> str:
        """Describes a query together with its label, user, address and tags."""
        label, tags = label_and_tags(body)
        origin = f"user {json.dumps(user)} from {address[0]}:{address[1]}"
        if tags:
            origin += f", tags {json.dumps(tags)}"
        return f"{label and f'{label}: '}{self.text(body)} ({origin})"

    def slow(
        self, user: str, address: tuple[str, int], body: bytes, seconds: float, response: Response | None = None
    ) -> None:
        """Logs a query that took `seconds` to finish or to return its first batch."""
        name = self.name(user, address, body)
        rows, index = (0, "") if response is None else (response.rows_read, response.index_used)
        reads = f"; read {rows:,} row{'' if rows == 1 else 's'}" if rows or index else ""
        ending = f" with index {json.dumps(index)}" if index else self._index_advice(body, name)
        log.warning("slow query, %.3f s: %s%s%s", seconds, name, reads, ending)

    def _index_advice(self, body: bytes, logged: str) -> str:
        """The end of a slow query's line. It names a field only if `logged` does, since a key may be data."""
        try:
            found = suggest_index(body)
        except ReqlError, LookupError, TypeError:
            return ""
        if found is None or self._catalog is None or not all(name in logged for name in found.path):
            return ""
        table = found.find_table(self._catalog)
        if table is None:
            return ""
        source, index, create = found.table_text, index_on_fields(table, found.path), ""
        if index is None:
            index = found.unused_name(table)
            create = f"run {found.creation_text(index)} and {source}.index_wait({python_string(index)}), and "
        if found.equals is None and not found.low and not found.high:
            return create and f"; to avoid the table scan, {create.removesuffix(', and ')}"
        return f"; to avoid the table scan, {create}use {source}.{_lookup_text(found, index)}"

    def text(self, body: bytes) -> str:
        """Formats a query as one line of ReQL. `body` is the JSON text of [1, term, optargs]."""
        if len(body) > MAX_LOGGED_QUERY_BYTES:
            return f"a query of {len(body)} bytes"
        try:
            query = parse_query(body)
            shows_data = self._shows_data and not may_hold_secret(query)
            text = query_text(query[1], _literal if shows_data else redact)
        except ReqlError, LookupError, TypeError:
            return f"a malformed query of {len(body)} bytes"
        return text if len(text) <= MAX_CHARACTERS else text[:MAX_CHARACTERS] + "..."


def _lookup_text(found: IndexSuggestion, index: str) -> str:
    """The term that uses a suggested index, with its values redacted."""
    option = f"index={python_string(index)}"
    if not found.low and not found.high:
        return f"get_all(..., {option})"
    arguments = ["..." if found.low else "r.minval", "..." if found.high else "r.maxval", option]
    if found.low and not found.low.is_closed:
        arguments.append('left_bound="open"')
    if found.high and found.high.is_closed:
        arguments.append('right_bound="closed"')
    return f"between({', '.join(arguments)})"


def _literal(value: Any) -> str:
    text = json.dumps(value)
    return text if len(text) <= MAX_LITERAL else text[:MAX_LITERAL] + "..."
