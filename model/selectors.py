"""The fields that narrow a repair. One that is absent selects everything, so one that is empty is refused.

A script that computes what to repair, and finds nothing, sends `tables: []` or `key: null`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from rewinddb.model.errors import BadSetting

_ROWS: Final = ("tables", "table", "keys", "key")
SELECTORS: Final = {
    "restores": ("databases", "database", *_ROWS),
    "undos": ("user", "address", "only_fields", *_ROWS),
}
"""By the system table of the job."""


def refuse_empty_selectors(table: str, row: Mapping[str, Any]) -> None:
    """Raises BadSetting."""
    for name in SELECTORS.get(table, ()):
        is_key = name in ("key", "keys")  # "" and [] are valid primary keys; `keys` has its own limits
        if name in row and (row[name] is None or (not is_key and row[name] in ("", []))):
            raise BadSetting(f"`{name}` is empty, so it selects nothing.", "Give it a value, or leave it out.")


def without_unused_selectors(table: str, request: Mapping[str, Any]) -> dict[str, Any]:
    """For the command line, where an empty list means that a flag was not given."""
    return {name: value for name, value in request.items() if value != [] or name not in SELECTORS.get(table, ())}
