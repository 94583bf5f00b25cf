"""Compares the indexes, write hook and constraints of a restored table with what its destination has, or can have."""

from collections.abc import Iterator
from dataclasses import replace

from rewinddb.dump.driver_client import DriverSession
from rewinddb.dump.formats.archive_format import TableInfo
from rewinddb.dump.schema import has_index, index_functions
from rewinddb.dump.stored_functions import is_same_hook
from rewinddb.model.documents import Row
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import EXPIRY, SCHEMA, constraint_names, valid_settings


def constraints_of(info: TableInfo) -> list[str]:
    """Names a table's constraints, none of which RethinkDB supports."""
    unique, expiry = [one.name for one in info.indexes if one.is_unique], info.settings.get(EXPIRY)
    return constraint_names(unique, expiry["index"] if expiry else None, info.settings.get(SCHEMA) is not None)


def without_constraints(info: TableInfo) -> TableInfo:
    indexes = tuple(replace(index, is_unique=False) for index in info.indexes)
    return replace(info, indexes=indexes, settings=valid_settings(info.settings))


def missing_functions(session: DriverSession, name: TableName, config: Row, info: TableInfo) -> TableInfo:
    """Returns the indexes and the hook of `info` that a table lacks, or has with another function.

    `config` is that table's row of `table_config`, with raw binary values.
    """
    present, hook = index_functions(session, name), config.get("write_hook")
    indexes = tuple(index for index in info.indexes if not has_index(present, index))
    has_hook = hook and info.hook and is_same_hook(hook["function"]["data"], info.hook["data"])
    return TableInfo(indexes=indexes, hook=None if has_hook else info.hook)


def function_names(info: TableInfo) -> Iterator[str]:
    if info.hook:
        yield "write hook"
    if info.indexes:
        yield "indexes " + ", ".join(f"`{one.name}`" for one in info.indexes)
