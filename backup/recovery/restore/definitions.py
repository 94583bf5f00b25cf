"""Validates table definitions that may come from an untrusted vault."""

from collections.abc import Iterable
from typing import Any

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import NAME
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.compilation.index_functions import compile_function


def check_definitions(tables: Iterable[PastTable]) -> None:
    """Validates names and compiles every index and hook function. Raises UnfitArchive.

    An invalid function would crash the server that applies it.
    """
    for table in tables:
        name = f"{table.name.database}.{table.name.table}"
        if not all(isinstance(part, str) and NAME.fullmatch(part) for part in table.name):
            raise UnfitArchive(f"{name!r} is not a valid table name.")
        definition = table.definition
        if not isinstance(definition.primary_key, str) or not definition.primary_key:
            raise UnfitArchive(f"The primary key of {name} has no name.")
        for index_name, index in definition.indexes.items():
            _check_function(f"the index `{index_name}` of {name}", index.stored)
        if definition.write_hook is not None:
            _check_function(f"the write hook of {name}", definition.write_hook)


def _check_function(what: str, definition: Any) -> None:
    try:
        compile_function(definition["function"])
        for flag in ("multi", "geo"):
            if definition.get(flag) not in (None, True, False):
                raise UnfitArchive(f"`{flag}` is {definition[flag]!r}")
    except Exception as error:  # any failure means that no server wrote this definition
        raise UnfitArchive(f"The function of {what} cannot be used: {error}.") from error
