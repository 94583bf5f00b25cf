"""Terms that create, drop and list databases and tables, and `grant` (terms/db_table.cc, auth/grant.cc)."""

from collections.abc import Iterable
from typing import Any

from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlOpFailedError, wrong_name
from rewinddb.model.log.effect_types import CreateDatabase, CreateTable, DropDatabase, DropTable
from rewinddb.model.users import SYSTEM_DB_UUID, USERS
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import ADMIN, SYSTEM_DB, apply_grant, require_config, require_config_of_all
from rewinddb.reql.runtime.stored_values import Db
from rewinddb.reql.runtime.values import as_datum, as_db, as_string, as_table, check_array_size
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import catalog_term, unevaluated
from rewinddb.reql.syntax.traits import ADMINISTERS, INLINABLE, NEEDS_MAIN_PROCESS
from rewinddb.reql.terms.layouts import LAYOUT_OPTARGS, check_name, parse_layout
from rewinddb.reql.terms.select import default_db, find_table
from rewinddb.reql.terms.writes import as_durability


def db_and_name(env: Env, arguments: tuple[Any, ...], optargs: dict[str, Any]) -> tuple[Db, str]:
    """Returns (database, table name) for a term with an optional database argument."""
    if len(arguments) == 1:
        database = default_db(env, optargs)
        return database, check_name(convert_argument(as_string, env, arguments[0], 0), "Table", 0)
    return convert_argument(as_db, env, arguments[0], 0), check_name(
        convert_argument(as_string, env, arguments[1], 1), "Table", 1
    )


@catalog_term(Term.DB_CREATE, "db_create", "1", takes=(as_string,), traits=ADMINISTERS)
def db_create(env: Env, name: str) -> dict[str, Any]:
    check_name(name, "Database", 0)
    if name == SYSTEM_DB:
        raise wrong_name(f"Database `{name}` already exists.")
    require_config(env)
    uuid = env.world.new_uuid()

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], None]:
        if name in catalog.databases:
            raise wrong_name(f"Database `{name}` already exists.")
        return [CreateDatabase(uuid, name)], None

    env.change_catalog(change)
    return {"dbs_created": 1, "config_changes": [{"old_val": None, "new_val": {"id": uuid, "name": name}}]}


@catalog_term(Term.DB_DROP, "db_drop", "1", takes=(as_string,), traits=ADMINISTERS)
def db_drop(env: Env, name: str) -> dict[str, Any]:
    check_name(name, "Database", 0)
    if name == SYSTEM_DB:
        raise ReqlOpFailedError(f"Database `{name}` is special; you can't delete it.")

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], tuple[str, int]]:
        database = catalog.databases.get(name)
        if database is None:
            raise wrong_name(f"Database `{name}` does not exist.")
        require_config_of_all(env, database.uuid, [table.uuid for table in database.tables.values()])
        effects: list[Any] = [DropTable(table.table_id) for table in database.tables.values()]
        effects.append(DropDatabase(database.uuid))
        return effects, (database.uuid, len(database.tables))

    uuid, tables = env.change_catalog(change)
    return {
        "dbs_dropped": 1,
        "tables_dropped": tables,
        "config_changes": [{"old_val": {"id": uuid, "name": name}, "new_val": None}],
    }


@catalog_term(Term.DB_LIST, "db_list", "0", traits=NEEDS_MAIN_PROCESS | INLINABLE)
def db_list(env: Env) -> list[str]:
    databases, in_state = env.rows.catalog.databases, env.state_catalog.databases
    names = [name for name, one in databases.items() if name in in_state and in_state[name].uuid == one.uuid]
    return _names(env, [*names, SYSTEM_DB])


def _names(env: Env, names: Iterable[str]) -> list[str]:
    found = sorted(names)
    check_array_size(env, len(found))
    return found


def _as_primary_key(env: Env, value: Any) -> str:
    """Accepts null, which `rethinkdb-import` sends for JSON files of a new table. RethinkDB rejects it."""
    return "id" if value is None else as_string(env, value)


TABLE_CREATE_OPTARGS: dict[str, Any] = {
    **LAYOUT_OPTARGS,
    "primary_key": _as_primary_key,
    "durability": as_durability,
    "db": unevaluated,
}


@catalog_term(
    Term.TABLE_CREATE, "table_create", "1..2", optargs=TABLE_CREATE_OPTARGS, optargs_after=0, traits=ADMINISTERS
)
def table_create(env: Env, *arguments: Any, **optargs: Any) -> dict[str, Any]:
    """Creates a table, which is ready for use on return."""
    layout = parse_layout(env, optargs)
    durability = optargs.get("durability") or env.world.durability
    database, name = db_and_name(env, arguments, optargs)
    if database.name == SYSTEM_DB:
        raise ReqlOpFailedError(f"Database `{SYSTEM_DB}` is special; you can't create new tables in it.")
    require_config(env, database.uuid)
    uuid = env.world.new_uuid()
    options = {"durability": durability, "write_acks": "majority", "shards": layout.shards}

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], int]:
        found = catalog.databases_by_uuid.get(database.uuid)
        if found is None:
            raise wrong_name(f"Database `{database.name}` does not exist.")
        if name in found.tables:
            raise wrong_name(f"Table `{database.name}.{name}` already exists.")
        layout.check(env.world.system.servers(catalog))
        table_id = allocate_id()
        primary_key = optargs.get("primary_key", "id")
        return [CreateTable(table_id, uuid, database.uuid, name, primary_key, options)], table_id

    table_id = env.change_catalog(change)
    created = env.rows.catalog.tables.get(table_id)
    row = None if created is None else env.world.system.table_config_row(env, created)
    return {"tables_created": 1, "config_changes": [{"old_val": None, "new_val": row}]}


@catalog_term(Term.TABLE_DROP, "table_drop", "1..2", optargs={"db": unevaluated}, traits=ADMINISTERS)
def table_drop(env: Env, *arguments: Any, **optargs: Any) -> dict[str, Any]:
    database, name = db_and_name(env, arguments, optargs)
    if database.name == SYSTEM_DB:
        raise ReqlOpFailedError(f"Database `{SYSTEM_DB}` is special; you can't drop tables in it.")

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], Any]:
        found = catalog.databases_by_uuid.get(database.uuid)
        table: CatalogTable | None = None if found is None else found.tables.get(name)
        if table is None:
            raise wrong_name(f"Table `{database.name}.{name}` does not exist.")
        require_config(env, database.uuid, table.uuid)
        return [DropTable(table.table_id)], env.world.system.table_config_row(env, table)

    row = env.change_catalog(change)
    return {"tables_dropped": 1, "config_changes": [{"old_val": row, "new_val": None}]}


@catalog_term(Term.TABLE_LIST, "table_list", "0..1", optargs={"db": unevaluated}, traits=NEEDS_MAIN_PROCESS | INLINABLE)
def table_list(env: Env, *database: Any, **optargs: Any) -> list[str]:
    found = convert_argument(as_db, env, database[0], 0) if database else default_db(env, optargs)
    if found.name == SYSTEM_DB:
        return _names(env, env.world.system.names())
    live, in_state = env.rows.catalog.databases_by_uuid.get(found.uuid), env.state_catalog.databases.get(found.name)
    if live is None or in_state is None:
        return []
    ids_in_state = {name: table.table_id for name, table in in_state.tables.items()}
    return _names(env, (name for name, table in live.tables.items() if ids_in_state.get(name) == table.table_id))


@catalog_term(Term.GRANT, "grant", "2..3", traits=ADMINISTERS)
def grant(env: Env, *arguments: Any) -> dict[str, Any]:
    """Grants, denies or unsets permissions. Those not mentioned are unchanged."""
    user = convert_argument(as_string, env, arguments[-2], len(arguments) - 2)
    requested = as_datum(env, arguments[-1])
    target: tuple[str, ...] = ()
    if len(arguments) == 3:
        scope = arguments[0]
        if isinstance(scope, Db):
            target = (scope.uuid,)
        else:
            table = convert_argument(as_table, env, scope, 0)
            target = (table.db.uuid, table.source.uuid)
    if user == ADMIN:
        raise ReqlOpFailedError(f"The permissions of the user `{user}` can't be modified.")
    _require_grant_permission(env)

    def change(catalog: Catalog, allocate_id: Any) -> tuple[list[Any], tuple[Any, Any]]:
        document = USERS.get(catalog, user)
        if document is None:
            raise wrong_name(f"User `{user}` not found.")
        old = document.permissions.scope_at(target)
        new = apply_grant(old, requested, not target, env.writer.require_feature)
        if new == old:
            return [], (old, new)
        document = replace(document, permissions=document.permissions.with_scope(target, new))
        return [USERS.put(catalog, user, document)], (old, new)

    old, new = env.change_catalog(change)
    return {"granted": 1, "permissions_changes": [{"old_val": old or None, "new_val": new or None}]}


def _require_grant_permission(env: Env) -> None:
    """Granting requires read and write permission on the `permissions` table."""
    if env.permissions is not None:
        uuid = find_table(env, Db(SYSTEM_DB, SYSTEM_DB_UUID), "permissions").source.uuid
        env.permissions.require("read", SYSTEM_DB_UUID, uuid)
        env.permissions.require("write", SYSTEM_DB_UUID, uuid)
