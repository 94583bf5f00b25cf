"""The `_debug_scratch` system table: an in-memory table that accepts any row, for testing system tables."""

from __future__ import annotations

from collections.abc import Iterable

from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.model.keys import primary_key_bytes
from rewinddb.reql.env import Env
from rewinddb.reql.row_writer import stored_text
from rewinddb.server.system_tables.server_info import Row
from rewinddb.server.system_tables.table import RowChange, SystemTable

MAX_ROWS = 10_000


def scratch_table() -> SystemTable:
    """Creates an empty table. Its rows are lost when the process exits."""
    held: dict[bytes, Row] = {}

    def rows(env: Env, form: str) -> Iterable[Row]:
        return held.values()

    def write(change: RowChange) -> Row | None:
        key = primary_key_bytes(change.key)
        if change.new is None:
            held.pop(key, None)
            return None
        if key not in held and len(held) >= MAX_ROWS:
            raise ReqlResourceLimitError(f"There are {MAX_ROWS} rows already.")
        stored_text(change.new)
        held[key] = change.new
        return change.new

    return SystemTable("_debug_scratch", rows, write=write, admin_only=True)
