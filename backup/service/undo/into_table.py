"""The `into` table of an undo, which receives the reverted rows for inspection instead of the original.

A table that the undo creates is closed to users who are denied the original. The grants on an existing table never
change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final
from uuid import uuid4

from rewinddb.backup.service.restore.grants import TableCopy, exposure_warnings, grant_effects
from rewinddb.backup.service.restore.writing import table_options
from rewinddb.backup.service.undo.request import check_table_permissions
from rewinddb.backup.service.untyped_rows import Row
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.selection import parse_name
from rewinddb.reql.historical_permissions import HistoricalTable, current_grants
from rewinddb.reql.permissions import ADMIN

REQUIRED_PERMISSIONS: Final = ("config", "read", "write")  # to create the table


def create_into_table(
    catalog: Catalog,
    allocate_id: Callable[[], int],
    into: str,
    tables: Collection[Row],
    user: str,
    count: Callable[[int], int],
) -> tuple[list[Effect], list[str]]:
    """Returns the effects that create the table if it is missing, and warnings about who can read it.

    Args:
        tables: those that the queries wrote to, as `read_changes` describes them.
        count: returns a table's row count.

    Raises BadSetting.
    """
    if len(tables) > 1:
        names = ", ".join(sorted(then["name"] for then in tables))
        raise BadSetting(f"`into` takes the rows of one table; the queries wrote to {names}.")
    [then] = tables
    name = parse_name(into)
    database = catalog.databases.get(name.database)
    if database is None:
        raise BadSetting(f"Database `{name.database}` does not exist.")
    there = database.tables.get(str(name.table))
    uuid = str(uuid4()) if there is None else there.uuid
    original = HistoricalTable(
        then["database"], then["name"].partition(".")[0], then["uuid"], then["name"].partition(".")[2]
    )
    copies = [TableCopy(original, str(name), database.uuid, uuid)]
    if there is not None:
        check_table_permissions(catalog, user, there, into)
        if there.primary_key != then["primary_key"] or count(there.table_id):
            raise BadSetting(f"Table {name} is there already.", "Name one that is not, or one that is empty.")
        return [], exposure_warnings(catalog, copies)
    for right in REQUIRED_PERMISSIONS if user != ADMIN else ():
        if not current_grants(catalog, user).has(right, database.uuid, uuid):
            raise BadSetting(f"User `{user}` does not have the required `{right}` permission on {name}.")
    table = (uuid, database.uuid, name.table, then["primary_key"], table_options({}))
    grants, opened = grant_effects(catalog, copies, {})
    return [(int(Kind.CREATE_TABLE), allocate_id(), *table), *grants], opened


def get_into_table(catalog: Catalog, name: str, primary_key: str, user: str) -> Table:
    """Returns the `into` table. Raises RewindError if it was dropped or the user may no longer write to it."""
    parsed = parse_name(name)
    database = catalog.databases.get(parsed.database)
    table = None if database is None else database.tables.get(str(parsed.table))
    if table is None or table.primary_key != primary_key:
        raise RewindError(f"Table {name} was dropped while rows were written to it.")
    check_table_permissions(catalog, user, table, name)
    return table
