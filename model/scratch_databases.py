"""Scratch databases, which hold the tables of an online restore until a single log entry moves them into place.

They are not user data: anything that describes or restores a point in time must exclude them.
"""

from typing import Final

from rewinddb.model.catalog import Catalog, Database

SCRATCH_NAME: Final = "restoring_"
SCRATCH_UUID: Final = "72657374-"  # UUID prefix of scratch databases


def is_scratch(database: Database) -> bool:
    """Whether `database` belongs to an unfinished restore."""
    return database.uuid.startswith(SCRATCH_UUID) and database.name.startswith(SCRATCH_NAME)


def scratch_databases(catalog: Catalog) -> list[Database]:
    return [database for database in catalog.databases_by_uuid.values() if is_scratch(database)]
