"""Index advice from the text of a query, for the slow query log and the console, with the lookup that it amounts to.

The analysis reads only the query's text, so it is safe for any user and for queries that have already ended.
"""

from collections.abc import Iterator
from copy import deepcopy
from typing import Any, Final

from msgspec.structs import replace

from rewinddb.model.catalog import DEFAULT_DB
from rewinddb.reql.context.index_suggestion import Bound, IndexSuggestion
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.planner.advice import hypothetical_plans
from rewinddb.reql.planner.conditions import (
    Comparison,
    comparisons,
    field_subject,
    function_condition,
    pattern_condition,
)
from rewinddb.reql.planner.key_sets import NO_VALUE, KeySet, Operands, key_sets
from rewinddb.reql.planner.rewrites import Rule
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.literals import literal
from rewinddb.reql.syntax.nodes import MISSING
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.registry import CONSTANT_NOW, TERMS

MAX_ANALYZED_BYTES: Final = 8 << 10  # the analysis runs on the main thread, and is quadratic in the nesting depth


def default_db_name(option: Any) -> str | None:
    """The name in the raw run option `db`, which may be absent. None if it is computed."""
    if isinstance(option, str):  # as rethinkdb-ts sends it
        return option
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


class _TextOperands(Operands):
    """Evaluates nothing. A number stands for each value that the planner would compute."""

    __slots__ = ()

    def value(self, operand: Any) -> Any:
        value = literal(deepcopy(operand))
        return NO_VALUE if value is MISSING else value

    def compared_value(self, comparison: Comparison) -> Any:
        value = self.value(comparison.operand)
        if value is not NO_VALUE or any(map(_may_vary, _subterms(comparison.operand))):
            return value
        return [0] if comparison.operator == Term.CONTAINS else int(comparison.operator in (Term.LT, Term.LE))


def _may_vary(term: list[Any]) -> bool:
    return term[0] == Term.FUNC or bool(TERMS[term[0]].determinism & ~CONSTANT_NOW)


class _PatternOperands(_TextOperands):
    """A pattern is evaluated once, before the scan, so its values may come from any term."""

    __slots__ = ()

    def compared_value(self, comparison: Comparison) -> Any:
        value = self.value(comparison.operand)
        return 0 if value is NO_VALUE else value


def _for_conditions(db: str, table: str, predicate: Any) -> IndexSuggestion | None:
    is_pattern = isinstance(predicate, dict)
    condition = pattern_condition(predicate) if is_pattern else function_condition(predicate)
    restricted = key_sets(condition, _PatternOperands() if is_pattern else _TextOperands())
    for path, plan in hypothetical_plans(restricted):
        if plan.paths[0].ranges and not plan.is_broad:
            subject = field_subject(*path)
            found = [one for one in comparisons(condition) if one.subject == subject]
            return _with_lookup(IndexSuggestion(db, table, ".".join(path), path), restricted[subject], found)
    return None


def _with_lookup(suggestion: IndexSuggestion, keys: KeySet, found: list[Comparison]) -> IndexSuggestion:
    """Adds the arguments of `get_all` or `between`, if the comparisons have that form."""
    if not keys.ranges:
        values = [_keys(one) for one in found if one.operator in (Term.EQ, Term.CONTAINS)]
        if not values:  # the field is compared as an element of an array
            return suggestion
        listed = [int(Term.ARGS), [[int(Term.MAKE_ARRAY), values]]]
        return replace(suggestion, equals=values[0] if len(values) == 1 else listed)
    for one in found if Rule.VALUE_LIST not in keys.rules else ():
        if one.operator in (Term.GT, Term.GE):
            suggestion = replace(suggestion, low=Bound(one.operand, one.operator == Term.GE))
        elif one.operator in (Term.LT, Term.LE):
            suggestion = replace(suggestion, high=Bound(one.operand, one.operator == Term.LE))
    return suggestion


def _keys(comparison: Comparison) -> Any:
    """The argument of `get_all` for an equality or a list of values."""
    return comparison.operand if comparison.operator == Term.EQ else [int(Term.ARGS), [comparison.operand]]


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
