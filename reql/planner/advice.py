"""Suggests an index for a query that filters a whole table by an equality or a range on one field.

The analysis reads only the query's text, so it is safe for any user and for queries that have already ended.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import count
from typing import Any, Final

import msgspec

from rewinddb.model.catalog import Catalog, Table
from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import SYSTEM_DB
from rewinddb.reql.planner.conditions import (
    AllOf,
    Comparison,
    Condition,
    FieldPath,
    field_path,
    field_subject,
    function_condition,
    index_subject,
    pattern_condition,
)
from rewinddb.reql.query_parser import parse_query

MAX_ANALYZED_BYTES: Final = 8 << 10  # the analysis runs on the main thread, and is quadratic in the nesting depth
DEFAULT_DB: Final = "test"


class Bound(msgspec.Struct, frozen=True):
    """One end of a range. `value` is a raw term."""

    value: Any
    is_closed: bool


class IndexSuggestion(msgspec.Struct, frozen=True):
    """An index on a field, and its use: `get_all(equals)`, or else `between(low, high)`. Values are raw terms.

    A web route returns it as JSON, so its fields are a public interface.

    Attributes:
        field: The names of `path`, joined by dots.
    """

    db: str
    table: str
    field: str
    path: FieldPath
    equals: Any = None
    low: Bound | None = None
    high: Bound | None = None

    def without_values(self) -> IndexSuggestion:
        """The index alone, without the query's data."""
        return IndexSuggestion(self.db, self.table, self.field, self.path)

    @property
    def table_text(self) -> str:
        """The table, in the Python driver's syntax."""
        return f"r.db({python_string(self.db)}).table({python_string(self.table)})"

    def creation_text(self, index: str) -> str:
        """The query that creates the index under this name, in the Python driver's syntax."""
        function = ", r.row" + "".join(f"[{python_string(name)}]" for name in self.path)
        return f"{self.table_text}.index_create({python_string(index)}{'' if (index,) == self.path else function})"

    def find_table(self, catalog: Catalog) -> Table | None:
        database = catalog.databases.get(self.db)
        return None if database is None else database.tables.get(self.table)

    def existing_index(self, table: Table) -> str | None:
        """The name of an index whose function selects just this field."""
        if self.path == (table.primary_key,):
            return table.primary_key
        subject = field_subject(*self.path)
        plain = (index for index in table.indexes.values() if not index.definition.get("multi"))
        return next((index.name for index in plain if index_subject(index) == subject), None)

    def unused_name(self, table: Table) -> str:
        """A name under which the index can be created."""
        name = "_".join(self.path)
        names = (name if number == 1 else f"{name}_{number}" for number in count(1))
        return next(one for one in names if one != table.primary_key and one not in table.indexes)


def python_string(text: str) -> str:
    """A Python literal of printable ASCII. JSON would split a character beyond 16 bits into two."""
    return json.dumps(text) if text.isascii() else ascii(text)


def default_db_name(option: Any) -> str | None:
    """The name in the raw run option `db`, which may be absent. None if it is computed."""
    return DEFAULT_DB if option is None else _db_name(option)


def suggest_index(body: bytes) -> IndexSuggestion | None:
    """Returns a suggestion for the first suitable scan in a query. `body` is the JSON text of [1, term, optargs].

    Raises ReqlError, LookupError or TypeError if the query is malformed.
    """
    if len(body) > MAX_ANALYZED_BYTES:
        return None
    query = parse_query(body)
    options = query[2] if len(query) > 2 and isinstance(query[2], dict) else {}
    default_db = default_db_name(options.get("db"))
    terms = list(_subterms(query[1]))
    if any(term[0] == Term.CHANGES for term in terms):
        return None
    for term in terms:
        scanned = _scanned_table(term, default_db) if term[0] == Term.FILTER and not _options(term) else None
        if scanned and (suggestion := _for_conditions(*scanned, term[1][1])):
            return suggestion
    return None


def _for_conditions(db: str, table: str, predicate: Any) -> IndexSuggestion | None:
    """Prefers top-level fields, and among them an equality, which is usually more selective than a range."""
    condition = pattern_condition(predicate) if isinstance(predicate, dict) else function_condition(predicate)
    found = [(path, one) for one in _required(condition) if (path := field_path(one.subject))]
    found = [(path, one) for path, one in found if len(path) == 1] or found
    for path, one in found:
        if one.operator in (Term.EQ, Term.CONTAINS):
            return IndexSuggestion(db, table, ".".join(path), path, equals=_keys(one))
    if not found:
        return None
    first, low, high = found[0][0], None, None
    for path, one in found:
        if path == first and one.operator in (Term.GT, Term.GE):
            low = Bound(one.operand, one.operator == Term.GE)
        elif path == first:
            high = Bound(one.operand, one.operator == Term.LE)
    return IndexSuggestion(db, table, ".".join(first), first, low=low, high=high)


def _keys(comparison: Comparison) -> Any:
    """The argument of `get_all` for an equality or a list of values."""
    return comparison.operand if comparison.operator == Term.EQ else [int(Term.ARGS), [comparison.operand]]


def _required(condition: Condition) -> list[Comparison]:
    """The comparisons with keys that every matching row satisfies. Alternative values of a field count as one."""
    if isinstance(condition, Comparison):
        return [condition] if _is_key(condition.operand) else []
    parts = list(map(_required, condition.parts))
    if isinstance(condition, AllOf):
        return [one for part in parts for one in part]
    keys = [{one.subject: _keys(one) for one in part if one.operator in (Term.EQ, Term.CONTAINS)} for part in parts]
    shared = [subject for subject in keys[0] if all(subject in other for other in keys)]
    return [Comparison(one, Term.CONTAINS, [int(Term.MAKE_ARRAY), [other[one] for other in keys]]) for one in shared]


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


def _is_key(operand: Any) -> bool:
    """Whether a raw term may be looked up: null and objects are not indexed."""
    return operand is not None and (not isinstance(operand, dict) or operand.get("$reql_type$") in ("TIME", "BINARY"))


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
