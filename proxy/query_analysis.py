"""Inspects a query's terms: whether it needs the leader, can be retried, or accepts stale data.

When in doubt, a query is assumed to write, to need the leader and to need current data.
"""

import re
from collections.abc import Callable
from enum import Enum, auto
from typing import Any, Final

import msgspec

from rewinddb.model.errors import ReqlError
from rewinddb.model.values.datum import dumps
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms, parse_query
from rewinddb.reql.syntax.traits import (
    ADMINISTERS,
    MAY_WAIT_FOREVER,
    NEEDS_LEADER,
    NEEDS_MAIN_PROCESS,
    READS_NO_ROWS,
    WRITES_ROWS,
)
from rewinddb.reql.terms import has_trait
from rewinddb.reql.terms.live import is_live

CHANGES_MARKER: Final = b"[%d," % Term.CHANGES  # occurs in the text of every query that opens a changefeed
STREAM_MARKER: Final = b"[%d,[[%d," % (Term.CHANGES, Term.DB)  # and this one if it is the change stream of a database
_MAY_WRITE: Final = WRITES_ROWS | ADMINISTERS | NEEDS_LEADER
BEYOND_READS: Final = _MAY_WRITE | NEEDS_MAIN_PROCESS  # traits of terms that do more than read rows
_SYSTEM_DB_TERM: Final = [int(Term.DB), [SYSTEM_DB]]
_ROOT_TERM: Final = re.compile(rb"\[1,\[(\d+),")
_MAY_BE_EXEMPT: Final = re.compile(  # matches every query with a term that is exempt from the order of writes
    rb'\[\s*(?:"%b"|(?:%b)\b)'
    % (SYSTEM_DB.encode(), b"|".join(b"%d" % id for id in Term if has_trait(id, MAY_WAIT_FOREVER)))
)
_queries: Final = msgspec.json.Decoder(tuple[int, msgspec.Raw, dict[str, msgspec.Raw]])

OUTDATED: Final = "outdated"
TERMS_PER_YIELD: Final = 2000


class Ordering(Enum):
    """How a query takes part in the order of its connection's writes."""

    NONE = auto()  # a read, or a write that names the system database and so can cancel another
    FOLLOWS = auto()  # a write that may wait forever, so that nothing waits for it
    FULL = auto()


def ordering_of(body: bytes, maybe_yield: Callable[[], object]) -> Ordering:
    """Classifies a query. An ordinary write is not parsed. Raises ReqlError for a malformed query."""
    if root_has_trait(body, WRITES_ROWS) and _MAY_BE_EXEMPT.search(body) is None:
        return Ordering.FULL
    _, root, *options = parse_query(body, maybe_yield)
    writes = may_wait = False
    for count, term in enumerate(iter_terms([0, [root], *options]), 1):
        if count % TERMS_PER_YIELD == 0:
            maybe_yield()
        if term[:2] == _SYSTEM_DB_TERM:
            return Ordering.NONE
        writes |= has_trait(term[0], WRITES_ROWS | ADMINISTERS)
        may_wait |= has_trait(term[0], MAY_WAIT_FOREVER)
    return Ordering.NONE if not writes else Ordering.FOLLOWS if may_wait else Ordering.FULL


def may_write(body: bytes) -> bool:
    """Whether a query has a term that writes, changes something, or makes a request."""
    return any(has_trait(term[0], _MAY_WRITE) for term in iter_terms(parse_query(body)[1]))


def opens_feed(body: bytes) -> bool:
    """Whether a query calls `changes`. The marker alone cannot tell, because the array `[152, 1]` has it too."""
    return CHANGES_MARKER in body and any(term[0] == Term.CHANGES for term in iter_terms(parse_query(body)[1]))


def view_of(body: bytes) -> str | None:
    """Returns the option `view` if it is a string. The evaluator reports a malformed query."""
    try:
        return msgspec.json.decode(_queries.decode(body)[2]["view"], type=str)
    except msgspec.DecodeError, KeyError, RecursionError, UnicodeDecodeError:
        return None


def root_has_trait(body: bytes, traits: int) -> bool:
    """Whether a query's outermost term has one of the traits. Checked without parsing; False if in doubt."""
    found = _ROOT_TERM.match(body)
    return found is not None and has_trait(int(found[1]), traits)


def is_table_read(raw: Any, optargs: dict[str, Any]) -> bool:
    """Whether a query reads or follows the current rows of user tables, and needs nothing else from its server.

    `r.now()` counts as a need: on another server, it could precede the time that an earlier write stored.
    """
    if "at" in optargs or "view" in optargs or "atomic" in optargs or optargs.get("read_mode") == "atomic":
        return False
    has_table = False
    for term in iter_terms([0, [raw], optargs]):
        if has_trait(term[0], BEYOND_READS) or term[0] == Term.NOW or term[:2] == _SYSTEM_DB_TERM:
            return False
        if term[0] == Term.CHANGES and is_live(_options(term[1:])):
            return False
        has_table |= term[0] in (Term.TABLE, Term.CHANGES)
    return has_table


def rewrite_for_any_member(body: bytes) -> bytes | None:
    """Rewrites a query so that any server can run it, or returns None if it needs the leader.

    Eligible queries read only system tables, table configuration, or no table. Raises ReqlError for a malformed query.
    """
    kind, root, *options = parse_query(body)
    metadata_only: list[Any] = []  # table arguments of terms that read no rows
    for term in iter_terms(root):
        arguments = _arguments(term)
        if has_trait(term[0], READS_NO_ROWS):  # row count estimates may be stale
            metadata_only += arguments[:1]
            continue
        is_user_table = term[0] == Term.TABLE and arguments[:1] != [_SYSTEM_DB_TERM]
        if is_user_table and any(term is one for one in metadata_only):
            continue
        if is_user_table or term[0] == Term.CHANGES or has_trait(term[0], _MAY_WRITE):
            return None
    return dumps([kind, root, {"read_mode": "outdated", **(options[0] if options else {})}])


def is_emergency_repair(body: bytes) -> bool:
    """Whether a query calls `reconfigure(emergency_repair=...)`."""
    return any(
        term[0] == Term.RECONFIGURE and len(term) > 2 and term[2].__class__ is dict and "emergency_repair" in term[2]
        for term in iter_terms(parse_query(body)[1])
    )


def accepts_outdated(
    body: bytes, maybe_yield: Callable[[], object] = lambda: None, is_local: Callable[[str], bool] = lambda name: False
) -> bool:
    """Whether a member may answer from its own state: every table has the read mode "outdated", and nothing changes.

    Without tables, the global option decides. A mode that has to be computed counts as not outdated. The only writes
    that qualify are those to the system tables for which `is_local` holds, such as `branches`.
    """
    if OUTDATED.encode() not in body:  # avoids parsing nearly all queries
        return False
    try:
        _, root, *rest = parse_query(body, maybe_yield)
    except ReqlError:
        return False
    defaults = _options(rest)
    tables: list[list[Any]] = []
    written: list[list[Any] | None] = []
    for count, term in enumerate(iter_terms(root), 1):
        if count % TERMS_PER_YIELD == 0:
            maybe_yield()
        if term[0] == Term.TABLE:
            if (defaults | _options(term[1:])).get("read_mode") != OUTDATED:
                return False
            tables.append(term)
        elif has_trait(term[0], WRITES_ROWS):
            written.append(_source_table(term))
        elif has_trait(term[0], ADMINISTERS) and not has_trait(term[0], READS_NO_ROWS | MAY_WAIT_FOREVER):
            return False
    if not written:
        return bool(tables) or defaults.get("read_mode") == OUTDATED
    targets = tables if None in written else list(filter(None, written))
    return (
        bool(tables)
        and all(_system_table_name(table, defaults) for table in tables)
        and all(is_local(_system_table_name(table, defaults)) for table in targets)
    )


def _source_table(term: Any) -> list[Any] | None:
    """The `table` term with which a chain of methods begins, or None if it begins with another term."""
    while term.__class__ is list and term:
        if term[0] == Term.TABLE:
            return list(term)
        term = None if term[0] == Term.BRANCH else next(iter(_arguments(term)), None)
    return None


def _system_table_name(table: list[Any], defaults: dict[str, Any]) -> str:
    """The name in a `table` term, or "" unless it is the literal name of a system table."""
    arguments = _arguments(table)
    database = arguments[0] if len(arguments) > 1 else (defaults | _options(table[1:])).get("db")
    return arguments[-1] if database == _SYSTEM_DB_TERM and arguments and isinstance(arguments[-1], str) else ""


def _arguments(term: list[Any]) -> list[Any]:
    return term[1] if len(term) > 1 and term[1].__class__ is list else []


def _options(parts: list[Any]) -> dict[str, Any]:
    return next((part for part in parts if part.__class__ is dict), {})
