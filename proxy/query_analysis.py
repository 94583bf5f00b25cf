"""Inspects a query's terms to decide whether it needs the leader and whether it can be retried.

When in doubt, a query is assumed to write and to need the leader.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from rewinddb.model.datum import dumps
from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import SYSTEM_DB
from rewinddb.reql.query_parser import parse_query
from rewinddb.reql.terms import has_trait
from rewinddb.reql.traits import ADMINISTERS, NEEDS_LEADER, READS_NO_ROWS, WRITES_ROWS

CHANGES_MARKER: Final = b"[%d," % Term.CHANGES  # occurs in the text of every query that opens a changefeed
_MAY_WRITE: Final = WRITES_ROWS | ADMINISTERS | NEEDS_LEADER
_SYSTEM_DB_TERM: Final = [int(Term.DB), [SYSTEM_DB]]


def may_write(body: bytes) -> bool:
    """Whether a query has a term that writes, changes something, or makes a request."""
    return any(has_trait(term[0], _MAY_WRITE) for term in iter_terms(parse_query(body)[1]))


def rewrite_for_any_member(body: bytes) -> bytes | None:
    """Rewrites a query so that any server can run it, or returns None if it needs the leader.

    Eligible queries read only system tables, table configuration, or no table. Raises ReqlError for a malformed query.
    """
    kind, root, *options = parse_query(body)
    metadata_only: list[Any] = []  # table arguments of terms that read no rows
    for term in iter_terms(root):
        arguments = term[1] if len(term) > 1 and term[1].__class__ is list else []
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


def iter_terms(raw: Any) -> Iterator[list[Any]]:
    """Yields all terms of a raw term tree, without descending into literals."""
    stack = [raw]
    while stack:
        raw = stack.pop()
        if raw.__class__ is dict:
            stack += raw.values()
        elif raw.__class__ is list and raw:
            if raw[0].__class__ is int or raw[0].__class__ is float:
                yield raw
                if raw[0] == Term.DATUM:
                    continue
            for part in raw[1:]:
                if part.__class__ is list:
                    stack += part
                elif part.__class__ is dict:
                    stack += part.values()
