"""Remembers which constraints each table should have, so that a loss which nobody requested can be reported.

Earlier releases restore a table without its constraints, and RethinkDB's tools drop an index and create it again
without them. Neither touches this record, which is kept by table name. A constraint is lost if the record has it, and
the table has not, although it has the index that the constraint needs.

Invariant: a request that lifts a constraint updates the record in the same log entry. Additions may follow later.
"""

from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import NO_CONSTRAINTS, all_constraints, constrained_tables, schema_of
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.table_definition import TableDefinition, constraint_names

MAX_DROPPED: Final = 1000  # records of tables that no longer exist


class Expected(Document, frozen=True, kw_only=True):
    """Constraints by the names of their indexes. `uuid` is the table's."""

    uuid: str = ""
    unique: tuple[str, ...] = ()
    expiry: str | None = None
    has_schema: bool = False

    @classmethod
    def of(cls, definition: TableDefinition, uuid: str) -> Expected:
        """Omits unique indexes that are still being built, since that may fail."""
        ready = (name for name, index in definition.indexes.items() if index.unique and index.unique.state == "ready")
        return cls(
            uuid=uuid, unique=tuple(sorted(ready)), expiry=definition.expiry_index, has_schema=bool(definition.schema)
        )

    @property
    def names(self) -> list[str]:
        return constraint_names(self.unique, self.expiry, self.has_schema)

    def plus(self, other: Expected) -> Expected:
        unique = tuple(sorted({*self.unique, *other.unique}))
        expiry, has_schema = other.expiry or self.expiry, other.has_schema or self.has_schema
        return Expected(uuid=other.uuid, unique=unique, expiry=expiry, has_schema=has_schema)

    def minus(self, other: Expected) -> Expected:
        unique = tuple(name for name in self.unique if name not in other.unique)
        expiry = None if self.expiry == other.expiry else self.expiry
        return replace(self, unique=unique, expiry=expiry, has_schema=self.has_schema and not other.has_schema)


NOTHING: Final = Expected()
EXPECTED: Final = Collection("expected_constraints", Expected)
EXPECTED_SCHEMAS: Final = Collection("expected_schemas", Expected)  # apart, since version 0.3 rewrites the other


def expected_of(catalog: Catalog, table_name: str) -> Expected:
    others, schema = EXPECTED.get(catalog, table_name), EXPECTED_SCHEMAS.get(catalog, table_name)
    return schema.plus(others) if schema and others else schema or others or NOTHING


def _recorded_names(catalog: Catalog) -> list[str]:
    return list(catalog.documents(EXPECTED.name) | catalog.documents(EXPECTED_SCHEMAS.name))


def expect_effects(catalog: Catalog, table_name: str, expected: Expected) -> list[Effect]:
    """Replaces the record of a table; no effects if it stays the same."""
    effects = []
    for collection, part in (
        (EXPECTED, replace(expected, has_schema=False)),
        (EXPECTED_SCHEMAS, Expected(uuid=expected.uuid, has_schema=expected.has_schema)),
    ):
        before = collection.get(catalog, table_name)
        if part.names and part != before:
            effects.append(collection.put(catalog, table_name, part))
        elif not part.names and before is not None:
            effects.append(collection.delete(table_name))
    return effects


def change_effects(
    catalog: Catalog, table: Table, lifted: Expected = NOTHING, added: Expected = NOTHING
) -> list[Effect]:
    """Records what a request does to the constraints of a table."""
    name = catalog.name_of(table)
    return expect_effects(catalog, name, expected_of(catalog, name).minus(lifted).plus(replace(added, uuid=table.uuid)))


def lost_constraints(catalog: Catalog, table: Table) -> Expected:
    expected = expected_of(catalog, catalog.name_of(table))
    if expected is NOTHING or _is_renamed(catalog, catalog.name_of(table), expected):
        return NOTHING
    definition = TableDefinition.of(table)
    plain = definition.indexes.keys() - definition.unique_indexes
    has_lost_expiry = expected.expiry in definition.indexes and definition.expiry_index is None
    unique = tuple(name for name in expected.unique if name in plain)
    return replace(
        expected,
        unique=unique,
        expiry=expected.expiry if has_lost_expiry else None,
        has_schema=expected.has_schema and not definition.schema,
    )


def tables_with_losses(catalog: Catalog) -> list[tuple[str, Expected]]:
    return catalog.derived(_tables_with_losses)


def _tables_with_losses(catalog: Catalog) -> list[tuple[str, Expected]]:
    tables = ((name, _table_named(catalog, name)) for name in _recorded_names(catalog))
    differing = ((name, table) for name, table in tables if table and not _matches_record(catalog, name, table))
    return [(name, lost) for name, table in differing if (lost := lost_constraints(catalog, table)).names]


def _matches_record(catalog: Catalog, name: str, table: Table) -> bool:
    """Whether a table has exactly its recorded constraints, as nearly all have. It builds no `TableDefinition`."""
    expected, constraints = expected_of(catalog, name), all_constraints(catalog).get(table.table_id, NO_CONSTRAINTS)
    names = {index.index_id: index.name for index in table.indexes.values()}
    unique = [names[one.index_id] for one in constraints.unique_indexes or () if one.state == "ready"]
    return (
        expected.uuid == table.uuid
        and expected.unique == tuple(sorted(unique))
        and expected.expiry == (constraints.expiry and names[constraints.expiry.index_id])
        and expected.has_schema == bool(schema_of(table))
    )


def catch_up_effects(catalog: Catalog, maybe_yield: MaybeYield = never_yield) -> list[Effect]:
    """Adds the constraints that the records lack, as after an upgrade or a rename, and prunes the records."""
    stored = {name: expected_of(catalog, name) for name in paced(_recorded_names(catalog), maybe_yield)}
    records = {name: one for name, one in stored.items() if not _is_renamed(catalog, name, one)}
    for name in [name for name in records if _table_named(catalog, name) is None][:-MAX_DROPPED]:
        del records[name]
    for table in paced(constrained_tables(catalog), maybe_yield):
        if _matches_record(catalog, name := catalog.name_of(table), table):
            continue
        if (present := Expected.of(TableDefinition.of(table), table.uuid)).names:
            records[name] = records.get(name, NOTHING).plus(present)
    records = dict.fromkeys(stored, NOTHING) | records
    return [effect for name in paced(records, maybe_yield) for effect in expect_effects(catalog, name, records[name])]


def _is_renamed(catalog: Catalog, name: str, expected: Expected) -> bool:
    table = catalog.tables_by_uuid.get(expected.uuid)
    return table is not None and catalog.name_of(table) != name


def _table_named(catalog: Catalog, name: str) -> Table | None:
    database_name, _, table_name = name.partition(".")
    database = catalog.databases.get(database_name)
    return None if database is None else database.tables.get(table_name)
