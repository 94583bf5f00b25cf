"""Everything about a table except its name and rows, as one value that does not depend on any cluster's IDs.

Code that copies, compares or describes a table of a catalog uses `TableDefinition`, so that no property is left behind.
`dump` and `restore_into` have no catalog, and read these properties through a driver.
Only the code that enforces a constraint needs its stored form, `model/constraints`.
"""

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypedDict

from msgspec import Struct, field, msgpack
from msgspec.structs import replace

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import EXPIRY as EXPIRY
from rewinddb.model.constraints import SCHEMA as SCHEMA
from rewinddb.model.constraints import UNIQUE as UNIQUE
from rewinddb.model.constraints import Constraints, Expiry, Unique, constraints_of, schema_effects, schema_of
from rewinddb.model.features import ROW_EXPIRY, SCHEMAS, UNIQUE_INDEXES
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable, CreateIndex, CreateTable, SetWriteHook
from rewinddb.model.rethinkdb.function_blob import encode_index_function, from_func_term, normalized

MAX_SHARDS: Final = 64
SETTINGS: Final[Mapping[str, tuple[Any, ...]]] = {
    "write_acks": ("majority", "single"),
    "durability": ("hard", "soft"),
}
"""The options that are also fields of `table_config`, with their values, the default first."""
DEFAULT_SETTINGS: Final = {name: values[0] for name, values in SETTINGS.items()}
DUMPED_FIELDS: Final = (*SETTINGS, EXPIRY, SCHEMA)
"""The fields of `table_config` that a dump stores. It records uniqueness with each index."""


class GapPeriod(TypedDict):
    """When a replicated table was out of sync. `since` is None for the initial copy, and `until` if it is unknown."""

    since: str | None
    until: str | None


class ExpiryConfig(TypedDict):
    """The field `expiry` of `table_config`."""

    index: str
    paused: bool


class IndexDefinition(Struct, frozen=True):
    """A secondary index with its constraints. `stored` is `catalog.Index.definition`."""

    stored: Any
    unique: Unique | None = None
    expiry: Expiry | None = None

    @property
    def is_verified_unique(self) -> bool:
        return self.unique is not None and self.unique.state == "ready"

    def has_function_of(self, other: IndexDefinition) -> bool:
        mine, theirs = (msgpack.encode(one.stored, order="sorted") for one in (self, other))  # Python takes True for 1
        return mine == theirs or encoded_function(self.stored) == encoded_function(other.stored)


class TableDefinition(Struct, frozen=True, kw_only=True):
    """Replica placement is not part of it, since that belongs to a cluster."""

    primary_key: str = "id"
    settings: dict[str, Any] = field(default_factory=DEFAULT_SETTINGS.copy)
    shards: int = 1
    indexes: dict[str, IndexDefinition] = {}
    write_hook: Any = None
    schema: str | None = None

    @classmethod
    def of(cls, table: Table) -> TableDefinition:
        """Invalid settings get their defaults. Raises msgspec.ValidationError for constraints that no server wrote."""
        options, constraints = table.options, constraints_of(table)
        unique, expiry, shards = constraints.unique, constraints.expiry, options.get("shards")
        return cls(
            primary_key=table.primary_key,
            settings=DEFAULT_SETTINGS | valid_settings(options),
            shards=shards if isinstance(shards, int) and 1 <= shards <= MAX_SHARDS else 1,
            indexes={
                name: IndexDefinition(
                    index.definition,
                    unique.get(index.index_id),
                    expiry if expiry is not None and expiry.index_id == index.index_id else None,
                )
                for name, index in table.indexes.items()
            },
            write_hook=table.write_hook,
            schema=schema_of(table),
        )

    # -- describing it

    @property
    def unique_indexes(self) -> list[str]:
        return sorted(name for name, index in self.indexes.items() if index.unique is not None)

    @property
    def expiry_index(self) -> str | None:
        return next((name for name, index in self.indexes.items() if index.expiry is not None), None)

    @property
    def is_expiring(self) -> bool:
        return any(index.expiry is not None and not index.expiry.paused for index in self.indexes.values())

    @property
    def features(self) -> list[str]:
        """The gated features that the table depends on."""
        uses = {
            UNIQUE_INDEXES: bool(self.unique_indexes),
            ROW_EXPIRY: self.expiry_index is not None,
            SCHEMAS: bool(self.schema),
        }
        return [feature for feature, is_used in uses.items() if is_used]

    @property
    def constraints(self) -> list[str]:
        """Its constraints, in words."""
        return constraint_names(self.unique_indexes, self.expiry_index, bool(self.schema))

    def config_fields(self) -> dict[str, Any]:
        """Its settings, and the constraints in use, as fields of `table_config`."""
        fields = dict(self.settings)
        if names := self.unique_indexes:
            fields[UNIQUE] = names
        for name, index in self.indexes.items():
            if index.expiry is not None:
                fields[EXPIRY] = ExpiryConfig(index=name, paused=index.expiry.paused)
        return fields | ({SCHEMA: self.schema} if self.schema else {})

    def lifted_by(self, successor: TableDefinition) -> list[str]:
        """Names the constraints that end if `successor` takes the table's place.

        A constraint lasts while an index with the same function has it, under any name. A schema ends if the
        successor's is different.
        """
        unique, expiry = [], None
        for name, index in sorted(self.indexes.items()):
            if index.unique is None and index.expiry is None:
                continue
            copies = [one for one in successor.indexes.values() if one.has_function_of(index)]
            if index.is_verified_unique and not any(one.is_verified_unique for one in copies):
                unique.append(name)
            if index.expiry is not None and all(one.expiry is None for one in copies):
                expiry = name
        if self.schema and successor.schema not in (None, self.schema):
            return [*constraint_names(unique, expiry), "its present schema"]
        return constraint_names(unique, expiry, bool(self.schema and not successor.schema))

    # -- copying it

    def create_effect(self, table_id: int, uuid: str, database: str, name: str) -> Effect:
        """The first step of a copy: a table that accepts any rows."""
        return CreateTable(table_id, uuid, database, name, self.primary_key, self.options)

    @property
    def options(self) -> dict[str, Any]:
        """The `Table.options` of a new copy, which has no constraints yet."""
        return {**self.settings, "shards": self.shards}

    def index_effects(self, table_id: int, allocate_id: Callable[[], int]) -> list[Effect]:
        """The second step, which is cheaper after the rows."""
        return [CreateIndex(table_id, allocate_id(), name, index.stored) for name, index in self.indexes.items()]

    def finish_effects(self, copy: Table, database: str, name: str) -> list[Effect]:
        """The last step, which gives `copy` its name, constraints and write hook. Its expiry is paused."""
        unique, expiry = [], None
        for index_name, index in self.indexes.items():
            index_id = copy.indexes[index_name].index_id
            if index.unique is not None:
                unique.append(replace(index.unique, index_id=index_id))
            if index.expiry is not None:
                expiry = replace(index.expiry, index_id=index_id, paused=True)
        options = Constraints(tuple(unique) or None, expiry).as_options() if unique or expiry else {}
        effects: list[Effect] = [AlterTable(copy.table_id, {"database": database, "name": name} | options)]
        if self.write_hook is not None:
            effects.append(SetWriteHook(copy.table_id, self.write_hook))
        return effects + schema_effects(copy, self.schema)


def encoded_function(stored: Mapping[str, Any]) -> bytes:
    """Encodes a `catalog.Index.definition` so that it equals that of a copy, whatever its variables are called."""
    function = normalized(stored)["function"]
    return encode_index_function(from_func_term(function, bool(stored.get("multi")), bool(stored.get("geo"))))


def valid_settings(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Picks the settings from a table's options, or from the fields of its configuration."""
    return {name: fields[name] for name, values in SETTINGS.items() if fields.get(name) in values}


def dumped_fields(config: Mapping[str, Any]) -> dict[str, Any]:
    return {name: config[name] for name in DUMPED_FIELDS if name in config}


def pause_effects(tables: Iterable[Table]) -> list[Effect]:
    """Pauses the expiry of those tables that have one, as in a copy of a whole catalog."""
    return [effect for table in tables for effect in constraints_of(table).paused().effects(table)]


def lift_effects(table: Table) -> list[Effect]:
    """Removes all constraints of a table."""
    return Constraints().effects(table) + schema_effects(table, None)


# -- what users are told


def constraint_names(unique_indexes: Iterable[str], expiry_index: str | None, has_schema: bool = False) -> list[str]:
    names = [f"the unique constraint on `{name}`" for name in unique_indexes]
    names += [] if expiry_index is None else [f"the row expiry by `{expiry_index}`"]
    return [*names, "its schema"] if has_schema else names


def lifted_notice(table_name: str, lifted: Iterable[str]) -> str:
    return f"{table_name} loses {' and '.join(lifted)}, which the table that replaces it does not have."


def lifted_warnings(catalog: Catalog, effects: Iterable[Effect]) -> list[str]:
    """Describes the constraints that these effects would lift from tables that remain."""
    changes: dict[int, dict[str, Any]] = {}
    for effect in AlterTable.among(effects):
        table = catalog.tables.get(effect.table_id)
        if table is not None and {UNIQUE, EXPIRY, SCHEMA} & effect.changes.keys() & table.options.keys():
            changes.setdefault(effect.table_id, {}).update(effect.changes)
    warnings = []
    for table_id, options in changes.items():
        table = catalog.tables[table_id]
        if options.get(SCHEMA):  # a request for another schema lifts nothing unexpectedly
            del options[SCHEMA]
        changed = dataclasses.replace(table, options=table.options | options)
        if lifted := TableDefinition.of(table).lifted_by(TableDefinition.of(changed)):
            warnings.append(f"Table `{catalog.name_of(table)}` no longer has {' and '.join(lifted)}.")
    return warnings


def _pause_query(table_name: str, paused: str) -> str:
    """With `r.json`, the same text is valid in Python and in JavaScript."""
    database, _, table = table_name.partition(".")
    changes = f'{{"expiry": {{"paused": {paused}}}}}'
    return f"""r.db("{database}").table("{table}").config().update(r.json('{changes}'))"""


def resume_hint(table_name: str) -> str:
    return f"To resume it: `{_pause_query(table_name, 'false')}`."


def paused_notice(table_name: str) -> str:
    return f"Row expiry of {table_name} is paused. {resume_hint(table_name)}"


def paused_notices(catalog: Catalog) -> list[str]:
    """For a copy of this catalog."""
    return [paused_notice(catalog.name_of(one)) for one in catalog.tables.values() if constraints_of(one).expiry]


def expiring_notice(table_name: str) -> str:
    """For rows that are written back into a table whose expiry runs."""
    return (
        f"{table_name} has row expiry, which deletes these rows again if their time has passed. To keep them, first "
        f"pause it: `{_pause_query(table_name, 'true')}`."
    )
