"""Hides the rows that were erased after a writing query fixed its state.

A read fails at an erasure, and its client runs it again. A write cannot be repeated, so it continues without the rows.
"""

from collections.abc import Callable, Sequence
from itertools import compress

from rewinddb.model.erasure import ErasedKeys
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.data import RowReader


class UnerasedRows:
    """The reads of `rows`, without the keys that `erased` returns for a table ID. Counts are those of `rows`."""

    def __init__(self, rows: RowReader, erased: Callable[[int], ErasedKeys | None]) -> None:
        self._rows = rows
        self._erased = erased

    def get(self, table_id: int, key: bytes) -> bytes | None:
        return None if key in (self._erased(table_id) or ()) else self._rows.get(table_id, key)

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        rows, erased = self._rows.get_many(table_id, keys), self._erased(table_id)
        return [None if key in erased else row for key, row in zip(keys, rows, strict=True)] if erased else rows

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        found: list[bytes] = []
        while True:  # a short chunk would end the scan
            rows, last = self._rows.scan_rows(table_id, low, high, limit - len(found), reverse)
            found += self._visible(table_id, rows)
            if not last or len(found) == limit:
                return found, last
            low, high = (low, last) if reverse else (last + b"\0", high)

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        found_entries: list[bytes] = []
        found_keys: list[bytes] = []
        while True:
            wanted = limit - len(found_keys)
            entries, keys = self._rows.scan_index_chunk(index_id, low, high, wanted, reverse)
            erased = self._erased(self._rows.catalog.index_tables[index_id])
            are_visible = [erased is None or key not in erased for key in keys]
            found_entries += compress(entries, are_visible)
            found_keys += compress(keys, are_visible)
            if len(keys) < wanted or len(found_keys) == limit:
                return found_entries, found_keys
            low, high = (low, entries[-1]) if reverse else (entries[-1] + b"\0", high)

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        rows, count, last = self._rows.scan_index_rows(index_id, table_id, low, high, limit, reverse)
        return self._visible(table_id, rows), count, last

    def _visible(self, table_id: int, rows: list[bytes]) -> list[bytes]:
        erased = self._erased(table_id)
        if not erased:
            return rows
        primary_key = self._rows.catalog.tables[table_id].primary_key
        return [row for row in rows if primary_key_bytes(d.loads(row)[primary_key]) not in erased]
