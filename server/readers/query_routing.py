"""Classifies queries by their terms: can a reader run them, or must the server?

When in doubt, the server runs the query. It is forwarded whole, before any of it has run.
"""

from typing import Any, Final

from rewinddb.proxy.query_analysis import BEYOND_READS, root_has_trait
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms
from rewinddb.reql.terms import has_trait
from rewinddb.reql.terms.live import is_live

SERVER_OPTIONS: Final = frozenset({"at", "view", "resume_after"})
_SYSTEM: Final = [int(Term.DB), [SYSTEM_DB]]


def needs_server(raw: Any, optargs: dict[str, Any]) -> bool:
    """Whether the server must run a query with the term tree `raw` and the global options `optargs`."""
    if not SERVER_OPTIONS.isdisjoint(optargs) or optargs.get("read_mode") == "majority":
        return True
    kinds = set()
    for term in iter_terms([0, [raw], optargs]):
        kinds.add(term[0])
        if has_trait(term[0], BEYOND_READS) or term[:2] == _SYSTEM:
            return True
        if len(term) > 2 and term[2].__class__ is dict and ("resume_after" in term[2] or is_live(term[2])):
            return True
    return Term.NOW in kinds and Term.TABLE not in kinds  # a noted time needs the clock that dates the writes


def root_needs_server(body: bytes) -> bool:
    """Whether the outermost term requires the server. Checked without parsing, to avoid parsing twice."""
    return root_has_trait(body, BEYOND_READS)
