"""Permissions on dropped tables and databases, and on historical data. Used by every way of reading past data.

When a table or database is dropped, its grants move from the user documents to the `dropped_rights` collection, keyed
by its UUID, and they are reinstated if it is restored. For a table that a restore replaced, only its successor
is recorded, and the successor's permissions apply.

Invariant: reading a table's history requires permission on the table as it is now, and on whichever table has its name
now. Denials on a dropped table remain in force. Grants on it count only if a table has its name again, since otherwise
nobody could see or revoke them. The same holds for a database. A grant on such a namesake alone opens nothing.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from itertools import count
from typing import Any, Final

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.errors import ReqlPermissionError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import (
    CreateDatabase,
    CreateTable,
    DropDatabase,
    DropTable,
    PutSystem,
    SystemEffect,
    named,
)
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.model.users import HISTORY, SYSTEM_DB_UUID, USERS, Scope, User, current_grants
from rewinddb.reql.context.permissions import ADMIN, Permissions
from rewinddb.reql.context.read_periods import DROPPED_COLLECTION, readable_since

MAX_EVICTABLE_RECORDS: Final = 1000  # records kept that have no denial or successor; evicting one grants nothing


class SavedGrants(Document, frozen=True, kw_only=True, omit_defaults=True):
    """A user's permissions on a dropped object. `despite` lists those that overrode a denial in a wider scope."""

    scope: Scope
    despite: list[str]
    read_since: int = 0


class DroppedObject(Document, frozen=True, kw_only=True, omit_defaults=True):
    """The record of a dropped table or database. It has either `users` or `successor`.

    Attributes:
        sequence: Greater than that of all earlier records.
        users: The saved permissions, by user name.
        successor: The UUID of the table that replaced this one.
    """

    sequence: int = msgspec.field(name="at")
    users: dict[str, SavedGrants] | None = None
    successor: str | None = msgspec.field(name="heir", default=None)


DROPPED_GRANTS: Final = Collection(DROPPED_COLLECTION, DroppedObject)


class HistoricalTable(msgspec.Struct, frozen=True):
    """A table as it was identified at some past time, or a database if `table` is None."""

    database: str
    database_name: str
    table: str | None
    table_name: str | None


class HistoricalPermissions(Permissions):
    """A user's permissions on historical data, whose names are in the catalog `then`.

    Unless that data is a view of the recent present, it has a `log_index`, and reading it also requires HISTORY.
    """

    __slots__ = ("_log_index", "_then")

    def __init__(self, world: Any, user: str, then: Catalog, log_index: int | None) -> None:
        super().__init__(world, user)
        self._then = then
        self._log_index = log_index

    def require(self, permission: str, database: str | None = None, table: str | None = None) -> None:
        if database is None or database == SYSTEM_DB_UUID:
            super().require(permission, database, table)
            return
        source = self._historical_table(database, table)
        for needed in (permission,) if self._log_index is None else (permission, HISTORY):
            if not has_historical_permission(self._world.data.catalog, self.user, needed, source):
                raise self.refusal(needed)
        if self._log_index is not None:
            require_readable_at(self._world.data.catalog, self.user, source, self._log_index)

    def _historical_table(self, database: str, table: str | None) -> HistoricalTable:
        named = self._then.tables_by_uuid.get(table or "")
        return HistoricalTable(
            database, self._then.databases_by_uuid[database].name, table, None if named is None else named.name
        )


def has_historical_permission(
    now: Catalog, user: str, permission: str, source: HistoricalTable, include_dropped: bool = False
) -> bool:
    """Whether a user has a permission on the history of `source`.

    With `include_dropped`, grants on a dropped table or database also count.
    """
    grants = current_grants(now, user)
    named_database = now.databases.get(source.database_name)
    named = None if named_database is None else named_database.tables.get(source.table_name or "")
    if named is not None and not grants.has(permission, named.database, named.uuid):
        return False
    if source.table is not None:
        last = latest_successor(now, source.table)
        successor = _existing_table(now, last)
        if successor is not None:
            return successor is named or grants.has(permission, successor.database, successor.uuid)
        setting = grant_on_dropped(now, user, last, permission)
        if setting is False or (setting and (named is not None or include_dropped)):
            return setting
    if named_database is not None and not grants.has(permission, named_database.uuid):
        return False
    if source.database in now.databases_by_uuid:
        return grants.has(permission, source.database)
    setting = grant_on_dropped(now, user, source.database, permission)
    if setting is False or (setting and (named_database is not None or include_dropped)):
        return setting
    return grants.has(permission)


def first_readable_index(now: Catalog, user: str, source: HistoricalTable) -> int:
    """Returns the first log entry whose state of `source` a user may see, given the permission to read its past."""
    document = USERS.get(now, user)
    if document is None or user == ADMIN:
        return 0
    last = source.table and latest_successor(now, source.table)
    successor = _existing_table(now, last or "")
    database = source.database if successor is None else successor.database
    if document.permissions.grants_history(database, last):
        return 0
    periods = document.read_since
    for uuid in filter(None, (source.table, last, database)):
        if since := periods.get(uuid) or _saved_grants(now, user, uuid).read_since:
            return since
    return periods.get("", 0)


def describe_unreadable_past(user: str, name: str) -> str:
    return (
        f"User `{user}` does not have the required `{HISTORY}` permission for the time before it could read {name}. "
        "`admin` can grant it."
    )


def require_readable_at(now: Catalog, user: str, source: HistoricalTable, log_index: int) -> None:
    """Raises ReqlPermissionError if a state is from before the user could read `source`."""
    if log_index < first_readable_index(now, user, source):
        name = ".".join(filter(None, (source.database_name, source.table_name)))
        raise ReqlPermissionError(describe_unreadable_past(user, f"`{name}`"))


def is_denied(now: Catalog, user: str, permission: str, source: HistoricalTable) -> bool:
    """Whether a user is denied the table or its database, either now or at the time it was dropped."""
    grants = current_grants(now, user)
    last = latest_successor(now, source.table or "")
    successor = _existing_table(now, last)
    if successor is not None:
        return grants.denies(permission, successor.database, successor.uuid)
    setting = grant_on_dropped(now, user, last, permission)
    if setting is None and source.database in now.databases_by_uuid:
        setting = grants.databases.get(source.database, {}).get(permission)
    elif setting is None:
        setting = grant_on_dropped(now, user, source.database, permission)
    return setting is False


def is_known(now: Catalog, source: HistoricalTable) -> bool:
    """Whether a table, or its database, is or was one of this server's."""
    dropped = now.documents(DROPPED_GRANTS.name)
    is_present = source.database in now.databases_by_uuid or source.table in now.tables_by_uuid
    return is_present or source.database in dropped or source.table in dropped


def deciding_uuids(now: Catalog, source: HistoricalTable) -> set[str]:
    """The tables and databases whose grants, present or saved, can affect the permissions on `source`."""
    last, database = latest_successor(now, source.table or ""), now.databases.get(source.database_name)
    uuids = {source.database, last}
    if (successor := _existing_table(now, last)) is not None:
        uuids.add(successor.database)
    if database is not None:
        uuids.add(database.uuid)
        if (table := database.tables.get(source.table_name or "")) is not None:
            uuids.add(table.uuid)
    return uuids


def latest_successor(now: Catalog, table: str) -> str:
    """Returns the table's UUID, or that of its latest successor through restores."""
    seen = set()
    while _existing_table(now, table) is None and table not in seen:
        seen.add(table)
        record = DROPPED_GRANTS.get(now, table)
        table = (record and record.successor) or table
    return table


def grant_on_dropped(now: Catalog, user: str, uuid: str, permission: str) -> bool | None:
    """Returns a user's grant (True) or denial (False) on a dropped table or database, or None."""
    return _saved_grants(now, user, uuid).scope.get(permission)


def restored_scope(now: Catalog, user: str, uuid: str, is_denied_by_wider_scope: Callable[[str], bool]) -> Scope:
    """Returns a user's grants and denials on a table or database that is being restored.

    `is_denied_by_wider_scope` returns whether a wider scope denies a permission. A denial newer than the grant cancels
    it.
    """
    saved = _saved_grants(now, user, uuid)
    return {
        name: setting
        for name, setting in saved.scope.items()
        if not setting or name in saved.despite or not is_denied_by_wider_scope(name)
    }


def _saved_grants(now: Catalog, user: str, uuid: str) -> SavedGrants:
    record = DROPPED_GRANTS.get(now, uuid)
    if record is not None and record.users and user in record.users:
        return record.users[user]
    grants = current_grants(now, user)  # earlier versions left them in the user's document
    scope = grants.tables.get(uuid) or grants.databases.get(uuid) or {}
    return SavedGrants(scope=scope, despite=list(scope))


def _existing_table(now: Catalog, table: str) -> Any:
    found = now.tables_by_uuid.get(table)
    return None if found is None or found.database.startswith(SCRATCH_UUID) else found


def _is_system_table(table: str) -> bool:
    """System tables have name-based (version 5) UUIDs; user tables have random ones."""
    return table[14:15] == "5"


# -- how a log entry affects permissions ---------------------------------------------------------------------------


def with_permission_effects(
    catalog: Catalog, effects: list[Effect], maybe_yield: MaybeYield = never_yield
) -> list[Effect]:
    """Extends an entry's effects with the permission changes for the objects that it drops or restores."""
    has_drops = any(isinstance(named(effect), DropTable | DropDatabase | CreateDatabase) for effect in effects)
    if has_drops or any(change.collection == USERS.name for change in SystemEffect.among(effects)):
        return [*effects, *_PermissionEffects(catalog, effects, maybe_yield).additional_effects()]
    return effects


class _PermissionEffects:
    """Replays the effects of one entry, then moves grants between user documents and `dropped_rights`."""

    def __init__(self, catalog: Catalog, effects: list[Effect], maybe_yield: MaybeYield) -> None:
        self._maybe_yield = maybe_yield
        self._catalog = catalog
        self._after = Catalog()  # has only the two collections, as `effects` leave them
        self._after.system = {name: dict(catalog.documents(name)) for name in (USERS.name, DROPPED_GRANTS.name)}
        self._written: set[str] = set()  # users
        self._deleted: set[str] = set()
        self._dropped: dict[str, bool] = {}  # UUID -> whether it is a database
        self._created_tables: set[str] = set()
        self._created_databases: set[str] = set()
        self._users: dict[str, User] = {}  # the further changes
        self._records: dict[str, DroppedObject | None] = {}
        for effect in paced(effects, maybe_yield):
            self._read(effect)

    def additional_effects(self) -> Iterator[Effect]:
        after, maybe_yield = self._after, self._maybe_yield
        names = after.documents(USERS.name).keys()
        for uuid in paced(self._created_databases, maybe_yield):
            if (record := self._record(uuid)) is not None:
                self._reinstate(uuid, record)
        affected = self._written & names
        if self._dropped:
            affected |= {name for name in paced(names, maybe_yield) if self._has_dropped_grants(name)}
        for name in paced(affected - {ADMIN}, maybe_yield):
            self._move_grants(name)
        for uuid, is_database in self._dropped.items():
            if is_database and self._record(uuid) is None:
                self._records[uuid] = self._new_record()
        for name in self._deleted:
            if name not in names:
                self._remove_user(name)
        if self._records:
            self._evict_oldest()
        for name, user in paced(self._users.items(), maybe_yield):
            if user != USERS.get(after, name):
                yield USERS.put(after, name, user)
        for uuid, record in paced(self._records.items(), maybe_yield):
            if record != DROPPED_GRANTS.get(after, uuid):
                yield DROPPED_GRANTS.delete(uuid) if record is None else DROPPED_GRANTS.put(after, uuid, record)

    def _user(self, name: str) -> User:
        user = self._users.get(name) or USERS.get(self._after, name)
        assert user is not None
        return user

    def _record(self, uuid: str) -> DroppedObject | None:
        return self._records[uuid] if uuid in self._records else DROPPED_GRANTS.get(self._after, uuid)

    def _all_records(self) -> dict[str, DroppedObject]:
        uuids = paced([*self._after.documents(DROPPED_GRANTS.name), *self._records], self._maybe_yield)
        return {uuid: record for uuid in uuids if (record := self._record(uuid)) is not None}

    def _read(self, effect: Effect) -> None:
        match named(effect):
            case DropTable(table_id):
                table = self._catalog.tables.get(table_id)
                if table is not None and not table.database.startswith(SCRATCH_UUID):
                    self._dropped[table.uuid] = False
            case DropDatabase(uuid) if not uuid.startswith(SCRATCH_UUID):
                self._dropped[uuid] = True
            case CreateDatabase(uuid):
                self._created_databases.add(uuid)
            case CreateTable(uuid=uuid):
                self._created_tables.add(uuid)
            case SystemEffect(collection, key) if collection in self._after.system:
                self._after.apply(effect)
                if collection == USERS.name:
                    (self._written if PutSystem.includes(effect) else self._deleted).add(key)

    def _has_dropped_grants(self, name: str) -> bool:
        grants, dropped = self._user(name).permissions, self._dropped.keys()
        return not (dropped.isdisjoint(grants.tables.keys()) and dropped.isdisjoint(grants.databases.keys()))

    def _is_dropped(self, uuid: str, present: Mapping[str, Any], created: set[str]) -> bool:
        return uuid in self._dropped or (uuid not in present and uuid not in created)

    def _move_grants(self, name: str) -> None:
        """Moves a user's grants on dropped tables and databases into `dropped_rights`."""
        grants = self._user(name).permissions
        catalog = self._catalog
        periods = stored.read_since if (stored := USERS.get(catalog, name)) else {}
        dropped: list[tuple[str, Scope, str | None]] = []
        for uuid, scope in grants.tables.items():
            if not _is_system_table(uuid) and self._is_dropped(uuid, catalog.tables_by_uuid, self._created_tables):
                table = catalog.tables_by_uuid.get(uuid)
                dropped.append((uuid, scope, None if table is None else table.database))
        dropped += [
            (uuid, scope, None)
            for uuid, scope in grants.databases.items()
            if uuid != SYSTEM_DB_UUID and self._is_dropped(uuid, catalog.databases_by_uuid, self._created_databases)
        ]
        remaining = replace(grants, tables=grants.tables.copy(), databases=grants.databases.copy())
        for uuid, scope, database in paced(dropped, self._maybe_yield):
            del (remaining.tables if uuid in remaining.tables else remaining.databases)[uuid]
            record = self._record(uuid) or self._new_record()
            if record.users is not None:
                wider = {**grants.global_scope, **grants.databases.get(database or "", {})}
                despite = [permission for permission in scope if wider.get(permission) is False]
                since = readable_since(periods, database or uuid, uuid)
                saved = SavedGrants(scope=scope, despite=despite, read_since=since)
                self._records[uuid] = replace(record, users={**record.users, name: saved})
        self._users[name] = replace(self._user(name), permissions=remaining)

    def _reinstate(self, database: str, record: DroppedObject) -> None:
        """Reinstates the grants on a database that a restore or replication recreated with the same UUID."""
        self._records[database] = None
        for name in self._after.documents(USERS.name).keys() & (record.users or {}):
            grants = self._user(name).permissions
            denied = {permission for permission, setting in grants.global_scope.items() if setting is False}
            scope = restored_scope(self._catalog, name, database, denied.__contains__) | grants.scope_at((database,))
            self._users[name] = replace(self._user(name), permissions=grants.with_scope((database,), scope))

    def _remove_user(self, name: str) -> None:
        """Removes a deleted user's grants, so that a new user of the same name does not inherit them."""
        for uuid, record in self._all_records().items():
            if record.users and name in record.users:
                users = {other: saved for other, saved in record.users.items() if other != name}
                self._records[uuid] = replace(record, users=users)

    @cached_property
    def _sequences(self) -> Iterator[int]:
        return count(_next_sequence(self._after))

    def _new_record(self) -> DroppedObject:
        return DroppedObject(sequence=next(self._sequences), users={})

    def _evict_oldest(self) -> None:
        records = self._all_records()
        if len(records) <= MAX_EVICTABLE_RECORDS:
            return
        evictable = [uuid for uuid, record in records.items() if _is_evictable(record)]
        evictable.sort(key=lambda uuid: records[uuid].sequence)
        for uuid in evictable[: max(0, len(evictable) - MAX_EVICTABLE_RECORDS)]:
            self._records[uuid] = None


def _is_evictable(record: DroppedObject) -> bool:
    return record.users is not None and all(all(saved.scope.values()) for saved in record.users.values())


def _next_sequence(catalog: Catalog) -> int:
    return 1 + max((int(stored["at"]) for stored in catalog.documents(DROPPED_GRANTS.name).values()), default=0)


def successor_effect(catalog: Catalog, replaced: str, successor: str) -> Effect:
    """Returns the effect that records which table replaces another. Both are UUIDs."""
    record = DroppedObject(sequence=catalog.derived(_next_sequence), successor=successor)
    return DROPPED_GRANTS.put(catalog, replaced, record)
