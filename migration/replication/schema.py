"""Computes the effects that make the local catalog mirror the source's databases, tables, indexes and write hooks.

Other local tables are not affected unless `--replace` adopts them. Replicated tables are changed or dropped only while
the source is still the same cluster: an emptied server at the same address must not empty them.
"""

import hashlib
import logging
from base64 import b64decode
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from rewinddb.migration.replication.documents import (
    NEVER_IN_SYNC,
    PER_TABLE,
    REPLICATED_TABLES,
    SOURCES,
    SYNC_STATES,
    ReplicaDocument,
    replicas,
    stored_source,
)
from rewinddb.migration.replication.worker.messages import SourceCatalog, TableSchema
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.expected_constraints import NOTHING, expect_effects
from rewinddb.model.log import effect_types
from rewinddb.model.log.effect import Effect
from rewinddb.model.rethinkdb import function_blob
from rewinddb.model.selection import NAME
from rewinddb.model.table_definition import TableDefinition, lift_effects
from rewinddb.reql.compilation.index_functions import compile_function

log = logging.getLogger("rewinddb.server")


class SourceIdentityChanged(RewindError):
    """The source has none of the databases and servers that it had."""


class SchemaSync:
    """Plans one catalog change. `problems` has what cannot be replicated, by table ID at the source."""

    def __init__(self, catalog: Catalog, next_id: Callable[[], int], source_id: str, source: SourceCatalog) -> None:
        self.effects: list[Effect] = []
        self.problems: dict[str, str] = {}
        self._catalog = catalog
        self._next_id = next_id
        self._source = source
        self._document = stored_source(catalog, source_id)
        self._links = REPLICATED_TABLES.all(catalog)
        self._databases = {name: database.uuid for name, database in catalog.databases.items()}
        self._taken = {(table.database, table.name) for table in catalog.tables.values()}

    def plan(self) -> None:
        """Fills in `effects` and `problems`. Raises SourceIdentityChanged."""
        source, local = self._source, replicas(self._catalog)
        self._check_identity()
        self._create_databases()
        existing = set(source.all_tables)
        selected = {table.id for table in (*source.tables, *source.unavailable)}
        for key in self._links:
            if key not in existing:
                self._drop(key, local.get(key))
            elif key not in selected and not source.missing:  # a mistyped name must not detach a table
                self._detach(key, local.get(key))
        present = [(schema, local[schema.id]) for schema in source.tables if schema.id in local]
        self._rename(present)
        for schema, table in present:
            self._alter(schema, table, self._links[schema.id])
        for schema in source.tables:
            if schema.id not in local:
                self._create(schema)
        self._drop_databases()

    # -- databases

    def _check_identity(self) -> None:
        document, listed = self._document, self._source.all_databases
        connected, known = self._source.connected_servers, document.servers
        if document.databases and {*document.databases, *known}.isdisjoint([*listed, *connected]):
            raise SourceIdentityChanged(
                "The server at this address has none of the replicated databases: it belongs to another cluster, or "
                "has been emptied. The local tables are left unchanged.",
                "To replicate the new cluster, run `rewinddb replicate --stop` and start again.",
            )
        updated = replace(document, databases=sorted({*listed, *self._source.unlisted_databases}), replace=False)
        updated = replace(updated, servers=connected or document.servers)
        if updated != document:
            self.effects.append(SOURCES.put(self._catalog, document.id, updated))

    def _create_databases(self) -> None:
        for uuid, name in self._source.databases.items():
            if name in self._databases:
                continue
            old = self._catalog.databases_by_uuid.get(uuid)
            if old is None:
                self.effects.append(effect_types.CreateDatabase(uuid, name))
            else:
                self.effects.append(effect_types.RenameDatabase(uuid, name))
                del self._databases[old.name]
            self._databases[name] = uuid

    def _drop_databases(self) -> None:
        """Drops the databases that the source has dropped, unless they contain local tables."""
        for uuid in set(self._document.databases) - {*self._source.all_databases, *self._source.unlisted_databases}:
            if uuid in self._catalog.databases_by_uuid and not any(database == uuid for database, _ in self._taken):
                self.effects.append(effect_types.DropDatabase(uuid))

    # -- tables

    def _drop(self, key: str, table: Table | None) -> None:
        if table is not None:
            self.effects.append(effect_types.DropTable(table.table_id))
            self._taken.discard((table.database, table.name))
        self._detach(key, table)

    def _detach(self, key: str, table: Table | None) -> None:
        """Turns a replica into an ordinary table."""
        if table is not None:
            self.effects += [collection.delete(str(table.table_id)) for collection in PER_TABLE]
        self.effects.append(REPLICATED_TABLES.delete(key))

    def _rename(self, present: list[tuple[TableSchema, Table]]) -> None:
        """Renames through temporary names, because tables may have swapped theirs."""
        moved = [
            (schema, table)
            for schema, table in present
            if (self._databases[schema.db], schema.name) != (table.database, table.name)
        ]
        for _, table in moved:
            self._taken.discard((table.database, table.name))
            self.effects.append(effect_types.AlterTable(table.table_id, {"name": f"renamed_{table.table_id}"}))
        for schema, table in moved:
            database, name = self._databases[schema.db], schema.name
            if (database, name) in self._taken:
                self.problems[schema.id] = _name_conflict(name)
                database, name = table.database, table.name
            if (database, name) not in self._taken:
                self._taken.add((database, name))
                self.effects.append(effect_types.AlterTable(table.table_id, {"database": database, "name": name}))

    def _alter(self, schema: TableSchema, table: Table, link: ReplicaDocument) -> None:
        settings = schema.settings
        if any(table.options.get(name) != value for name, value in settings.items()):
            self.effects.append(effect_types.AlterTable(table.table_id, settings))
        if lifting := lift_effects(table):  # a former local table must accept and keep the source's rows
            lifted = " and ".join(TableDefinition.of(table).constraints)
            log.warning("%s becomes a replica, which lifts %s", self._catalog.name_of(table), lifted)
            self.effects += lifting
        index_ids = {name: index.index_id for name, index in table.indexes.items()}
        self._sync_functions(schema, table.table_id, index_ids, link)

    def _create(self, schema: TableSchema) -> None:
        database, name = self._databases[schema.db], schema.name
        if (database, name) in self._taken or not NAME.fullmatch(name):
            self._adopt(schema, self._local_table(database, name))
            return
        self._taken.add((database, name))
        uuid, table_id = schema.id, self._next_id()
        if uuid in self._catalog.tables_by_uuid:  # a former replica has it
            uuid = _derive_uuid(self._catalog, uuid)
        options = {**schema.settings, "shards": 1}
        self.effects.append(effect_types.CreateTable(table_id, uuid, database, name, schema.primary_key, options))
        self.effects.append(SYNC_STATES.put(self._catalog, str(table_id), NEVER_IN_SYNC))
        self._sync_functions(schema, table_id, {}, ReplicaDocument(source=self._document.id, table=uuid))

    def _local_table(self, database: str, name: str) -> Table | None:
        """Returns the table of this name, unless it is a replica."""
        found = self._catalog.databases_by_uuid.get(database)
        table = None if found is None else found.tables.get(name)
        return None if table is None or any(link.table == table.uuid for link in self._links.values()) else table

    def _adopt(self, schema: TableSchema, table: Table | None) -> None:
        """Turns a local table into the replica, if `replace` is set. The scan then corrects its rows."""
        if table is None or table.primary_key != schema.primary_key:
            self.problems[schema.id] = _name_conflict(schema.name)
            return
        lifted = " and ".join(TableDefinition.of(table).constraints)
        if not self._document.replace:
            hint = "Alternatively, `rewinddb replicate URL --replace` makes it the replica"
            hint += f", which lifts {lifted}." if lifted else "."
            self.problems[schema.id] = f"{_name_conflict(schema.name)} {hint}"
            return
        indexes = dict.fromkeys(table.indexes, "")
        for name in indexes.keys() & schema.indexes.keys():
            with suppress(RewindError, ReqlError):  # reported by `_sync_functions`
                if table.indexes[name].definition == _decode_function(schema.indexes[name], is_hook=False):
                    indexes[name] = function_digest(schema.indexes[name])
        hook = None if table.write_hook is None else ""
        self.effects.append(SYNC_STATES.put(self._catalog, str(table.table_id), NEVER_IN_SYNC))
        link = ReplicaDocument(source=self._document.id, table=table.uuid, indexes=indexes, write_hook=hook)
        self._alter(schema, table, link)

    def _sync_functions(
        self, schema: TableSchema, table_id: int, index_ids: Mapping[str, int], link: ReplicaDocument
    ) -> None:
        """Replaces the indexes and the write hook whose digests differ from those in `link`."""
        self.effects += expect_effects(self._catalog, f"{schema.db}.{schema.name}", NOTHING)
        faults = dict(link.faults)

        def decode(name: str, function: str) -> dict[str, Any] | None:
            faults.pop(name, None)
            try:
                return _decode_function(function, is_hook=not name)
            except (RewindError, ReqlError) as error:
                faults[name] = f"{f'Index `{name}`' if name else 'The write hook'} is not replicated: {error.message}"
                return None

        indexes = {name: function_digest(function) for name, function in schema.indexes.items()}
        for name, index_id in index_ids.items():
            if indexes.get(name) != link.indexes.get(name):
                self.effects.append(effect_types.DropIndex(table_id, index_id))
        for name, function in schema.indexes.items():
            if indexes[name] != link.indexes.get(name) and (definition := decode(name, function)) is not None:
                self.effects.append(effect_types.CreateIndex(table_id, self._next_id(), name, definition))
        hook = None if schema.write_hook is None else function_digest(schema.write_hook)
        if hook != link.write_hook:
            faults.pop("", None)
            definition = None if schema.write_hook is None else decode("", schema.write_hook)
            self.effects.append(effect_types.SetWriteHook(table_id, definition))
        remaining = {name: fault for name, fault in faults.items() if not name or name in indexes}
        if remaining:
            self.problems[schema.id] = " ".join(remaining.values())
        link = replace(link, indexes=indexes, write_hook=hook, faults=remaining, chosen=schema.chosen)
        if link != self._links.get(schema.id):
            self.effects.append(REPLICATED_TABLES.put(self._catalog, schema.id, link))


def function_digest(function: str) -> str:
    """Identifies an index function or write hook of the source, given in base64."""
    return hashlib.sha256(b64decode(function)).hexdigest()


def _decode_function(function: str, is_hook: bool) -> dict[str, Any]:
    """Returns the definition of a function in base64. Raises RewindError or ReqlError if it is unsupported."""
    raw = b64decode(function)
    blob = function_blob.decode_write_hook(raw) if is_hook else function_blob.decode_index_function(raw)
    compile_function(blob.func_term())
    return {"function": blob.func_term(), **({} if is_hook else {"multi": blob.multi, "geo": blob.geo})}


def _name_conflict(name: str) -> str:
    return f"There is already another table `{name}` here: rename or drop it."


def _derive_uuid(catalog: Catalog, uuid: str) -> str:
    """Returns an unused UUID, deterministically for a given catalog."""
    digest = hashlib.sha256(f"{uuid} {catalog.next_id}".encode()).hexdigest()
    return "-".join((digest[:8], digest[8:12], "4" + digest[13:16], "8" + digest[17:20], digest[20:32]))
