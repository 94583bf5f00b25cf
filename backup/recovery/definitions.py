"""Validates table definitions that may come from an untrusted vault."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec import ValidationError

from rewinddb.backup.recovery.target_scan import TableDefinition
from rewinddb.model.constraints import Constraints
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import NAME
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.index_functions import compile_function


def check_definitions(tables: Iterable[TableDefinition]) -> None:
    """Validates names and compiles every index and hook function. Raises UnfitArchive.

    An invalid function would crash the server that applies it.
    """
    for table in tables:
        name = f"{table.name.database}.{table.name.table}"
        if not all(isinstance(part, str) and NAME.fullmatch(part) for part in table.name):
            raise UnfitArchive(f"{name!r} is not a valid table name.")
        if not isinstance(table.primary_key, str) or not table.primary_key:
            raise UnfitArchive(f"The primary key of {name} has no name.")
        for index, definition in table.indexes.items():
            _check_function(f"the index `{index}` of {name}", definition)
        if table.write_hook is not None:
            _check_function(f"the write hook of {name}", table.write_hook)
        try:
            Constraints.of(table.options)
        except ValidationError as error:
            raise UnfitArchive(f"The unique indexes or the row expiry of {name} cannot be used: {error}.") from error


def _check_function(what: str, definition: Any) -> None:
    try:
        compile_function(definition["function"])
        for flag in ("multi", "geo"):
            if definition.get(flag) not in (None, True, False):
                raise UnfitArchive(f"`{flag}` is {definition[flag]!r}")
    except Exception as error:  # any failure means that no server wrote this definition
        raise UnfitArchive(f"The function of {what} cannot be used: {error}.") from error
