"""The `table_config` system table, whose writes rename, move and reconfigure tables (tables/table_config.cc).

A row is validated as a whole, against the latest catalog, before anything changes.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NotRequired, TypedDict

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import NO_CONSTRAINTS, Constraints
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect_types import AlterTable, CreateTable, DropTable
from rewinddb.model.pacing import paced
from rewinddb.model.table_definition import DEFAULT_SETTINGS, MAX_SHARDS, SETTINGS, ExpiryConfig
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import require_config
from rewinddb.reql.terms.indexes import WriteHookRow, write_hook_row
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.server_info import ClusterServer, ServerRegistry, database_identifier
from rewinddb.server.system_tables.table import RowChange, SystemTable
from rewinddb.server.system_tables.table_constraints import change_constraints, definition_fields, parse_constraints

WRONG_FORMAT = "The change you're trying to make to `rethinkdb.table_config` has the wrong format. "


class ShardConfig(TypedDict):
    nonvoting_replicas: list[str]
    primary_replica: str
    replicas: list[str]


class TableLayout(TypedDict):
    db: str
    id: str
    indexes: list[str]
    name: str
    primary_key: str
    shards: list[ShardConfig]
    write_hook: WriteHookRow | None


class TableConfigRow(TableLayout):
    """Adds those of `definition_fields` that the console reads."""

    durability: str
    write_acks: str
    expiry: NotRequired[ExpiryConfig]
    schema: NotRequired[str]


def table_config_row(registry: ServerRegistry, catalog: Catalog, table: Table, identifier_format: str = "name") -> Row:
    """A row of `table_config`, which is also the result of `config`."""
    return _config_row(_shard_config(registry, catalog, identifier_format), catalog, table, identifier_format)


def _shard_config(registry: ServerRegistry, catalog: Catalog, identifier_format: str) -> ShardConfig:
    """The replica placement, which is the same for every shard of every table."""
    servers = registry.servers(catalog)
    leader = next((server for server in servers if server.is_leader), None) or registry.own(catalog)
    return {
        "nonvoting_replicas": [server.identifier(identifier_format) for server in servers if not server.is_voter],
        "primary_replica": leader.identifier(identifier_format),
        "replicas": [server.identifier(identifier_format) for server in servers],
    }


def _config_row(shard: ShardConfig, catalog: Catalog, table: Table, identifier_format: str) -> Row:
    layout: TableLayout = {
        "db": database_identifier(catalog, table, identifier_format),
        "id": table.uuid,
        "indexes": sorted(table.indexes),
        "name": table.name,
        "primary_key": table.primary_key,
        "shards": [shard] * table.options.get("shards", 1),
        "write_hook": write_hook_row(table.write_hook),
    }
    return {**layout, **definition_fields(catalog, table)}


@dataclass(slots=True)
class RequestedConfig:
    """The configuration requested by a row. `database` is a UUID."""

    name: str
    database: str
    primary_key: str = "id"
    shards: int = 1
    settings: dict[str, Any] = field(default_factory=DEFAULT_SETTINGS.copy)
    constraints: Constraints = NO_CONSTRAINTS


class TableConfigTable:
    def __init__(self, registry: ServerRegistry) -> None:
        self._registry = registry

    def definition(self) -> SystemTable:
        return SystemTable("table_config", self._rows, self._row, self._write, is_listed=True, changes_catalog=True)

    def _rows(self, env: Env, identifier_format: str) -> Iterator[Row]:
        catalog = env.rows.catalog.snapshot()
        shard = _shard_config(self._registry, catalog, identifier_format)
        tables = paced(catalog.tables.values(), env.maybe_yield)
        return (_config_row(shard, catalog, table, identifier_format) for table in tables)

    def _row(self, env: Env, key: Any, identifier_format: str) -> Row | None:
        table = env.rows.catalog.tables_by_uuid.get(key) if key.__class__ is str else None
        return None if table is None else table_config_row(self._registry, env.rows.catalog, table, identifier_format)

    def _write(self, change: RowChange) -> Row | None:
        table = change.catalog.tables_by_uuid.get(change.key) if change.key.__class__ is str else None
        if table is not None:
            require_config(change.env, table.database, table.uuid)
            return self._change(change, table)
        if change.new is None:
            return None
        if not change.is_key_generated:
            raise ReqlOpFailedError(
                "There is no existing table with the given ID. To create a new table by inserting into "
                "`rethinkdb.table_config`, you must let the database generate the primary key automatically."
            )
        return self._create(change)

    def _change(self, change: RowChange, table: Table) -> Row | None:
        if change.new is None:
            change.effects.append(DropTable(table.table_id))
            return None
        config = self._read(change, table)
        if config.database != table.database:
            require_config(change.env, config.database)
        if config.primary_key != table.primary_key:
            raise ReqlOpFailedError("It's illegal to change a table's primary key")
        databases = change.catalog.databases_by_uuid
        is_moved = (config.database, config.name) != (table.database, table.name)
        if is_moved and config.name in databases[config.database].tables:
            new = f"{databases[config.database].name}.{config.name}"
            old = f"{databases[table.database].name}.{table.name}"
            raise ReqlOpFailedError(f"Can't rename table `{old}` to `{new}` because table `{new}` already exists.")
        current = {**DEFAULT_SETTINGS, "shards": 1, **table.options}
        current |= {"name": table.name, "database": table.database}
        requested = {"name": config.name, "database": config.database, **config.settings, "shards": config.shards}
        changes = {name: value for name, value in requested.items() if current[name] != value}
        if changes:
            change.effects.append(AlterTable(table.table_id, changes))
        change_constraints(change, table, config.constraints)
        return change.new

    def _create(self, change: RowChange) -> Row:
        config = self._read(change, None)
        require_config(change.env, config.database)
        database = change.catalog.databases_by_uuid[config.database]
        if config.name in database.tables:
            raise ReqlOpFailedError(f"Table `{database.name}.{config.name}` already exists.")
        options = {**config.settings, "shards": config.shards}
        table = Table(change.allocate_id(), change.key, database.uuid, config.name, config.primary_key, options)
        change.effects.append(
            CreateTable(table.table_id, table.uuid, database.uuid, table.name, table.primary_key, options)
        )
        return table_config_row(self._registry, change.catalog, table, change.identifier_format)

    def _read(self, change: RowChange, table: Table | None) -> RequestedConfig:
        assert change.new is not None
        with fields.error_prefix(WRONG_FORMAT):
            return self._parse_row(change, fields.FieldReader(change.new), table)

    def _parse_row(self, change: RowChange, row: fields.FieldReader, table: Table | None) -> RequestedConfig:
        name = row.read("name", fields.name, "table name")
        database = fields.database(row.require("db"), change.catalog, change.identifier_format)
        config = RequestedConfig(name, database.uuid)
        row.read("id", fields.uuid)
        if table is not None or "indexes" in row:
            _check_indexes(row.read("indexes", fields.set_of, fields.string), table)
        if table is not None or "primary_key" in row:
            config.primary_key = row.read("primary_key", fields.string)
        if table is not None or "shards" in row:
            config.shards = row.read("shards", self._shards, change)
        for setting, values in SETTINGS.items():
            if table is not None or setting in row:
                config.settings[setting] = _choice(row, setting, values)
        if table is not None or "write_hook" in row:
            _check_write_hook(row.require("write_hook"), table)
        config.constraints = parse_constraints(change, row, table)
        row.end()
        return config

    def _shards(self, given: Any, change: RowChange) -> int:
        servers = self._registry.servers(change.catalog)
        shards = fields.array_of(given, lambda shard: _check_shard(shard, servers, change.identifier_format))
        if not shards:
            raise ReqlOpFailedError("You must specify at least one shard.")
        if len(shards) > MAX_SHARDS:
            raise ReqlOpFailedError(f"Maximum number of shards is {MAX_SHARDS}.")
        return len(shards)


def _choice(row: fields.FieldReader, name: str, values: tuple[Any, ...]) -> Any:
    given = row.require(name)
    if given not in values:
        expected = " or ".join(map(d.print_datum, reversed(values)))
        raise ReqlOpFailedError(f"In `{name}`: Expected {expected}, got: {d.print_datum(given)}")
    return given


def _check_indexes(names: set[str], table: Table | None) -> None:
    if table is None and names:
        raise ReqlOpFailedError("The `indexes` field is read-only and can't be used to create indexes.")
    if table is not None and names != set(table.indexes):
        raise ReqlOpFailedError("The `indexes` field is read-only and can't be used to create or drop indexes.")


def _check_write_hook(given: Any, table: Table | None) -> None:
    if given != (None if table is None else write_hook_row(table.write_hook)):
        raise ReqlOpFailedError(
            "The `write_hook` field is read-only and can't be used to create or drop a write hook function."
        )


def _check_shard(shard: Any, servers: list[ClusterServer], identifier_format: str) -> None:
    row = fields.FieldReader(shard)
    replicas = row.read("replicas", _server_set, servers, identifier_format)
    if not replicas:
        raise ReqlOpFailedError("You must specify at least one replica for each shard.")
    nonvoting: set[str] = set()
    if "nonvoting_replicas" in row:
        nonvoting = row.read("nonvoting_replicas", _server_set, servers, identifier_format)
        if not nonvoting <= replicas:
            raise ReqlOpFailedError(
                "Every server listed in the `nonvoting_replicas` field must also appear in `replicas`."
            )
    primary = row.read("primary_replica", _server, servers, identifier_format)
    if primary.server_id not in replicas:
        raise ReqlOpFailedError(
            f"The server listed in the `primary_replica` field (`{primary.name}`) must also appear in `replicas`."
        )
    if primary.server_id in nonvoting:
        raise ReqlOpFailedError(f"The primary replica (`{primary.name}`) must not be a nonvoting replica.")
    row.end()


def _server_set(given: Any, servers: list[ClusterServer], identifier_format: str) -> set[str]:
    out = set()
    for server in fields.array_of(given, lambda item: _server(item, servers, identifier_format)):
        if server.server_id in out:
            raise ReqlOpFailedError(f"Server `{server.name}` is listed more than once.")
        out.add(server.server_id)
    return out


def _server(given: Any, servers: list[ClusterServer], identifier_format: str) -> ClusterServer:
    if identifier_format == "uuid":
        server_id = fields.uuid(given, "server ID")
        found = next((server for server in servers if server.server_id == server_id), None)
        if found is None:
            raise ReqlOpFailedError(f"There is no server with UUID `{server_id}`.")
        return found
    server_name = fields.name(given, "server name")
    found = next((server for server in servers if server.name == server_name), None)
    if found is None:
        raise ReqlOpFailedError(f"Server `{server_name}` does not exist or is not connected.")
    return found
