"""Reads a checkpoint as a stream of row blocks, for base backups, snapshots, exports and verification.

A checkpoint is a self-contained directory at one log index, so any process may read it while the server keeps writing.
It consists of hard links, which retain disk space until the directory is deleted.
"""

from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple

from rewinddb.model.catalog import Catalog, Index
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import (
    COUNTS_HIGH,
    COUNTS_LOW,
    PREFIX_BYTES,
    RECEIPTS_PREFIX,
    id_in_key,
    omitted_key,
    prefix_end,
    ready_key,
    sindex_prefix,
    table_prefix,
)
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.sindex import has_omitted_rows

BLOCK_BYTES: Final = 1 << 20
FIRST_ROWS: Final = 16  # size of the first read, whose row sizes determine the later reads
CHUNK_ROWS: Final = 512
READAHEAD_BYTES: Final = 2 << 20


class RowBlock(NamedTuple):
    """Consecutive rows of one table."""

    table_id: int
    keys: list[bytes]
    rows: list[bytes]


class CheckpointReader:
    """A checkpoint directory opened for reading. Raises Corrupt if it is unreadable."""

    def __init__(self, directory: Path, cache_bytes: int = 32 << 20) -> None:
        self._reader = RocksReader(directory, RocksSettings(cache_bytes=cache_bytes))
        self._reader.readahead_bytes = READAHEAD_BYTES
        self.directory = directory
        self.applied_index = self._reader.applied_index
        self.catalog = Catalog()
        load_catalog(self._reader, self.catalog)
        counts = scan(self._reader, COUNTS_LOW, COUNTS_HIGH)
        self.counts: dict[int, int] = {id_in_key(key): int.from_bytes(value, "big") for key, value in counts}

    def count(self, table_id: int) -> int:
        """The exact number of rows of a table."""
        return self.counts.get(table_id, 0)

    def index_ready(self, index_id: int) -> bool:
        """Whether a secondary index is complete."""
        return self.index_mark(index_id) is not None

    def index_mark(self, index_id: int) -> bytes | None:
        """The marker of a complete secondary index (see `sindex`)."""
        return self._reader.get(ready_key(index_id))

    def knows_omitted_rows(self, index: Index) -> bool:
        """Whether the entries of a complete index include those of the rows that it omits."""
        return has_omitted_rows(index, self._reader.get(omitted_key(index.index_id)))

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """The rows in the order of `keys`, with None for missing rows."""
        prefix = table_prefix(table_id)
        return self._reader.get_many([prefix + key for key in keys])

    def span(self, table_id: int) -> tuple[bytes, bytes] | None:
        """The key range [low, high) of a table's rows; None if it has none."""
        low = table_prefix(table_id)
        high = prefix_end(low)
        first, _ = self._reader.scan_chunk(low, high, 1, skip=PREFIX_BYTES)
        last, _ = self._reader.scan_chunk(low, high, 1, reverse=True, skip=PREFIX_BYTES)
        return (first[0], last[0] + b"\0") if first and last else None

    def blocks(
        self, table_id: int, low: bytes = b"", block_bytes: int = BLOCK_BYTES, high: bytes = b""
    ) -> Iterator[RowBlock]:
        """Yields a table's rows in key order, optionally restricted to [low, high).

        Each block holds about `block_bytes`. The number of rows per read adapts to the row size.
        """
        return (RowBlock(table_id, *part) for part in self._read(table_prefix(table_id), low, high, block_bytes))

    def entries(self, index_id: int, block_bytes: int = BLOCK_BYTES) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Like `blocks`, for the stored keys and values of a secondary index."""
        return self._read(sindex_prefix(index_id), b"", b"", block_bytes)

    def receipts(self) -> Iterator[tuple[list[bytes], list[bytes]]]:
        """Like `blocks`, for the IDs and the stored values of receipts (`storage/receipts`)."""
        return self._read(RECEIPTS_PREFIX, b"", b"", BLOCK_BYTES)

    def _read(
        self, prefix: bytes, low: bytes, high: bytes, block_bytes: int
    ) -> Iterator[tuple[list[bytes], list[bytes]]]:
        take = self._reader.row_reader(prefix + low, prefix + high if high else prefix_end(prefix))
        keys: list[bytes] = []
        rows: list[bytes] = []
        size, chunk = 0, FIRST_ROWS
        while True:
            found = take(chunk)
            keys += [key[PREFIX_BYTES:] for key, _ in found]
            rows += [row for _, row in found]
            more = sum([len(key) + len(row) for key, row in found]) - PREFIX_BYTES * len(found)
            size += more
            is_last = len(found) < chunk
            if keys and (is_last or size >= block_bytes):
                yield keys, rows
                keys, rows, size = [], [], 0
            if is_last:
                return
            chunk = max(1, min(CHUNK_ROWS, (block_bytes - size) * len(found) // max(more, 1)))

    def close(self) -> None:
        self._reader.close()

    def __enter__(self) -> CheckpointReader:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
