"""The `db_config` system table, whose writes create, rename and drop databases (tables/db_config.cc)."""

from collections.abc import Iterator
from typing import Any

from rewinddb.model.catalog import Database
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase, DropDatabase, DropTable, RenameDatabase
from rewinddb.model.pacing import paced
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import SYSTEM_DB, require_config, require_config_of_all
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.table import RowChange, SystemTable

WRONG_FORMAT = "The change you're trying to make to `rethinkdb.db_config` has the wrong format. "


def db_config_row(database: Database) -> Row:
    return {"id": database.uuid, "name": database.name}


def _rows(env: Env, identifier_format: str) -> Iterator[Row]:
    return map(db_config_row, paced(env.rows.catalog.snapshot().databases.values(), env.maybe_yield))


def _row(env: Env, key: Any, identifier_format: str) -> Row | None:
    database = env.rows.catalog.databases_by_uuid.get(key) if key.__class__ is str else None
    return None if database is None else db_config_row(database)


def _write(change: RowChange) -> Row | None:
    env, catalog = change.env, change.catalog
    database = catalog.databases_by_uuid.get(change.key) if change.key.__class__ is str else None
    require_config(env, None if database is None else database.uuid)
    if change.new is None:
        if database is not None:
            require_config_of_all(env, database.uuid, [table.uuid for table in database.tables.values()])
            change.effects += drop_effects(database)
        return None
    name = _name(change.new)
    if database is None:
        if not change.is_key_generated:
            raise ReqlOpFailedError(
                "If you want to create a new table by inserting into `rethinkdb.db_config`, you must use an "
                "auto-generated primary key."
            )
        if name == SYSTEM_DB or name in catalog.databases:
            raise ReqlOpFailedError(f"Database `{name}` already exists.")
        change.effects.append(CreateDatabase(change.key, name))
    elif name != database.name:
        if name == SYSTEM_DB or name in catalog.databases:
            raise ReqlOpFailedError(
                f"Cannot rename database `{database.name}` to `{name}` because database `{name}` already exists."
            )
        change.effects.append(RenameDatabase(database.uuid, name))
    return change.new


def drop_effects(database: Database) -> list[Effect]:
    effects: list[Effect] = [DropTable(table.table_id) for table in database.tables.values()]
    return [*effects, DropDatabase(database.uuid)]


def _name(row: Row) -> str:
    with fields.error_prefix(WRONG_FORMAT):
        taken = fields.FieldReader(row)
        name = taken.read("name", fields.name, "db name")
        taken.read("id", fields.uuid)
        taken.end()
    return name


def db_config_table() -> SystemTable:
    return SystemTable("db_config", _rows, _row, _write, is_listed=True, changes_catalog=True)
