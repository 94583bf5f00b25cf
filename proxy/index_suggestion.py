"""Suggests an index for a query that filters a whole table by an equality or a range on one field.

The analysis reads only the query's text, so it is safe for any user and for queries that have already ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import SYSTEM_DB
from rewinddb.reql.query_parser import parse_query

MAX_ANALYZED_BYTES: Final = 8 << 10  # the analysis runs on the main thread, and is quadratic in the nesting depth
DEFAULT_DB: Final = "test"

_CONVERSES: Final = {Term.EQ: Term.EQ, Term.LT: Term.GT, Term.LE: Term.GE}  # for swapped operands
_MIRRORED: Final = _CONVERSES | {converse: operator for operator, converse in _CONVERSES.items()}


class Bound(msgspec.Struct, frozen=True):
    """One end of a range. `value` is a raw term."""

    value: Any
    is_closed: bool


class IndexSuggestion(msgspec.Struct, frozen=True):
    """An index on `field`, and its use: `get_all(equals)`, or else `between(low, high)`. Values are raw terms."""

    db: str
    table: str
    field: str
    equals: Any = None
    low: Bound | None = None
    high: Bound | None = None


def suggest_index(body: bytes) -> IndexSuggestion | None:
    """Returns a suggestion for the first suitable scan in a query. `body` is the JSON text of [1, term, optargs].

    Raises ReqlError, LookupError or TypeError if the query is malformed.
    """
    if len(body) > MAX_ANALYZED_BYTES:
        return None
    query = parse_query(body)
    options = query[2] if len(query) > 2 and isinstance(query[2], dict) else {}
    default_db = _db_name(options["db"]) if "db" in options else DEFAULT_DB
    terms = list(_subterms(query[1]))
    if any(term[0] == Term.CHANGES for term in terms):
        return None
    for term in terms:
        scanned = _scanned_table(term, default_db) if term[0] == Term.FILTER and not _options(term) else None
        if scanned and (suggestion := _for_conditions(*scanned, list(_conditions(term[1][1])))):
            return suggestion
    return None


def _for_conditions(db: str, table: str, conditions: list[tuple[str, int, Any]]) -> IndexSuggestion | None:
    """Prefers an equality, which is usually more selective than a range."""
    for field, operator, value in conditions:
        if operator == Term.EQ:
            return IndexSuggestion(db, table, field, equals=value)
    if not conditions:
        return None
    first, low, high = conditions[0][0], None, None
    for field, operator, value in conditions:
        if field == first and operator in (Term.GT, Term.GE):
            low = Bound(value, operator == Term.GE)
        elif field == first:
            high = Bound(value, operator == Term.LE)
    return IndexSuggestion(db, table, first, low=low, high=high)


def _scanned_table(raw: Any, default_db: str | None) -> tuple[str, str] | None:
    """The database and name of the user table that a sequence reads completely."""
    while _is(raw, Term.FILTER, Term.ORDER_BY) and "index" not in _options(raw):
        raw = raw[1][0]
    if not _is(raw, Term.TABLE):
        return None
    db, name = _db_name(raw[1][0]) if len(raw[1]) == 2 else default_db, raw[1][-1]
    return (db, name) if db is not None and db != SYSTEM_DB and isinstance(name, str) else None


def _db_name(raw: Any) -> str | None:
    return raw[1][0] if _is(raw, Term.DB) and isinstance(raw[1][0], str) else None


def _conditions(predicate: Any) -> Iterator[tuple[str, int, Any]]:
    """Yields (field, operator, value) for the comparisons that every matching row satisfies."""
    if isinstance(predicate, dict):
        yield from ((field, Term.EQ, value) for field, value in predicate.items() if _is_key(value, None))
    elif _is(predicate, Term.FUNC):
        parameters, body = predicate[1][0], predicate[1][1]
        yield from _comparisons(body, parameters[1][0] if _is(parameters, Term.MAKE_ARRAY) else None)


def _comparisons(raw: Any, row: int | None) -> Iterator[tuple[str, int, Any]]:
    pending = [raw]
    while pending:
        raw = pending.pop()
        if _is(raw, Term.AND):
            pending += reversed(raw[1])
        elif _is(raw, *_MIRRORED) and len(raw[1]) == 2:
            left, right = raw[1]
            for subject, operator, value in ((left, raw[0], right), (right, _MIRRORED[raw[0]], left)):
                is_field = _is(subject, Term.BRACKET, Term.GET_FIELD) and isinstance(subject[1][-1], str)
                if is_field and _is_row(subject[1][0], row) and _is_key(value, row):
                    yield subject[1][-1], operator, value


def _is_key(value: Any, row: int | None) -> bool:
    """Whether a value does not depend on the row, and can be looked up: null and objects are not indexed."""
    if value is None or (isinstance(value, dict) and value.get("$reql_type$") not in ("TIME", "BINARY")):
        return False
    return not any(_is_row(term, row) for term in _subterms(value))


def _is_row(raw: Any, row: int | None) -> bool:
    return _is(raw, Term.IMPLICIT_VAR) or (_is(raw, Term.VAR) and raw[1] == [row])


def _is(raw: Any, *kinds: int) -> bool:
    return isinstance(raw, list) and bool(raw) and raw[0] in kinds


def _options(term: list[Any]) -> dict[str, Any]:
    return term[2] if len(term) > 2 and isinstance(term[2], dict) else {}


def _subterms(raw: Any) -> Iterator[list[Any]]:
    """Yields a term and all terms within it, outermost first."""
    pending = [raw]
    while pending:
        raw = pending.pop()
        if isinstance(raw, dict):
            pending += raw.values()
        elif isinstance(raw, list) and raw:
            yield raw
            pending += _options(raw).values()
            pending += reversed(raw[1]) if len(raw) > 1 and isinstance(raw[1], list) else ()
