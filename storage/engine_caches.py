"""Coordinates an engine's caches: those of RocksDB's blocks, of rows, of index lookups, of columns and of lazy rows.

Together they use `RocksSettings.cache_bytes`, including after that budget has changed.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from rewinddb.model.values.lazy_row import LAZY_ROWS
from rewinddb.storage.cache_buffer import CacheBuffer
from rewinddb.storage.column_cache import ColumnCache
from rewinddb.storage.index_lookups import IndexLookupCache, Scan
from rewinddb.storage.rocks_options import RocksSettings, new_block_cache
from rewinddb.storage.row_cache import RowCache

STEP_BYTES: Final = 64 << 20  # block cache bytes freed per step, which takes 5 ms
LENT_STEP_BYTES: Final = 256 << 10  # the block cache lends memory to the column cache in these units
FULL_SHARE: Final = 0.75  # from this usage on, a shard of the block cache may evict as much as it loads


class EngineCaches:
    """The caches of one engine. `read`, `read_many` and `scan` are its uncached read functions.

    `version` changes whenever a value that was read earlier may have become outdated.
    """

    def __init__(
        self,
        settings: RocksSettings,
        read: Callable[[bytes], bytes | None],
        read_many: Callable[[Sequence[bytes]], list[bytes | None]],
        scan: Scan,
    ) -> None:
        self._block_bytes = settings.block_cache_bytes
        self._target_bytes = self._block_bytes
        self._lent_bytes = 0
        self.version = 0
        self.blocks = new_block_cache(self._block_bytes)
        self._buffer = CacheBuffer(settings.buffer_bytes)
        self.rows = RowCache(read, read_many, settings.recent_bytes, self._buffer if settings.buffers_rows else None)
        self.lookups = IndexLookupCache(scan, self._buffer)
        self.columns = ColumnCache(settings.columns_bytes, self._lend_to_columns)
        if settings.is_main:
            LAZY_ROWS.resize(settings.lazy_rows_bytes)

    def block_bytes_unless_full(self) -> int | None:
        """The usage of the block cache while every load raises it, else None."""
        usage = self.blocks.get_usage()
        return usage if usage < FULL_SHARE * (self._block_bytes - self._lent_bytes) else None

    def _lend_to_columns(self) -> None:
        lent_bytes = self.columns.size_bytes // LENT_STEP_BYTES * LENT_STEP_BYTES
        if lent_bytes != self._lent_bytes:
            self._lent_bytes = lent_bytes
            self.blocks.set_capacity(self._block_bytes - lent_bytes)

    def written(self, rows: Mapping[bytes, bytes | None]) -> None:
        """Updates the caches after a write. Must be called before the next read."""
        self.version += 1
        self.rows.written(rows)
        self.lookups.written(rows)
        self.columns.written(rows)

    def forget(self) -> None:
        """Invalidates the caches of rows, lookups and columns."""
        self.version += 1
        self._buffer.forget()
        self.rows.forget()
        self.columns.clear()
        self.lookups.forget()

    def resize(self, settings: RocksSettings) -> Iterator[int]:
        """Changes the cache sizes, keeping the most recently read data.

        Returns an iterator that frees blocks in steps and yields the bytes left to free, so that the caller can yield
        to the event loop between steps.
        """
        self._buffer.clear(settings.buffer_bytes)
        self.lookups.forget()
        self.columns.resize(settings.columns_bytes)
        self.rows.resize(settings.recent_bytes, self._buffer if settings.buffers_rows else None)
        if settings.is_main:
            LAZY_ROWS.resize(settings.lazy_rows_bytes)
        self._target_bytes = settings.block_cache_bytes
        if self._target_bytes > self._block_bytes:
            self._block_bytes = self._target_bytes
            self.blocks.set_capacity(self._block_bytes - self._lent_bytes)
        return self._free_blocks()

    def _free_blocks(self) -> Iterator[int]:
        while self._block_bytes > self._target_bytes:
            self._block_bytes = max(self._target_bytes, self._block_bytes - STEP_BYTES)
            self.blocks.set_capacity(self._block_bytes - self._lent_bytes)
            yield self._block_bytes - self._target_bytes
