"""The catalog: the databases, tables, indexes and system documents that exist at one log index.

Invariant: every change is the result of `apply`, one effect at a time, so every server and every restore gets the same
catalog. Storage keys use short numeric IDs (`table_id`, `index_id`); drivers see UUIDs.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, cast

import msgspec

from rewinddb.model.log.effect import Effect, Kind
from rewinddb.model.log.effect_types import KeepTable, named

DEFAULT_DB: Final = "test"  # of a query without the run option `db`
MAX_REPLAYED_EFFECTS: Final = 512  # after more changes, the next snapshot copies all tables


@dataclass(slots=True)
class Index:
    """A secondary index. `definition`: {"function": term tree as JSON, "multi": bool, "geo": bool}."""

    index_id: int
    name: str
    definition: dict[str, Any]


@dataclass(slots=True)
class Table:
    """A table's identity and settings. `options` holds durability, write_acks, shards, replicas and the like."""

    table_id: int
    uuid: str
    database: str
    name: str
    primary_key: str
    options: dict[str, Any]
    indexes: dict[str, Index] = field(default_factory=dict)
    write_hook: dict[str, Any] | None = None

    def copy(self) -> Table:
        """Shares the options, the hook and the definitions of indexes, which are never modified."""
        indexes = {name: Index(index.index_id, name, index.definition) for name, index in self.indexes.items()}
        return Table(
            self.table_id, self.uuid, self.database, self.name, self.primary_key, self.options, indexes, self.write_hook
        )


@dataclass(slots=True)
class Database:
    uuid: str
    name: str
    tables: dict[str, Table] = field(default_factory=dict)


class KeptTable(msgspec.Struct, frozen=True):
    """A dropped table whose rows are still stored (`model/kept_tables`).

    Attributes:
        table, database_name: as they were just before the drop. That database may be gone.
        log_index, time_ms: of the drop.
        row_bytes: an estimate.
    """

    table: Table
    database_name: str
    log_index: int
    time_ms: int
    row_bytes: int

    @property
    def name(self) -> str:
        return f"{self.database_name}.{self.table.name}"

    def keep_effect(self) -> Effect:
        return KeepTable(self.table.table_id, msgspec.to_builtins(self, builtin_types=(bytes,)))


class Catalog:
    """The catalog at one log index. `next_id` is above every ID ever given to a table or index."""

    def __init__(self) -> None:
        self.databases: dict[str, Database] = {}  # by name
        self.databases_by_uuid: dict[str, Database] = {}
        self.tables: dict[int, Table] = {}
        self.tables_by_uuid: dict[str, Table] = {}
        self.kept: dict[int, KeptTable] = {}  # by table ID; these are not in `tables`
        self.index_tables: dict[int, int] = {}  # index ID -> table ID
        self.system: dict[str, dict[str, dict[str, Any]]] = {}  # collection -> key -> document
        self.next_id = 1
        self.compiled_hooks: dict[int, Any] = {}  # cache of compiled write hooks by table ID; cleared with the hook
        self.revision = 0  # incremented on every change, to invalidate compiled queries
        self._snapshot: Catalog | None = None
        self._since_snapshot: list[Effect] = []
        self._derived: dict[object, tuple[int, object]] = {}  # function -> (revision, its result)

    def take_over(self, other: Catalog) -> None:
        """Replaces the contents by those of `other`, which must not be used again. The dicts keep their identity."""
        for name in ("databases", "databases_by_uuid", "tables", "tables_by_uuid", "kept", "index_tables", "system"):
            getattr(self, name).clear()
            getattr(self, name).update(getattr(other, name))
        self.compiled_hooks.clear()
        self.next_id, self._snapshot = other.next_id, None
        self.revision += 1

    def documents(self, collection: str) -> dict[str, dict[str, Any]]:
        """The system documents of a collection by key; empty if there are none."""
        return self.system.get(collection, {})

    def name_of(self, table: Table) -> str:
        """The name of a live or kept table, as `database.table`."""
        return f"{self.database_name(table)}.{table.name}"

    def database_name(self, table: Table) -> str:
        kept = self.kept.get(table.table_id)
        return self.databases_by_uuid[table.database].name if kept is None else kept.database_name

    @property
    def stored_tables(self) -> dict[int, Table]:
        """The live and the kept tables by ID, for code that copies or checks a whole state."""
        return self.tables | {table_id: kept.table for table_id, kept in self.kept.items()}

    def stored_table(self, table_id: int) -> Table:
        """A live or kept table. Raises KeyError."""
        return self.tables.get(table_id) or self.kept[table_id].table

    def index(self, index_id: int) -> tuple[Table, Index]:
        """An index with its table. Raises KeyError."""
        table = self.tables[self.index_tables[index_id]]
        return table, next(index for index in table.indexes.values() if index.index_id == index_id)

    def derived[T](self, compute: Callable[[Catalog], T]) -> T:
        """Returns `compute(self)`, calling it once per revision. It must be a module's function that does not yield."""
        known = self._derived.get(compute)
        if known is None or known[0] != self.revision:
            known = self._derived[compute] = self.revision, compute(self)
        return cast(T, known[1])

    def snapshot(self) -> Catalog:
        """The present state, which must not be modified. It shares unchanged tables with the previous snapshot."""
        if self._snapshot is None:
            self._snapshot = fork = _Fork(self)
            fork.unshare()
        elif self._since_snapshot:
            self._snapshot = _Fork(self._snapshot)
            for effect in self._since_snapshot:
                self._snapshot.apply(effect)
        self._since_snapshot.clear()
        return self._snapshot

    def fork(self) -> Catalog:
        """A copy to which other effects may be applied."""
        return _Fork(self.snapshot())

    def copy_documents(self, fork: Catalog, document_effect_count: int) -> None:
        """Copies the system documents of a fork, which is much faster than applying their effects again.

        The fork must have had the same effects as this catalog, plus `document_effect_count` on system documents. It
        becomes the next snapshot, so it must get no others.
        """
        self.revision += document_effect_count
        assert fork.revision == self.revision
        self.system.update({name: documents.copy() for name, documents in fork.system.items()})
        self._snapshot = fork
        self._since_snapshot.clear()

    def apply(self, effect: Effect) -> None:
        """Applies one catalog effect. Row effects must not be passed."""
        handler = _HANDLERS.get(effect[0]) or _HANDLERS[named(effect).kind]  # `named` reports an unknown kind
        handler(self, *effect[1:])
        self.revision += 1
        if self._snapshot is not None:
            self._since_snapshot.append(effect)
            if len(self._since_snapshot) > MAX_REPLAYED_EFFECTS:
                self._snapshot = None

    # Effects modify only what these three return.

    def _own_database(self, uuid: str) -> Database:
        return self.databases_by_uuid[uuid]

    def _own_table(self, table_id: int) -> Table:
        return self.tables[table_id]

    def _own_collection(self, name: str) -> dict[str, dict[str, Any]]:
        return self.system.setdefault(name, {})

    def _create_database(self, uuid: str, name: str) -> None:
        database = Database(uuid, name)
        self.databases[name] = database
        self.databases_by_uuid[uuid] = database

    def _drop_database(self, uuid: str) -> None:
        database = self.databases_by_uuid.pop(uuid, None)
        if database is not None:
            for table in list(database.tables.values()):
                self._drop_table(table.table_id)
            self.databases.pop(database.name, None)

    def _rename_database(self, uuid: str, name: str) -> None:
        database = self._own_database(uuid)
        self.databases.pop(database.name, None)
        database.name = name
        self.databases[name] = database

    def _create_table(
        self, table_id: int, uuid: str, database: str, name: str, primary_key: str, options: dict[str, Any]
    ) -> None:
        table = Table(table_id, uuid, database, name, primary_key, dict(options))
        self.tables[table_id] = table
        self.tables_by_uuid[uuid] = table
        self._own_database(database).tables[name] = table
        self.next_id = max(self.next_id, table_id + 1)

    def _drop_table(self, table_id: int) -> None:
        table = self.tables.pop(table_id, None)
        self.compiled_hooks.pop(table_id, None)
        if table is not None:
            self.tables_by_uuid.pop(table.uuid, None)
            for index in table.indexes.values():
                self.index_tables.pop(index.index_id, None)
            if table.database in self.databases_by_uuid:
                self._own_database(table.database).tables.pop(table.name, None)

    def _keep_table(self, table_id: int, record: dict[str, Any]) -> None:
        """Also recreates a kept table in a catalog that is being loaded, where there is nothing to drop."""
        self._drop_table(table_id)
        self.kept[table_id] = msgspec.convert(record, KeptTable, builtin_types=(bytes,))

    def _revive_table(self, table_id: int, *fields: Any) -> None:
        self._create_table(table_id, *fields)
        for index in self.kept.pop(table_id).table.indexes.values():
            self._create_index(table_id, index.index_id, index.name, index.definition)
        self.next_id += 1  # as for any new table, so that the IDs show the order in which tables appeared

    def _release_table(self, table_id: int) -> None:
        del self.kept[table_id]

    def _alter_table(self, table_id: int, changes: dict[str, Any]) -> None:
        table = self._own_table(table_id)
        changes = dict(changes)
        del self._own_database(table.database).tables[table.name]
        table.name = changes.pop("name", table.name)
        table.database = changes.pop("database", table.database)
        self._own_database(table.database).tables[table.name] = table
        table.options = {**table.options, **changes}

    def _set_write_hook(self, table_id: int, hook: dict[str, Any] | None) -> None:
        self._own_table(table_id).write_hook = hook
        self.compiled_hooks.pop(table_id, None)

    def _create_index(self, table_id: int, index_id: int, name: str, definition: dict[str, Any]) -> None:
        self._own_table(table_id).indexes[name] = Index(index_id, name, dict(definition))
        self.index_tables[index_id] = table_id
        self.next_id = max(self.next_id, index_id + 1)

    def _drop_index(self, table_id: int, index_id: int) -> None:
        indexes = self._own_table(table_id).indexes
        for name, index in list(indexes.items()):
            if index.index_id == index_id:
                del indexes[name]
                self.index_tables.pop(index_id, None)

    def _rename_index(self, table_id: int, index_id: int, name: str) -> None:
        indexes = self._own_table(table_id).indexes
        for old_name, index in list(indexes.items()):
            if index.index_id == index_id:
                del indexes[old_name]
                index.name = name
                indexes[name] = index

    def _put_system(self, collection: str, key: str, document: dict[str, Any]) -> None:
        self._own_collection(collection)[key] = document

    def _delete_system(self, collection: str, key: str) -> None:
        if key in self.documents(collection):
            del self._own_collection(collection)[key]


class _Fork(Catalog):
    """A copy that shares each database, table and collection with `base` until it modifies it."""

    def __init__(self, base: Catalog) -> None:
        super().__init__()
        self.databases, self.databases_by_uuid = base.databases.copy(), base.databases_by_uuid.copy()
        self.tables, self.tables_by_uuid = base.tables.copy(), base.tables_by_uuid.copy()
        self.index_tables, self.system = base.index_tables.copy(), base.system.copy()
        self.next_id, self.revision, self.kept = base.next_id, base.revision, base.kept.copy()
        self._owned: set[int | str] = set()  # table IDs and database UUIDs
        self._owned_collections: set[str] = set()

    def unshare(self) -> None:
        """Copies everything, so that `base` may change."""
        for uuid in self.databases_by_uuid:
            self._own_database(uuid)
        for table_id in self.tables:
            self._own_table(table_id)
        for name in self.system:
            self._own_collection(name)

    def _own_database(self, uuid: str) -> Database:
        database = self.databases_by_uuid[uuid]
        if uuid not in self._owned:
            self._owned.add(uuid)
            shared, database = database, Database(uuid, database.name, database.tables.copy())
            self.databases_by_uuid[uuid] = database
            if self.databases.get(database.name) is shared:
                self.databases[database.name] = database
        return database

    def _own_table(self, table_id: int) -> Table:
        table = self.tables[table_id]
        if table_id not in self._owned:
            self._owned.add(table_id)
            shared, table = table, table.copy()
            self.tables[table_id] = self.tables_by_uuid[table.uuid] = table
            if (siblings := self._own_database(table.database).tables).get(table.name) is shared:
                siblings[table.name] = table
        return table

    def _own_collection(self, name: str) -> dict[str, dict[str, Any]]:
        if name not in self._owned_collections:
            self._owned_collections.add(name)
            self.system[name] = self.documents(name).copy()
        return self.system[name]


_HANDLERS: Final[dict[object, Callable[..., None]]] = {
    Kind.CREATE_DATABASE: Catalog._create_database,
    Kind.DROP_DATABASE: Catalog._drop_database,
    Kind.RENAME_DATABASE: Catalog._rename_database,
    Kind.CREATE_TABLE: Catalog._create_table,
    Kind.DROP_TABLE: Catalog._drop_table,
    Kind.KEEP_TABLE: Catalog._keep_table,
    Kind.REVIVE_TABLE: Catalog._revive_table,
    Kind.RELEASE_TABLE: Catalog._release_table,
    Kind.ALTER_TABLE: Catalog._alter_table,
    Kind.SET_WRITE_HOOK: Catalog._set_write_hook,
    Kind.CREATE_INDEX: Catalog._create_index,
    Kind.DROP_INDEX: Catalog._drop_index,
    Kind.RENAME_INDEX: Catalog._rename_index,
    Kind.PUT_SYSTEM: Catalog._put_system,
    Kind.DELETE_SYSTEM: Catalog._delete_system,
}
