"""The fields `unique_indexes`, `expiry`, `schema` and `lost_constraints` of `table_config`, which RethinkDB lacks.

A row has them only while they are in use. A field that is missing or null removes its constraint, or accepts the loss.
"""

from functools import partial
from typing import Any, Final

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.constraints import (
    EXPIRY,
    SCHEMA,
    UNIQUE,
    Constraints,
    Expiry,
    Unique,
    constraints_of,
    indexes_by_id,
    schema_effects,
    schema_of,
)
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.expected_constraints import NOTHING, Expected, change_effects, lost_constraints
from rewinddb.model.features import ROW_EXPIRY, SCHEMAS, UNIQUE_INDEXES
from rewinddb.model.log.effect import Effect
from rewinddb.model.schemas.row_schema import compile_schema
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.text.formatting import plural
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import NUMBER_KEY, STRING_KEY, after_prefix
from rewinddb.reql.context.env import Env
from rewinddb.reql.terms.indexes import finish_unique
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.table import RowChange

LOST: Final = "lost_constraints"
MAX_COUNTED_ROWS: Final = 1000


def definition_fields(catalog: Catalog, table: Table) -> Row:
    """The table's settings and constraints, as fields of its row."""
    lost = lost_constraints(catalog, table).names
    return TableDefinition.of(table).config_fields() | ({LOST: lost} if lost else {})


def parse_constraints(change: RowChange, row: fields.FieldReader, table: Table | None) -> Constraints:
    """`table` is None if the row creates it. A schema is left in `change.new`, as text."""
    current = {} if table is None else constraints_of(table).unique
    if LOST in row:
        row.require(LOST)
    if SCHEMA in row and (given := row.require(SCHEMA)) is not None:
        with fields.error_prefix(f"In `{SCHEMA}`: "):
            change.new = {**(change.new or {}), SCHEMA: _schema(given, table)}
    unique = []
    if UNIQUE in row and (given := row.require(UNIQUE)) is not None:
        with fields.error_prefix(f"In `{UNIQUE}`: "):
            index_ids = {_index(name, table).index_id for name in sorted(fields.set_of(given, fields.string))}
        unique = [one for one in current.values() if one.index_id in index_ids]
        unique += [Unique(one, change.env.freshness.applied_index) for one in sorted(index_ids - current.keys())]
    expiry = None
    if EXPIRY in row and (given := row.require(EXPIRY)) is not None:
        with fields.error_prefix(f"In `{EXPIRY}`: "):
            expiry = _expiry(fields.FieldReader(given), table)
    return Constraints(expiry=expiry).with_unique(unique)


def _schema(given: Any, table: Table | None) -> str:
    if table is None:
        raise ReqlOpFailedError("Create the table first, and then set its schema.")
    if d.type_name(given) not in ("STRING", "OBJECT"):
        raise ReqlOpFailedError(f"Expected an object, JSON text or null; got {d.type_name(given)}.")
    text = given if isinstance(given, str) else d.dumps(given).decode()
    if text != schema_of(table) and compile_schema(text).forbids_field(table.primary_key):
        raise ReqlOpFailedError(f"The schema forbids the primary key `{table.primary_key}`.  Add it to `properties`.")
    return text


def _schema_effects(change: RowChange, table: Table, text: str | None) -> list[Effect]:
    env = change.env
    if text is None or text == schema_of(table):
        return schema_effects(table, text)
    if env.permissions is not None:  # the outcome reveals something about the rows
        env.permissions.require("read", table.database, table.uuid)
    env.writer.require_feature(SCHEMAS)
    return change.prepare((table.table_id, text), partial(env.writer.admin.verifying_schema, table.table_id, text))()


def _expiry(row: fields.FieldReader, table: Table | None) -> Expiry:
    index = _index(fields.string(row.require("index")), table)
    paused: Any = row.require("paused") if "paused" in row else False
    if paused.__class__ is not bool:
        raise ReqlOpFailedError(f"In `paused`: Expected a boolean; got {d.print_datum(paused)}")
    row.end()
    return Expiry(index.index_id, paused)


def count_timeless_rows(env: Env, expiry: Expiry) -> int | None:
    """Counts up to MAX_COUNTED_ROWS rows with a number or a string in an index. Returns None while it is built."""
    if not env.rows.index_ready(expiry.index_id):
        return None
    keys: set[bytes] = set()
    for prefix in (NUMBER_KEY, STRING_KEY):
        keys.update(env.rows.scan_index_chunk(expiry.index_id, prefix, after_prefix(prefix), MAX_COUNTED_ROWS)[1])
    return min(len(keys), MAX_COUNTED_ROWS)


def _expiry_warnings(env: Env, table: Table, expiry: Expiry) -> list[str]:
    name, count = indexes_by_id(table)[expiry.index_id].name, count_timeless_rows(env, expiry)
    if count == 0 or (count is None and not env.rows.count(table.table_id)):
        return []
    found = (
        "is not built yet, and may have"
        if count is None
        else f"has {'at least ' if count == MAX_COUNTED_ROWS else ''}{plural(count, 'row')} with"
    )
    return [
        f"Index `{name}` {found} a number or a string in place of a time. Such rows never expire; `status()` counts "
        "them. Index a function with r.epoch_time or r.iso8601."
    ]


def _index(name: str, table: Table | None) -> Index:
    index = None if table is None else table.indexes.get(name)
    if index is None:
        raise ReqlOpFailedError(f"The table has no secondary index `{name}`.  Create it with `index_create` first.")
    if index.definition.get("geo"):
        raise ReqlOpFailedError(f"Index `{name}` is geospatial, so it cannot be used here.")
    return index


def change_constraints(change: RowChange, table: Table, requested: Constraints) -> None:
    """Adds the effects to `change`, which then completes once the requested indexes are known to be unique.

    A write that changes something else does not wait for the builds of other queries.
    """
    env, current = change.env, constraints_of(table)
    is_adding = not requested.unique.keys() <= current.unique.keys()
    if is_adding:
        env.writer.require_feature(UNIQUE_INDEXES)
    if requested.is_expiring and requested.expiry != current.expiry:
        if env.permissions is not None:
            env.permissions.require("write", table.database, table.uuid)
        env.writer.require_feature(ROW_EXPIRY)
    if requested.expiry is not None and requested.expiry != current.expiry:
        change.warnings += _expiry_warnings(env, table, requested.expiry)
    schema = (change.new or {}).get(SCHEMA)
    change.effects += requested.effects(table) + _schema_effects(change, table, schema)
    change.effects += _expectation_effects(change, table, requested, schema is not None)
    unfinished = [one.index_id for one in requested.unique.values() if one.state != "ready"]

    def finish() -> Row | None:
        errors = []
        for index_id in unfinished:
            try:
                finish_unique(env, table, index_id)
            except ReqlOpFailedError as error:
                errors.append(error.message)
        if errors:
            raise ReqlOpFailedError("\n".join(errors))
        return change.new

    if unfinished and (is_adding or not change.effects):
        change.after = finish


def _expectation_effects(change: RowChange, table: Table, requested: Constraints, has_schema: bool) -> list[Effect]:
    """Records that the constraints which the row leaves out are no longer expected."""
    indexes, current = indexes_by_id(table), TableDefinition.of(table)
    lifted = Expected(
        unique=tuple(name for name in current.unique_indexes if table.indexes[name].index_id not in requested.unique),
        expiry=current.expiry_index,
        has_schema=current.schema is not None,
    )
    is_accepted = change.new is not None and not change.new.get(LOST)
    accepted = lost_constraints(change.catalog, table) if is_accepted else NOTHING
    added = Expected(
        expiry=None if requested.expiry is None else indexes[requested.expiry.index_id].name, has_schema=has_schema
    )
    return change_effects(change.catalog, table, lifted.plus(accepted), added)
