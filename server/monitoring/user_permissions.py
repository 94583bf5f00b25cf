"""Reports what a user may do, so that the console need not find it out by trying."""

from collections.abc import Iterable

from rewinddb.model.catalog import Catalog
from rewinddb.model.users import HISTORY, SYSTEM_DB_UUID, current_grants
from rewinddb.reql.context.permissions import ADMIN, LOCAL, SYSTEM_DB
from rewinddb.server.system_tables.table import SystemTable


def permissions_of(catalog: Catalog, system_tables: Iterable[SystemTable], user: str) -> dict[str, list[str]]:
    """Returns a user's effective permissions by scope: "", "db" or "db.table". The narrowest listed scope applies.

    Only the system tables and the scopes with a grant are listed, so the size does not depend on the number of tables.
    """
    everything = [*LOCAL, HISTORY]
    if user == ADMIN:
        return {"": everything}
    grants = current_grants(catalog, user)

    def granted(database: str | None = None, table: str | None = None) -> list[str]:
        names = [name for name in everything if grants.has(name, database, table)]
        return [name for name in names if name != "write" or "read" in names]  # a write also needs `read`

    scopes = {"": granted(), SYSTEM_DB: granted(SYSTEM_DB_UUID)}
    for database in filter(None, map(catalog.databases_by_uuid.get, grants.databases)):
        scopes[database.name] = granted(database.uuid)
    for table in filter(None, map(catalog.tables_by_uuid.get, grants.tables)):
        scopes[f"{catalog.databases_by_uuid[table.database].name}.{table.name}"] = granted(table.database, table.uuid)
    for system in system_tables:
        allowed = [] if system.admin_only else granted(SYSTEM_DB_UUID, system.uuid)
        scopes[f"{SYSTEM_DB}.{system.name}"] = ["read", "write"] if system.is_open else allowed
    return scopes
