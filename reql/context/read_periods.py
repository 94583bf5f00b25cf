"""Limits a user's view of the past to the period in which the user could read the table.

`User.read_since` records the log entry from which a user has had `read` without interruption, for the same scopes as
grants: a table's UUID, a database's, or "" for the server. The narrowest one applies, and none means always. Every
change of the catalog passes `with_read_periods`, so no code that grants a permission has to know of this. The
period of a dropped object moves to its record with the grants on it, and returns with them.
"""

from collections.abc import Callable, Mapping
from typing import Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row, replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable, DropDatabase, DropTable, KeepTable, PutSystem
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.model.users import NO_GRANTS, USERS, User
from rewinddb.reql.context.permissions import ADMIN

DROPPED_COLLECTION: Final = "dropped_rights"


def readable_since(periods: Mapping[str, int], database: str, table: str | None = None) -> int:
    return next((periods[scope] for scope in (table or database, database, "") if scope in periods), 0)


def with_read_periods(catalog: Catalog, effects: list[Effect], next_index: Callable[[], int]) -> list[Effect]:
    """Extends an entry's effects with the periods that its grants, and its moves of tables, begin. Never yields."""
    moved = {
        table.uuid: change.changes["database"]
        for change in AlterTable.among(effects)
        if (table := catalog.tables.get(change.table_id)) is not None
        and change.changes.get("database", table.database) != table.database
        and not table.database.startswith(SCRATCH_UUID)
    }
    written = {put.key: put.document for put in PutSystem.among(effects) if put.collection == USERS.name}
    if not moved and not written:
        return effects
    ends = (*DropTable.among(effects), *KeepTable.among(effects))
    dropped = {catalog.tables[end.table_id].uuid for end in ends if end.table_id in catalog.tables}
    dropped |= {drop.uuid for drop in DropDatabase.among(effects)}
    records = {put.key: put.document for put in PutSystem.among(effects) if put.collection == DROPPED_COLLECTION}
    after, log_index, stamps = Catalog(), next_index(), []
    after.system = {USERS.name: {**(catalog.documents(USERS.name) if moved else {}), **written}}
    for name, stored in after.system[USERS.name].items():
        user = USERS.decode(stored)
        periods = {} if name == ADMIN else _periods(catalog, USERS.get(catalog, name), user, moved, dropped, log_index)
        periods = {uuid: since for uuid, since in periods.items() if not _saved_since(records, uuid, name)}
        for uuid in (*user.permissions.databases, *user.permissions.tables):
            if since := _saved_since(catalog.documents(DROPPED_COLLECTION), uuid, name):
                periods[uuid] = since
        if periods != user.read_since and (name in written or not _is_deleted(name, effects)):
            stamps.append(USERS.put(after, name, replace(user, read_since=periods)))
    return [*effects, *stamps]


def _saved_since(records: Mapping[str, Row], uuid: str, user: str) -> int:
    return int((records.get(uuid, {}).get("users") or {}).get(user, {}).get("read_since", 0))


def _is_deleted(name: str, effects: list[Effect]) -> bool:
    return USERS.delete(name) in effects


def _periods(
    catalog: Catalog, old: User | None, new: User, moved: Mapping[str, str], dropped: set[str], log_index: int
) -> dict[str, int]:
    was, before = (NO_GRANTS, {}) if old is None else (old.permissions, old.read_since)
    now, tables, databases = new.permissions, catalog.tables_by_uuid, catalog.databases_by_uuid
    periods: dict[str, int] = {}

    def record(scope: str, could_read: bool, since: int, wider: int) -> None:
        if (start := since if could_read else log_index) != wider:
            periods[scope] = start

    if now.has("read"):
        record("", was.has("read"), before.get("", 0), 0)
    scopes = {*was.databases, *now.databases, *was.tables, *now.tables, *before, *moved} - {""}
    present = (scopes & databases.keys()) - dropped
    for uuid in sorted(present):
        if now.has("read", uuid):
            record(uuid, was.has("read", uuid), readable_since(before, uuid), periods.get("", 0))
    for uuid in sorted(scopes - present):
        table = tables.get(uuid)
        if table is None or uuid in dropped or table.database.startswith(SCRATCH_UUID):  # restored with its grants
            if uuid in before:
                periods[uuid] = before[uuid]
        elif now.has("read", database := moved.get(uuid, table.database), uuid):
            since = readable_since(before, table.database, uuid)
            record(uuid, was.has("read", table.database, uuid), since, readable_since(periods, database))
    return periods
