"""The system table `writes`, which lists who wrote what, by query. Rows are computed on request.

    get([since, until])              times or recovery targets, such as "-1h" and "latest"
    get([since, until, {...}])       tables, user, address, key, each, largest, limit, drops

A user sees the writes to the tables that they may read, and `admin` also sees catalog changes. No row values are shown,
not even keys.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.backup.service.restore.request import time_to_text
from rewinddb.backup.service.table_successors import successors, uuids_named
from rewinddb.backup.service.untyped_rows import Row, RowParser
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog_changes import DATABASE, DROPPED, INDEX, TABLE
from rewinddb.model.errors import BadSetting, ReqlOpFailedError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.rethinkdb.function_blob import from_func_term
from rewinddb.model.rethinkdb.pretty_query import index_query
from rewinddb.model.selection import parse_name
from rewinddb.reql.env import Env
from rewinddb.reql.historical_permissions import current_grants
from rewinddb.reql.terms.indexes import TERM_NAMES
from rewinddb.server.system_tables import SystemTable

MAX_WRITES: Final = 1000
USAGE: Final = (
    "A row of `writes` is read with get([since, until]) or with a third item, such as "
    "{tables: ['db.table'], user: 'anna'}."
)

Ask = Callable[[Row], Deferred[Row]]
"""Runs `backup.past.written.find_writes` in a worker process."""


def writes_table(ask: Ask, now_ms: Callable[[], int], answer: Callable[[Any, Any, Any], Row]) -> SystemTable:
    """Builds the table. `answer(env, key, ask)` waits for the worker's result, as for the other history tables."""

    def row(env: Env, key: Any, form: str) -> Row:
        order = _order(key, now_ms())
        order["readable"] = None if env.permissions is None else _readable_tables(env.data.catalog, env.user)
        order["table_uuids"] = uuids_named(env.data.catalog, [parse_name(name) for name in order["tables"]])
        found = answer(env, key, lambda: ask(order))
        return {**found, "writes": [_with_restore_commands(one) for one in found["writes"]]}

    return SystemTable("writes", lambda env, form: (), row=row, is_open=True)


def _readable_tables(catalog: Catalog, user: str) -> list[str]:
    """The UUIDs of the tables that a user may read, and of those that they replaced."""
    permissions = current_grants(catalog, user)
    return [uuid for uuid, table in successors(catalog).items() if permissions.has("read", table.database, table.uuid)]


def _order(key: Any, now_ms: int) -> Row:
    """Parses a key into the fields of the worker's job. Raises ReqlOpFailedError."""
    ends = list(map(time_to_text, key[:2])) if isinstance(key, list) else []
    if not isinstance(key, list) or not 2 <= len(key) <= 3 or not all(isinstance(end, str) for end in ends):
        raise ReqlOpFailedError(USAGE)
    request = key[2] if len(key) == 3 else {}
    if not isinstance(request, dict):
        raise ReqlOpFailedError(USAGE)
    fields = RowParser("writes", request)
    document = fields.any("key")
    order = {
        "tables": fields.names("tables", "table"),
        "user": fields.text("user"),
        "address": fields.text("address"),
        "key": None if document is None else [document],
        "each": fields.flag("each", False),
        "largest": fields.flag("largest", False),
        "drops": fields.flag("drops", False),
        "limit": fields.number("limit", MAX_WRITES, 1, MAX_WRITES),
    }
    fields.end()
    if document is not None:
        primary_key_bytes(document)
        if len(order["tables"]) != 1 or "." not in order["tables"][0]:
            raise ReqlOpFailedError("`key` requires exactly one table in `tables`.")
    try:
        for name in order["tables"]:
            parse_name(name)
        low, high = (parse_recovery_target(end, now_ms) for end in ends)
    except BadSetting as error:
        raise ReqlOpFailedError(str(error)) from error
    from_ms, to_ms = (now_ms if moment.newest else moment.time_ms for moment in (low, high))
    if from_ms is None or to_ms is None or from_ms > to_ms:
        raise ReqlOpFailedError("The range of `writes` must be two times, the earlier one first.")
    return {"job": "find_writes", "from_ms": from_ms, "to_ms": to_ms, **order}


def _with_restore_commands(written: Row) -> Row:
    """Adds to each drop the command that reverses it, or for an index the query."""
    changes = []
    for change in written["changes"]:
        definition = change.pop("definition")
        change["bring_back"] = None
        if change["change"] == DROPPED and change["what"] in (TABLE, DATABASE):
            change["bring_back"] = f"rewinddb undrop {change['name']} --drop {change['log_index']}"
        elif change["change"] == DROPPED and change["what"] == INDEX:
            database, table, index = change["name"].split(".", 2)
            options = {name: bool(definition.get(name)) for name in ("multi", "geo")}
            made = index_query(index, from_func_term(definition["function"], **options), TERM_NAMES)
            change["bring_back"] = f'r.db("{database}").table("{table}").{made}'
        changes.append(change)
    return {**written, "changes": changes}
