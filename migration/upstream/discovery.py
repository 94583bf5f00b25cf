"""Keeps connection pools that discover servers on the proxy port.

Such pools (rethinkdbdash, rethinkdb-go) read `rethinkdb.server_status` and connect to the addresses in it. Queries on
that table are rewritten so that every row has this server's address. The upstream cluster still evaluates them, so its
permissions apply, and the other fields still match its `stats` and `server_config`.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from rewinddb.migration.upstream.local_queries import system_table_name
from rewinddb.model.errors import ReqlError
from rewinddb.model.values.datum import dumps
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.query_parser import parse_query
from rewinddb.reql.syntax.traits import ADMINISTERS, NEEDS_LEADER, READS_NO_ROWS, WRITES_ROWS
from rewinddb.reql.terms import has_trait

SERVER_STATUS: Final = "server_status"
_VARIABLE: Final = 1 << 40  # drivers count their variables from 1
_SELECTIONS: Final = (Term.GET, Term.GET_ALL, Term.BETWEEN)
_NEEDS_THE_TABLE: Final = WRITES_ROWS | ADMINISTERS | READS_NO_ROWS | NEEDS_LEADER


class ProxyAddress(NamedTuple):
    hostname: str
    hosts: Sequence[str]
    driver_port: int
    cluster_port: int


def advertise_proxy(body: bytes, address: Callable[[], ProxyAddress]) -> bytes | None:
    """The query with the proxy's address in the rows of `server_status`; None if it does not read that table."""
    if b'"server_status"' not in body:
        return None
    try:
        kind, root, *options = parse_query(body)
        rewritten = _Rewriter(address(), options[0] if options else {}).rewrite(root)
        return None if rewritten == root else dumps([kind, rewritten, *options])
    except ReqlError, RecursionError, ValueError:
        return None  # the cluster reports what is wrong with it


class _Rewriter:
    def __init__(self, address: ProxyAddress, options: dict[str, Any]) -> None:
        hosts = [{"host": host, "port": address.cluster_port} for host in address.hosts]
        network = {"canonical_addresses": _term(Term.MAKE_ARRAY, *hosts), "reql_port": address.driver_port}
        self._patch = {"network": {**network, "hostname": address.hostname}}
        self._options = options

    def rewrite(self, raw: Any) -> Any:
        if isinstance(raw, dict):
            return {name: self.rewrite(value) for name, value in raw.items()}
        if not _has_arguments(raw):
            return raw
        kind, arguments, *options = raw
        if self._is_selection(raw):
            merged = _term(Term.MERGE, raw, self._patch)
            return _term(Term.DEFAULT, merged, None) if kind == Term.GET else merged
        if kind == Term.CHANGES and self._is_selection(arguments[0]):
            return self._patch_changes(raw)
        is_about_table = isinstance(kind, int) and (has_trait(kind, _NEEDS_THE_TABLE) or kind == Term.TYPE_OF)
        table_at = 0 if is_about_table else 2 if kind == Term.EQ_JOIN else None
        arguments = [
            one if at == table_at and self._is_selection(one) else self.rewrite(one) for at, one in enumerate(arguments)
        ]
        return [kind, arguments, *map(self.rewrite, options)]

    def _is_selection(self, raw: Any) -> bool:
        """Whether a term is the table, or selects rows of it by an index."""
        if not _has_arguments(raw):
            return False
        is_by_index = raw[0] == Term.ORDER_BY and len(raw) > 2 and isinstance(raw[2], dict) and "index" in raw[2]
        if raw[0] in _SELECTIONS or is_by_index:
            return self._is_selection(raw[1][0])
        return system_table_name(raw, self._options) == SERVER_STATUS

    def _patch_changes(self, feed: list[Any]) -> list[Any]:
        change = _term(Term.VAR, _VARIABLE)
        patches = [
            _term(Term.BRANCH, _term(Term.HAS_FIELDS, change, side), {side: self._patch}, {})
            for side in ("old_val", "new_val")
        ]
        function = _term(Term.FUNC, _term(Term.MAKE_ARRAY, _VARIABLE), _term(Term.MERGE, change, *patches))
        return _term(Term.MAP, feed, function)


def _has_arguments(raw: Any) -> bool:
    """Whether this is a term with arguments. The content of a literal is data, whatever it looks like."""
    return isinstance(raw, list) and len(raw) > 1 and raw[0] != Term.DATUM and isinstance(raw[1], list) and bool(raw[1])


def _term(kind: int, *arguments: Any) -> list[Any]:
    return [int(kind), list(arguments)]
