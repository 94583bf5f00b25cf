"""This cluster's side of the comparison before a cutover or a rollback."""

from collections.abc import Mapping
from typing import Final

from rewinddb.dump.stored_functions import hook_blob, index_blob
from rewinddb.history.restore.writing import PipelinedData
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Grants, IndexEntry, Inventory, TableEntry, UserEntry
from rewinddb.migration.upstream.local_queries import RETHINKDB_SYSTEM_TABLES
from rewinddb.model.catalog import Catalog
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.users import SYSTEM_DB_UUID, User, UserGrants
from rewinddb.reql.context.permissions import SYSTEM_DB
from rewinddb.server.system_tables.table import system_table_uuid

SHARED_SYSTEM_NAMES: Final = {
    SYSTEM_DB_UUID: SYSTEM_DB,
    **{system_table_uuid(name): f"{SYSTEM_DB}.{name}" for name in sorted(RETHINKDB_SYSTEM_TABLES)},
}
"""By UUID: the system database, and those of its tables that RethinkDB has too."""


def local_inventory(
    data: PipelinedData, source_ids: Mapping[int, str], users: Mapping[str, User], replicas: int
) -> Inventory:
    """Describes this cluster.

    Args:
        data: The catalog and the rows.
        source_ids: The tables' IDs at the source, by local ID.
        users: The user documents, by name.
        replicas: The number of servers, each of which has every table.
    """
    catalog = data.catalog
    names = scope_names(catalog)
    tables = {
        names[table.uuid]: TableEntry(
            id=source_ids.get(table.table_id, ""),
            primary_key=table.primary_key,
            settings=TableDefinition.of(table).settings,
            indexes={
                name: IndexEntry(index_blob(index.definition), data.index_ready(index.index_id))
                for name, index in table.indexes.items()
            },
            write_hook=None if table.write_hook is None else hook_blob(table.write_hook),
            replicas=replicas,
            rows=data.count(table.table_id),
        )
        for table in catalog.tables.values()
    }
    return Inventory(
        databases={name: database.uuid for name, database in catalog.databases.items()},
        tables=tables,
        users={name: UserEntry(user.has_password, _grants(user.permissions, names)) for name, user in users.items()},
    )


def scope_names(catalog: Catalog) -> dict[str, str]:
    """Maps UUIDs to "db" or "db.table" names."""
    names = dict(SHARED_SYSTEM_NAMES)
    for database in catalog.databases.values():
        names[database.uuid] = database.name
        names |= {table.uuid: f"{database.name}.{name}" for name, table in database.tables.items()}
    return names


def _grants(permissions: UserGrants, names: Mapping[str, str]) -> Grants:
    scoped = {**permissions.databases, **permissions.tables}
    grants = {EVERYTHING: permissions.global_scope, **{names[key]: scoped[key] for key in scoped if key in names}}
    return {scope: granted for scope, granted in grants.items() if granted}
