"""Maps the tables of the past to those of the present, across renames, restores in place and `undrop`."""

from collections.abc import Collection, Mapping

from rewinddb.history.queries.past_access import Viewer
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect, encode
from rewinddb.model.log.effect_types import CreateDatabase, CreateTable, PutSystem
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName
from rewinddb.model.users import HISTORY, USERS, User, current_grants
from rewinddb.reql.context.historical_permissions import (
    DROPPED_GRANTS,
    HistoricalTable,
    first_readable_index,
    latest_successor,
)


def successor_of(catalog: Catalog, uuid: str) -> Table | None:
    """The table with that UUID, or the one that replaced it; None if it is gone or still being restored."""
    table = catalog.tables_by_uuid.get(latest_successor(catalog, uuid))
    return None if table is None or is_scratch(catalog.databases_by_uuid[table.database]) else table


def successors(catalog: Catalog) -> dict[str, Table]:
    """`successor_of` for every UUID that has one."""
    uuids = (*catalog.tables_by_uuid, *catalog.documents(DROPPED_GRANTS.name))
    return {uuid: table for uuid in uuids if (table := successor_of(catalog, uuid)) is not None}


def uuids_named(catalog: Catalog, names: Collection[TableName]) -> list[str]:
    """The UUIDs of the tables that these table or database names select now, and of those that they replaced."""
    tables = successors(catalog).items() if names else ()
    named = ((uuid, TableName(catalog.database_name(table), table.name)) for uuid, table in tables)
    return [uuid for uuid, name in named if name in names or TableName(name.database) in names]


def readable_uuids(catalog: Catalog, user: str) -> frozenset[str]:
    """The UUIDs of the tables whose past a user may read, and of those that they replaced."""
    permissions = current_grants(catalog, user)
    tables = successors(catalog).items()
    return frozenset(
        uuid
        for uuid, table in tables
        if all(permissions.has(name, table.database, table.uuid) for name in ("read", HISTORY))
    )


def readable_periods(catalog: Catalog, user: str) -> dict[str, int]:
    """The first log entry whose state a user may see, by the UUID of each table for which that is not the first."""
    named = ((uuid, HistoricalTable(table.database, "", uuid, None)) for uuid, table in successors(catalog).items())
    return {uuid: since for uuid, table in named if (since := first_readable_index(catalog, user, table))}


def viewer_of(catalog: Catalog, user: str) -> Viewer:
    """Returns what a worker needs to check a user's permissions on the past. It has no credentials."""
    account = User(salt="", stored_key="", server_key="", iterations=0, has_password=True)
    if (stored := USERS.get(catalog, user)) is not None:
        account = replace(account, permissions=stored.permissions, read_since=stored.read_since)
    return Viewer(user, access_catalog(catalog, {user: account}), readable_uuids(catalog, user))


def access_catalog(catalog: Catalog, users: Mapping[str, User]) -> bytes:
    """Encodes the effects that create these users, and all of a catalog that decides on their access to the past."""
    effects: list[Effect] = [
        *(CreateDatabase(one.uuid, one.name) for one in catalog.databases_by_uuid.values()),
        *(
            CreateTable(one.table_id, one.uuid, one.database, one.name, one.primary_key, {})
            for one in catalog.tables.values()
        ),
        *(PutSystem(DROPPED_GRANTS.name, *record) for record in catalog.documents(DROPPED_GRANTS.name).items()),
        *(USERS.put(Catalog(), name, user) for name, user in users.items()),
    ]
    return encode(effects, 0)
