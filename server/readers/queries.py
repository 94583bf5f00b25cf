"""Classifies queries by their terms: can a reader run them, or must the server?

When in doubt, the server runs the query. It is forwarded whole, before any of it has run.
"""

from __future__ import annotations

import re
from typing import Any, Final

from rewinddb.proxy.forward_terms import terms_of
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.permissions import SYSTEM_DB
from rewinddb.proxy.reql.terms import has
from rewinddb.proxy.reql.traits import ADMINISTERS, FOR_LEADER, FOR_SERVER, WRITES_ROWS

_FOR_SERVER: Final = WRITES_ROWS | ADMINISTERS | FOR_LEADER | FOR_SERVER

OPTIONS_FOR_SERVER: Final = frozenset({"at", "view", "resume_after"})
_SYSTEM: Final = [int(Term.DB), [SYSTEM_DB]]
_OUTERMOST: Final = re.compile(rb"\[1,\[(\d+),")


def is_for_server(raw: Any, optargs: dict[str, Any]) -> bool:
    """Whether the server must run a query with the term tree `raw` and the global options `optargs`."""
    if not OPTIONS_FOR_SERVER.isdisjoint(optargs) or optargs.get("read_mode") == "majority":
        return True
    for term in terms_of([0, [raw], optargs]):
        if has(term[0], _FOR_SERVER) or term[:2] == _SYSTEM:
            return True
        if len(term) > 2 and term[2].__class__ is dict and "resume_after" in term[2]:
            return True
    return False


def begins_with_write(body: bytes) -> bool:
    """Whether the outermost term requires the server. Checked without parsing, to avoid parsing twice."""
    found = _OUTERMOST.match(body)
    return found is not None and has(int(found[1]), _FOR_SERVER)
