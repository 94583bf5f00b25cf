"""The `into` table of an undo, which receives the reverted rows for inspection instead of the original.

A table that the undo creates is closed to users who are denied the original. The grants on an existing table never
change.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Final
from uuid import uuid4

from rewinddb.history.queries.undo_targets import WrittenTable
from rewinddb.history.restore.grants import TableCopy, grant_effects, refuse_exposure
from rewinddb.history.restore.request import find_table
from rewinddb.history.undo.request import check_table_permissions
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.provenance import Source, copy_effect
from rewinddb.model.selection import parse_name
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.users import current_grants
from rewinddb.reql.context.historical_permissions import HistoricalTable
from rewinddb.reql.context.permissions import ADMIN

REQUIRED_PERMISSIONS: Final = ("config", "read", "write")  # to create the table


def create_into_table(
    catalog: Catalog,
    allocate_id: Callable[[], int],
    into: str,
    tables: Collection[WrittenTable],
    user: str,
    count: Callable[[int], int],
    sources: Sequence[Source],
) -> list[Effect]:
    """Returns the effects that create the table if it is missing and record its sources, and warnings.

    Args:
        tables: those that the queries wrote to.
        count: returns a table's row count.
        sources: for the table's provenance.

    Raises BadSetting.
    """
    if len(tables) > 1:
        names = ", ".join(sorted(str(past_table.name) for past_table in tables))
        raise BadSetting(f"`into` takes the rows of one table; the queries wrote to {names}.")
    [past_table] = tables
    name = parse_name(into)
    database = catalog.databases.get(name.database)
    if database is None:
        raise BadSetting(f"Database `{name.database}` does not exist.")
    existing = database.tables.get(str(name.table))
    uuid = str(uuid4()) if existing is None else existing.uuid
    database_name, table_name = past_table.name
    original = HistoricalTable(past_table.database_uuid, database_name, past_table.uuid, str(table_name))
    copies = [TableCopy(original, str(name), database.uuid, uuid)]
    if existing is not None:
        check_table_permissions(catalog, user, existing, into)
        _refuse_constraints(existing, into)
        if existing.primary_key != past_table.primary_key or count(existing.table_id):
            raise BadSetting(
                f"Table {name} already exists.", "Name a new table, or an empty one with the same primary key."
            )
        refuse_exposure(catalog, copies[0])
        return [copy_effect(catalog, existing, sources)]
    for permission in REQUIRED_PERMISSIONS if user != ADMIN else ():
        if not current_grants(catalog, user).has(permission, database.uuid, uuid):
            raise BadSetting(f"User `{user}` does not have the required `{permission}` permission on {name}.")
    definition = TableDefinition(primary_key=past_table.primary_key)
    grants = grant_effects(catalog, copies, {})
    table = Table(allocate_id(), uuid, database.uuid, str(name.table), definition.primary_key, {})
    created = definition.create_effect(table.table_id, uuid, database.uuid, table.name)
    return [created, copy_effect(catalog, table, sources), *grants]


def get_into_table(catalog: Catalog, name: str, primary_key: str, user: str) -> Table:
    """Returns the `into` table. Raises RewindError if it was dropped or the user may no longer write to it."""
    table = find_table(catalog, parse_name(name))
    if table is None or table.primary_key != primary_key:
        raise RewindError(f"Table {name} was dropped while rows were written to it.")
    check_table_permissions(catalog, user, table, name)
    _refuse_constraints(table, name)
    return table


def _refuse_constraints(table: Table, name: str) -> None:
    if TableDefinition.of(table).constraints:
        raise BadSetting(
            f"Table {name} has a unique index or row expiry, so it may not keep all rows.", "Name another."
        )
