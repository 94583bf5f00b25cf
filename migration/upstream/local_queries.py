"""Selects the queries that this server runs itself while it proxies an upstream cluster.

A query runs locally, as a whole, if it names a system table that RethinkDB lacks or has the run option `at`.
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import ReqlError
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import iter_terms, parse_query

RETHINKDB_SYSTEM_TABLES: Final = frozenset(
    {
        "cluster_config", "current_issues", "db_config", "jobs", "logs", "permissions", "server_config",
        "server_status", "stats", "table_config", "table_status", "users",
    }
)  # fmt: skip

# These belong to the forwarded tables and users, so that a dump gets neither a view nor passwords of the replica.
_FORWARDED_TABLES: Final = RETHINKDB_SYSTEM_TABLES | {"views", "user_credentials"}

_SYSTEM: Final = f'"{SYSTEM_DB}"'.encode()
_AT: Final = b'"at"'


class LocalQueryFilter:
    """`has_table` returns whether this server has a system table of the given name."""

    def __init__(self, has_table: Callable[[str], bool]) -> None:
        self._has_table = has_table

    def __call__(self, body: bytes) -> bool:
        """Whether a START runs locally."""
        if _SYSTEM not in body and _AT not in body:  # fast path
            return False
        try:
            _, root, *options = parse_query(body)
        except ReqlError, ValueError:
            return False  # the upstream cluster reports the error
        if options and "at" in options[0]:
            return True
        names = (system_table_name(term, options[0] if options else {}) for term in iter_terms(root))
        return any(
            name and name not in _FORWARDED_TABLES and name[0] != "_" and self._has_table(name) for name in names
        )


def system_table_name(term: list[Any], options: dict[str, Any]) -> str | None:
    """Returns the system table that a term refers to, if any. `options` supplies the default database."""
    system = [Term.DB, [SYSTEM_DB]]
    match term:
        case [Term.TABLE, [database, str(name)], *_] if database == system:
            return name
        case [Term.TABLE, [str(name)], *_] if options.get("db") == system:
            return name
    return None
