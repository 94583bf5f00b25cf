"""Replaces lone surrogates in the source's changefeed events, and reports the rows that change.

The digest of such a row differs between both sides. The row is then fetched, and found equal.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rewinddb.dump.invalid_text import repair_batch
from rewinddb.migration.replication.worker.messages import Notice, TableSchema
from rewinddb.model.rethinkdb.surrogates import ChangedRows, replace_surrogates

MAX_REMEMBERED_KEYS: Final = 1000


class EventRepair:
    """Repairs the batches of one feed or read. A row that is written often is reported once."""

    def __init__(self, table: TableSchema, send: Callable[[Notice], None]) -> None:
        self._table = table
        self._send = send
        self._reported: set[str] = set()

    def __call__(self, events: list[bytes]) -> list[bytes]:
        """Raises InvalidText."""
        if len(self._reported) > MAX_REMEMBERED_KEYS:
            self._reported.clear()
        changed = ChangedRows()
        repaired = repair_batch(self._table.full_name, partial(self._repair, changed), events)
        for text in changed.notices(self._table.full_name):
            self._send(Notice(text))
        return repaired

    def _repair(self, changed: ChangedRows, event: dict[str, Any]) -> dict[str, Any]:
        primary_key = self._table.primary_key
        for side, value in event.items():
            if isinstance(value, list):  # a key and its digest
                replace_surrogates({primary_key: value[0]}, primary_key)
            elif isinstance(value, dict):
                event[side], key = replace_surrogates(value, primary_key), value[primary_key]
                if side == "new_val" and event[side] != value and repr(key) not in self._reported:
                    self._reported.add(repr(key))
                    changed.add(key)
        return event
