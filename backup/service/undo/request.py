"""Validates a row of `rethinkdb.undos`, and its user's permissions.

Users may undo their own queries on tables that they may read and write; `admin` may undo any. As with
`ignore_write_hook`, bypassing a write hook takes `config`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import ACTIVE, UNDOS, Row, RowParser, refuse, time_at
from rewinddb.backup.vaults.recovery_target import check_time_range, parse_recovery_target
from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.datum_types import TIME
from rewinddb.model.errors import BadSetting
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import QueryId
from rewinddb.model.selection import SYSTEM_DATABASE, parse_name
from rewinddb.model.undo_rules import EVERYTHING
from rewinddb.reql.historical_permissions import current_grants
from rewinddb.reql.permissions import ADMIN

MAX_QUERIES: Final = 1000
MAX_KEYS: Final = 1000
MAX_PENDING: Final = 5  # unfinished undos per user
SHOWN_QUERIES: Final = 3
MAX_SHOWN_ID: Final = 50  # characters; the name of a job has up to 200
MAX_TEXT: Final = 300


def undo_fields(request: Row, now_ms: int) -> Row:
    """Validates a request and returns the fields of its document. Raises BadSetting or ReqlOpFailedError.

    Fields: queries or query, or user, address or both with since and until; dry_run, into ("db.table"), overwrite
    (field names, or "*"), delta (field names), tables or table, keys or key, keep_conflicts.
    """
    fields = RowParser(UNDOS, request)
    queries = [str(QueryId.parse(name)) for name in _queries(fields)]
    who = {name: fields.text(name) for name in ("user", "address")}
    since, until = (_time(fields.any(name), name, now_ms) for name in ("since", "until"))
    if queries:
        if any(who.values()) or since or until:
            raise refuse("`queries` cannot be combined with `user`, `address`, `since` or `until`.")
    elif not any(who.values()):
        raise refuse("An undo requires `queries`, a `user` or an `address`.")
    elif since is None:
        raise refuse("An undo by `user` or `address` requires `since`.")
    else:
        until = until or now_ms
        if since > until:
            raise refuse("`since` is later than `until`.")
    document = {
        "queries": queries,
        **who,
        "since": None if since is None else time_at(since),
        "until": None if until is None else time_at(until),
        "dry_run": fields.flag("dry_run", False),
        "into": _into(fields.text("into")),
        **{name: _field_names(fields.any(name), name) for name in ("overwrite", "delta")},
        "tables": [str(parse_name(name)) for name in fields.names("tables", "table")],
        "keys": _keys(fields),
        "keep_conflicts": fields.flag("keep_conflicts", False),
    }
    fields.end()
    if EVERYTHING in document["delta"]:
        raise refuse("`delta` takes the names of counters; '*' is not one.")
    return document


def restrict_to_user(document: Row, user: str, undos: Iterable[Row]) -> Row:
    """Restricts a non-admin's undo to their own queries, and limits their pending `undos`. Raises ReqlOpFailedError."""
    if sum(undo["state"] in ACTIVE and undo["requested_by"] == user for undo in undos) >= MAX_PENDING:
        raise refuse(f"{MAX_PENDING} undos of user `{user}` are not finished; wait for them.")
    if document["queries"]:
        return document
    if document["user"] not in (None, user):
        raise refuse(f"Only `{ADMIN}` may undo queries of others.")
    return {**document, "user": user}


def _queries(fields: RowParser) -> list[str]:
    many, one = fields.any("queries"), fields.any("query")
    listed = [*(many if isinstance(many, list) else [] if many is None else [many]), *([] if one is None else [one])]
    names = [str(name) if name.__class__ is int else name for name in listed]
    if not all(isinstance(name, str) for name in names) or len(names) > MAX_QUERIES:
        raise refuse(f"`queries` must be up to {MAX_QUERIES} query IDs, such as '48210'.")
    return list(dict.fromkeys(names))


def _time(given: Any, field: str, now_ms: int) -> int | None:
    """Parses a ReQL time or a time as text into Unix milliseconds."""
    if given is None:
        return None
    if d.is_ptype(given, TIME):
        return check_time_range(round(given["epoch_time"] * 1000))
    if not isinstance(given, str):
        raise refuse(f"`{field}` must be a time, or text such as '-2h'.")
    moment = parse_recovery_target(given, now_ms)
    if moment.newest:
        return now_ms
    if moment.time_ms is None:
        raise refuse(f"`{field}` must be a time, not {given!r}.")
    return moment.time_ms


def _field_names(given: Any, field: str) -> list[str]:
    names = [given] if isinstance(given, str) else [] if given is None else given
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise refuse(f"`{field}` must be a list of field names.")
    return names


def _keys(fields: RowParser) -> list[Any]:
    many, one = fields.any("keys"), fields.any("key")
    if many is None and one is None:
        return []
    keys = [*(many if isinstance(many, list) else [] if many is None else [many]), *([] if one is None else [one])]
    if not 0 < len(keys) <= MAX_KEYS:  # an empty list must not stand for all rows
        raise refuse(f"`keys` must be 1 to {MAX_KEYS} primary keys.")
    for key in keys:
        primary_key_bytes(key)
    return keys


def _into(given: str | None) -> str | None:
    if given is None:
        return None
    name = parse_name(given)
    if name.table is None or name.database == SYSTEM_DATABASE:
        raise refuse(f"`into` must be DATABASE.TABLE, not {given!r}.")
    return str(name)


def undo_name(document: Row) -> str:
    """Returns a short name for an undo."""
    queries = document["queries"]
    if queries:
        more = f" and {len(queries) - SHOWN_QUERIES} more" if len(queries) > SHOWN_QUERIES else ""
        shown = (name if len(name) <= MAX_SHOWN_ID else f"{name[:MAX_SHOWN_ID]}..." for name in queries[:SHOWN_QUERIES])
        return f"undo {', '.join(shown)}{more}"
    return f"undo all of {'@'.join(filter(None, (document['user'], document['address'])))}"


def undo_text(document: Row, queries: Sequence[Row]) -> str:
    """Returns the query text logged for the undo's own writes. `queries` are as the worker described them."""
    text = f"{undo_name(document)}: {queries[0]['text']}" if len(queries) == 1 else undo_name(document)
    return text if len(text) <= MAX_TEXT else f"{text[: MAX_TEXT - 3]}..."


def check_table_permissions(catalog: Catalog, user: str, table: Table, name: str, is_written: bool = True) -> None:
    """Raises BadSetting unless a user may read and write the table, and, if it is written, bypass its write hook."""
    if user == ADMIN:
        return
    permissions = current_grants(catalog, user)
    for permission in ("read", "write"):
        if not permissions.has(permission, table.database, table.uuid):
            raise BadSetting(f"User `{user}` does not have the required `{permission}` permission on {name}.")
    if is_written and table.write_hook is not None and not permissions.has("config", table.database, table.uuid):
        raise BadSetting(
            f"User `{user}` does not have the required `config` permission on {name}.",
            "The table has a write hook, which an undo bypasses. Ask a user with `config` for this undo.",
        )
