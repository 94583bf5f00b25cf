"""Decides from a query's terms whether it may run on a server whose catalog and rows may be stale."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import ReqlError
from rewinddb.proxy.query_analysis import iter_terms
from rewinddb.reql.ids import Term
from rewinddb.reql.permissions import SYSTEM_DB
from rewinddb.reql.query_parser import parse_query
from rewinddb.reql.terms import has_trait
from rewinddb.reql.traits import WRITES_ROWS

OUTDATED: Final = "outdated"
TERMS_PER_YIELD: Final = 2000
_SYSTEM: Final = [int(Term.DB), [SYSTEM_DB]]


def accepts_outdated(body: bytes, maybe_yield: Callable[[], object] = lambda: None) -> bool:
    """Whether every table of a query has the read mode "outdated", and the query writes to no user table.

    Without tables, the global option decides. A mode that has to be computed counts as not outdated. Writes to system
    tables are accepted because some of them, such as `branches`, belong to each server.
    """
    if OUTDATED.encode() not in body:  # avoids parsing nearly all queries
        return False
    try:
        _, root, *rest = parse_query(body, maybe_yield)
    except ReqlError:
        return False
    defaults = _options(rest)
    has_table = has_user_table = writes = False
    for count, term in enumerate(iter_terms(root), 1):
        if count % TERMS_PER_YIELD == 0:
            maybe_yield()
        writes = writes or has_trait(term[0], WRITES_ROWS)
        if term[0] == Term.TABLE:
            options = defaults | _options(term[1:])
            if options.get("read_mode") != OUTDATED:
                return False
            arguments = term[1] if len(term) > 1 and term[1].__class__ is list else []
            has_table = True
            has_user_table |= (arguments[0] if len(arguments) > 1 else options.get("db")) != _SYSTEM
    return not (writes and has_user_table) if has_table else defaults.get("read_mode") == OUTDATED


def _options(parts: list[Any]) -> dict[str, Any]:
    return next((part for part in parts if part.__class__ is dict), {})
