"""Describes a catalog effect for users, such as "dropped table shop.items".

Descriptions contain only names, never the contents of a system document such as a password.
"""

from typing import Final, NamedTuple

from rewinddb.model.catalog import Catalog, Database, Table
from rewinddb.model.documents import is_job
from rewinddb.model.log import effect_types
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import external_change, is_catalog_mark
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.table_definition import SCHEMA, IndexDefinition, TableDefinition

CREATED: Final = "created"
CHANGED: Final = "changed"
RENAMED: Final = "renamed"
DROPPED: Final = "dropped"
RESTORED: Final = "restored"

DATABASE: Final = "database"
TABLE: Final = "table"
INDEX: Final = "index"
WRITE_HOOK: Final = "write hook"
DERIVED_COLLECTIONS: Final = frozenset(
    {
        "backup_log",
        "dropped_rights",
        "table_lineage",
        "lineage_derivation",
        "expected_constraints",
        "expected_schemas",
        "unique_audit",
        "kept_tables",
        "protected_history",
    }
)
"""The collections whose changes are not reported."""


class CatalogChange(NamedTuple):
    """A description of one catalog change.

    Attributes:
        what: DATABASE, TABLE, INDEX, WRITE_HOOK, SCHEMA, or the system table in which a row changed.
        name: The object's name; the new one after a rename.
        definition: That of a dropped index, if it can be created again. Only `ChangeDescriber` sets it.
    """

    change: str
    what: str
    name: str
    definition: IndexDefinition | None = None


class ChangeDescriber:
    """Describes the effects of one log entry, in which an index loses its constraints before it is dropped."""

    def __init__(self) -> None:
        self.changes: list[CatalogChange] = []
        self._before: dict[int, TableDefinition] = {}  # by table ID, as the entry found them

    def add(self, catalog: Catalog, effect: Effect) -> None:
        """Call with each catalog effect before it is applied."""
        if (change := describe_change(catalog, effect)) is None:
            return
        effect = effect_types.named(effect)
        if isinstance(effect, effect_types.AlterTable | effect_types.DropIndex) and effect.table_id not in self._before:
            self._before[effect.table_id] = TableDefinition.of(catalog.tables[effect.table_id])
        if isinstance(effect, effect_types.DropIndex):
            index = self._before[effect.table_id].indexes.get(change.name.split(".", 2)[2])
            is_failed_build = index and index.unique and index.unique.drops_index and index.unique.state != "ready"
            change = change._replace(definition=None if is_failed_build else index)
        elif change.what == INDEX:  # it takes the name of any index that the entry dropped
            self.changes = [one._replace(definition=None) if one.name == change.name else one for one in self.changes]
        self.changes.append(change)


def describe_change(catalog: Catalog, effect: Effect) -> CatalogChange | None:
    """Describes `effect`, given the catalog before it. None for hidden objects, such as unfinished restores."""
    effect = effect_types.named(effect)
    if isinstance(effect, effect_types.SystemEffect):
        return _describe_document(catalog, effect)
    if isinstance(effect, effect_types.DatabaseEffect):
        return _describe_database(catalog, effect)
    if isinstance(effect, effect_types.CreateTable):
        home = catalog.databases_by_uuid.get(effect.database)
        if home is None or is_scratch(home):
            return None
        return CatalogChange(CREATED, TABLE, f"{home.name}.{effect.name}")
    assert isinstance(effect, effect_types.TableEffect)
    table = catalog.tables.get(effect.table_id)
    return None if table is None else _describe_table(catalog, table, effect)


def _describe_document(catalog: Catalog, effect: effect_types.SystemEffect) -> CatalogChange | None:
    collection, key = effect.collection, effect.key
    if is_catalog_mark(effect):
        done = external_change(effect)
        return CatalogChange(done[0], done[1], done[2]) if done else None
    if collection in DERIVED_COLLECTIONS:
        return None
    before = catalog.documents(collection).get(key)
    change = DROPPED if isinstance(effect, effect_types.DeleteSystem) else CREATED if before is None else CHANGED
    document = effect.document if isinstance(effect, effect_types.PutSystem) else before or {}
    if change == CHANGED and is_job(document) and collection != "undos":
        return None  # a job records its state beside its effect. That of an undo is the only sign that it ran
    if is_job(document) and document.get("dry_run") and collection != "undos":
        return None  # a preview changes nothing
    name = document.get("name")
    return CatalogChange(change, collection, name if isinstance(name, str) and name else key)


def _describe_database(catalog: Catalog, effect: effect_types.DatabaseEffect) -> CatalogChange | None:
    database = catalog.databases_by_uuid.get(effect.uuid)
    if isinstance(effect, effect_types.CreateDatabase):
        return None if is_scratch(Database(effect.uuid, effect.name)) else CatalogChange(CREATED, DATABASE, effect.name)
    if database is None or is_scratch(database):
        return None
    if isinstance(effect, effect_types.RenameDatabase):
        return CatalogChange(RENAMED, DATABASE, effect.name)
    return CatalogChange(DROPPED, DATABASE, database.name)


def _describe_table(catalog: Catalog, table: Table, effect: effect_types.TableEffect) -> CatalogChange | None:
    home = catalog.databases_by_uuid[table.database]
    name = f"{home.name}.{table.name}"
    if isinstance(effect, effect_types.AlterTable):
        changes = effect.changes
        if SCHEMA in changes:
            change = DROPPED if changes[SCHEMA] is None else CHANGED if table.options.get(SCHEMA) else CREATED
            return CatalogChange(change, SCHEMA, name)
        if "name" not in changes and "database" not in changes:
            return CatalogChange(CHANGED, TABLE, name)
        new_home = catalog.databases_by_uuid.get(changes.get("database", table.database), home)
        new_name = f"{new_home.name}.{changes.get('name', table.name)}"
        return CatalogChange(RESTORED if is_scratch(home) else RENAMED, TABLE, new_name)
    if is_scratch(home):
        return None
    if isinstance(effect, effect_types.DropTable):
        return CatalogChange(DROPPED, TABLE, name)
    if isinstance(effect, effect_types.SetWriteHook):
        change = DROPPED if effect.hook is None else CREATED if table.write_hook is None else CHANGED
        return CatalogChange(change, WRITE_HOOK, name)
    if isinstance(effect, effect_types.CreateIndex):
        return CatalogChange(CREATED, INDEX, f"{name}.{effect.name}")
    assert isinstance(effect, effect_types.IndexEffect)
    index = next((index for index in table.indexes.values() if index.index_id == effect.index_id), None)
    if index is None:
        return None
    if isinstance(effect, effect_types.RenameIndex):
        return CatalogChange(RENAMED, INDEX, f"{name}.{effect.name}")
    return CatalogChange(DROPPED, INDEX, f"{name}.{index.name}")
