"""Reads all rows of a table with bounded memory, for checks that are not part of a ReQL stream."""

from collections.abc import Iterator
from typing import Final

from rewinddb.reql.context.data import RowReader

SCAN_ROWS: Final = 64
SCAN_BYTES: Final = 256 << 10


def scan_table(rows: RowReader, table_id: int) -> Iterator[bytes]:
    low, limit = b"", 1
    while True:
        chunk, last = rows.scan_rows(table_id, low, None, limit)
        yield from chunk
        if not last:
            return
        low, limit = last + b"\0", max(1, min(SCAN_ROWS, SCAN_BYTES // max(map(len, chunk))))
