"""A catalog with the database `db`, changed as a server and its restores change it."""

from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Kind
from rewinddb.model.provenance import Source, copy_effect, with_provenance_effects
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID


class Tables:
    def __init__(self):
        self.catalog, self.log_index, self.uuids = Catalog(), 0, {}
        self.apply((Kind.CREATE_DATABASE, "d", "db"), (Kind.CREATE_DATABASE, SCRATCH_UUID, SCRATCH_NAME))

    def apply(self, *effects, is_recorded=True):
        """Without `is_recorded`, it writes as an earlier release does."""
        self.log_index += 1
        for effect in with_provenance_effects(self.catalog, list(effects)) if is_recorded else effects:
            self.catalog.apply(effect)

    def create(self, name, primary_key="id", database="d", uuid="", is_recorded=True):
        table_id = self.catalog.next_id
        self.uuids[table_id] = uuid = uuid or f"{id(self)}-{table_id}"
        self.apply((Kind.CREATE_TABLE, table_id, uuid, database, name, primary_key, {}), is_recorded=is_recorded)
        return table_id

    def drop(self, table_id):
        self.apply((Kind.DROP_TABLE, table_id))

    def rename(self, table_id, name):
        self.apply((Kind.ALTER_TABLE, table_id, {"name": name}))

    def restore(self, source_id, name, as_of=None, keeps_uuid=False, copied_after=None):
        """Restores a table under a name, replacing the table that has it. Returns the new ID."""
        catalog, as_of = self.catalog, as_of or self.log_index
        table_id = self.create(name, database=SCRATCH_UUID, uuid=self.uuids[source_id] if keeps_uuid else "")
        old = catalog.databases_by_uuid["d"].tables.get(name)
        source = Source.of(source_id, self.uuids[source_id], as_of, copied_after or self.log_index)
        self.apply(
            *([] if old is None else [(Kind.DROP_TABLE, old.table_id)]),
            (Kind.ALTER_TABLE, table_id, {"database": "d", "name": name}),
            copy_effect(catalog, catalog.tables[table_id], [source], old),
        )
        return table_id

    def restore_keys(self, source_id, table_id, *keys):
        source = Source.of(source_id, self.uuids[source_id], self.log_index, self.log_index, keys)
        self.apply(copy_effect(self.catalog, self.catalog.tables[table_id], [source]))
