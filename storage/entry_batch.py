"""Computes the index entries of several inserted or deleted rows together, in half the time of doing so one by one."""

from typing import Final

from rewinddb.storage.layout import ready_key
from rewinddb.storage.sindex import LONG_KEYS, IndexedTable

MAX_ENTRIES: Final = 96  # by which a part may exceed `machine.PART_ROWS`
MAX_ROW_BYTES: Final = 16 << 10  # the rows of a batch are decoded at once


class EntryBatch:
    """Consecutive insertions, or deletions, in one table. It must be staged before any other change of an index."""

    __slots__ = ("_is_deletion", "_max_rows", "_table", "_texts", "keys")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self._texts: list[bytes] = []
        self._is_deletion = False
        self._table = IndexedTable(0)
        self._max_rows = 0

    def add(
        self, changes: dict[bytes, bytes | None], table: IndexedTable, key: bytes, old: bytes | None, new: bytes | None
    ) -> bool:
        """Takes a row change, or returns False. It may first stage the earlier ones in `changes`."""
        text = new if old is None else old if new is None else None
        if text is None or len(text) > MAX_ROW_BYTES:
            return False
        if not (0 < len(self.keys) < self._max_rows and table is self._table and self._is_deletion is (new is None)):
            self.stage(changes)
            # Other indexes may have thousands of entries for one row, or only cover some of the rows.
            if not all(one.is_ready and one.function and one.function.keys_or_omitted for one in table.sindexes):
                return False
            self._table, self._is_deletion, self._max_rows = table, new is None, MAX_ENTRIES // len(table.sindexes)
        self.keys.append(key)
        self._texts.append(text)
        return True

    def stage(self, changes: dict[bytes, bytes | None]) -> None:
        """Adds the entries to `changes`, and empties the batch."""
        if not self.keys:
            return
        rows = self._table.decoded(self._texts)
        for sindex in self._table.sindexes:
            had_long_keys = sindex.has_long_keys
            entries = sindex.entries_of_rows(self.keys, rows)
            changes.update(dict.fromkeys(entries) if self._is_deletion else entries)
            if sindex.has_long_keys and not had_long_keys:
                changes[ready_key(sindex.index_id)] = LONG_KEYS
        self.keys, self._texts = [], []
