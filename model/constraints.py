"""Unique indexes, row expiry and schemas, as they are stored in a table's options.

The first two refer to indexes by ID, so they follow a rename and never pass to a new index of the same name. An option
that is not in use is absent or None.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, Literal

import msgspec
from msgspec.structs import replace

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable, DropIndex

UNIQUE: Final = "unique_indexes"  # the name of the option, and of the field of `table_config`
EXPIRY: Final = "expiry"  # likewise
SCHEMA: Final = "schema"  # likewise; it holds JSON text
_OPTIONS: Final = frozenset((UNIQUE, EXPIRY, SCHEMA))


class Unique(msgspec.Struct, frozen=True):
    """The requirement that no two rows have the same key in an index.

    Attributes:
        requested_at: The applied index at the request, which distinguishes it from later ones for the same index.
        drops_index: The index was created for this request, and is dropped if it has duplicates.
        state: Writes are checked from "checking" on. "ready" means that the older rows were checked as well.
    """

    index_id: int
    requested_at: int
    drops_index: bool = False
    state: Literal["building", "checking", "ready"] = "building"


class Expiry(msgspec.Struct, frozen=True):
    """Rows are deleted once their time in the index has passed."""

    index_id: int
    paused: bool = False


class Constraints(msgspec.Struct, frozen=True):
    """Those of one table that depend on its indexes. The fields are its options."""

    unique_indexes: tuple[Unique, ...] | None = None
    expiry: Expiry | None = None

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Constraints:
        """Raises msgspec.ValidationError for options that no server wrote."""
        return msgspec.convert(options, cls) if options.get(UNIQUE) or options.get(EXPIRY) else NO_CONSTRAINTS

    @property
    def unique(self) -> dict[int, Unique]:
        """By index ID."""
        return {one.index_id: one for one in self.unique_indexes or ()}

    @property
    def is_expiring(self) -> bool:
        return self.expiry is not None and not self.expiry.paused

    def with_unique(self, unique: Iterable[Unique]) -> Constraints:
        return replace(self, unique_indexes=tuple(unique) or None)

    def paused(self) -> Constraints:
        return self if self.expiry is None else replace(self, expiry=replace(self.expiry, paused=True))

    def moved(self, index_ids: Mapping[int, int]) -> Constraints:
        """Moves the constraints to other indexes, by old ID. Those of all other indexes are removed."""
        unique = [replace(one, index_id=index_ids[old]) for old, one in self.unique.items() if old in index_ids]
        expiry = None
        if self.expiry is not None and self.expiry.index_id in index_ids:
            expiry = replace(self.expiry, index_id=index_ids[self.expiry.index_id])
        return Constraints(tuple(unique) or None, expiry)

    def as_options(self) -> dict[str, Any]:
        return msgspec.json.decode(msgspec.json.encode(self), type=dict)

    def effects(self, table: Table) -> list[Effect]:
        """The effects that give `table` these constraints; none if it has them."""
        if self == Constraints.of(table.options):
            return []
        return [AlterTable(table.table_id, self.as_options())]


NO_CONSTRAINTS: Final = Constraints()


def constraints_of(table: Table) -> Constraints:
    """Omits those of an index that an earlier release has dropped."""
    stored = Constraints.of(table.options)
    if stored is NO_CONSTRAINTS:
        return stored
    present = {index.index_id: index.index_id for index in table.indexes.values()}
    has_expiry_index = stored.expiry is None or stored.expiry.index_id in present
    is_intact = has_expiry_index and stored.unique_indexes != () and stored.unique.keys() <= present.keys()
    return stored if is_intact else stored.moved(present)


def all_constraints(catalog: Catalog) -> Mapping[int, Constraints]:
    """Those of the `constrained_tables`, by table ID."""
    return catalog.derived(_all_constraints)


def _all_constraints(catalog: Catalog) -> dict[int, Constraints]:
    return {table.table_id: constraints_of(table) for table in constrained_tables(catalog)}


def constrained_tables(catalog: Catalog) -> list[Table]:
    """The tables that may have a unique index, row expiry or a schema."""
    return catalog.derived(_constrained_tables)


def _constrained_tables(catalog: Catalog) -> list[Table]:
    return [table for table in catalog.tables.values() if not _OPTIONS.isdisjoint(table.options)]


def schema_of(table: Table) -> str | None:
    """Raises msgspec.ValidationError for an option that no server wrote."""
    stored = table.options.get(SCHEMA)
    return None if stored is None else msgspec.convert(stored, str)


def schema_effects(table: Table, text: str | None) -> list[Effect]:
    """The effects that give `table` this schema; none if it has it."""
    return [] if text == schema_of(table) else [AlterTable(table.table_id, {SCHEMA: text})]


def indexes_by_id(table: Table) -> dict[int, Index]:
    return {index.index_id: index for index in table.indexes.values()}


def drop_index_effects(table: Table, index_id: int) -> list[Effect]:
    """Drops an index together with its constraints."""
    others = {one: one for one in indexes_by_id(table) if one != index_id}
    return [*constraints_of(table).moved(others).effects(table), DropIndex(table.table_id, index_id)]
