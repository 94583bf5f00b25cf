"""RocksDB tuning: memory budgets and the options for files and memtables.

Except for FORMAT_VERSION, these settings affect performance only, never the engine's contents.
"""

import resource
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from rocksdict import BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, Options, WriteBufferManager

from rewinddb.operating_system.open_files import RESERVED_SHARE, limit, max_engine_files

# A snapshot consists of RocksDB's files, so all members must write a format that the others can read, whatever the
# default of their library is.
FORMAT_VERSION: Final = 6
ZSTD_LEVEL: Final = 1
BLOCK_BYTES: Final = 16 << 10  # as fast as 4 KB for cached gets, and 60 % of the size with zstd
PARTITION_BYTES: Final = 16 << 10  # of a filter or block index; a file pins 100 bytes in memory for each
SHARD_BYTES: Final = 8 << 20  # of the block cache; see `new_block_cache`
ROCKSDB_SHARD_BYTES: Final = 512 << 10
MAX_SKIPS: Final = 128  # tombstones and old versions that an iterator passes in one step; see `key_windows`
SLOWDOWN_FILES: Final = 30  # level 0 file count at which writes slow down and flushes wait
MAX_MANIFEST_BYTES: Final = 4 << 20  # enough to list 20,000 files; see `wiping._renew_manifest`
RECENT_SHARE: Final = 4  # 1/N of the cache is for recently read rows
MAX_RECENT_BYTES: Final = 512 << 20
LAZY_ROWS_SHARE: Final = 16  # 1/N of the main engine's cache is for large rows with their offsets (`lazy_row`)
MAX_LAZY_ROWS_BYTES: Final = 64 << 20
COLUMNS_SHARE: Final = 8  # `column_cache` may borrow 1/N of the main engine's cache from its block cache
BUFFER_SHARE: Final = 4  # 1/N of a large cache is for `cache_buffer`, which then also holds rows
LOOKUPS_SHARE: Final = 16  # 1/N of a small cache is for `cache_buffer`, which then holds only index lookups
UNFILTERED_FILES_SHARE: Final = 2 * RESERVED_SHARE  # 1/N of the open file limit is for `unfiltered_options`
BUFFER_SLOTS_SHARE: Final = 16  # the hash table of `cache_buffer` adds 1/N to its size


@dataclass(frozen=True, slots=True)
class RocksSettings:
    """The sizes of one engine. A get takes 4 µs if the rows fit in the block cache, and 8 µs or more otherwise.

    `recent_bytes` of the cache hold rows as Python objects (0.2 µs per hit). `buffer_bytes` hold index lookups and, in
    a large cache, rows (storage/cache_buffer; 0.5 to 1 µs per hit). Memtables take at most half of the cache.
    """

    cache_bytes: int = 512 << 20
    memtable_bytes: int = 64 << 20
    memtables: int = 4
    background_jobs: int = 2
    compression: str = "lz4"  # or zstd, used for the bottommost level, which holds nearly all data
    compacts: bool = True  # False for a copy that is soon replaced by a newer one
    level0_files: int = 4  # how many start a compaction
    is_main: bool = False  # the server's main engine, which may keep more files open
    room_bytes: Callable[[], int] | None = None  # the disk space that compactions may use now; None for any

    @property
    def recent_bytes(self) -> int:
        return min(self.cache_bytes // RECENT_SHARE, MAX_RECENT_BYTES)

    @property
    def lazy_rows_bytes(self) -> int:
        """A process has one cache of lazy rows, which its main engine accounts for."""
        return min(self.cache_bytes // LAZY_ROWS_SHARE, MAX_LAZY_ROWS_BYTES) if self.is_main else 0

    @property
    def columns_bytes(self) -> int:
        """A part of `block_cache_bytes`, which the block cache has for as long as no scan needs it."""
        return self.cache_bytes // COLUMNS_SHARE if self.is_main else 0

    @property
    def buffers_rows(self) -> bool:
        """Whether `cache_buffer` holds rows. It does if it is larger than `recent_bytes` can be."""
        return self.cache_bytes // BUFFER_SHARE > MAX_RECENT_BYTES

    @property
    def buffer_bytes(self) -> int:
        """A power of two, as `cache_buffer` needs."""
        share = BUFFER_SHARE if self.buffers_rows else LOOKUPS_SHARE
        return 1 << max(1, self.cache_bytes // share).bit_length() - 1

    @property
    def block_cache_bytes(self) -> int:
        """The remainder of the cache budget."""
        rows_bytes = self.recent_bytes + self.lazy_rows_bytes
        return self.cache_bytes - rows_bytes - self.buffer_bytes - self.buffer_bytes // BUFFER_SLOTS_SHARE

    @property
    def write_buffer_bytes(self) -> int:
        """The size of one memtable."""
        return min(self.memtable_bytes, self.cache_bytes // (2 * self.memtables))


DEFAULT_SETTINGS: Final = RocksSettings()


def _new_options() -> Options:
    options = Options(raw_mode=True)
    # Each opening starts 15 threads, and aborts the process if it cannot. These limits count their 120 MiB of stacks.
    if any(resource.getrlimit(one)[0] != resource.RLIM_INFINITY for one in (resource.RLIMIT_DATA, resource.RLIMIT_AS)):
        options.set_max_file_opening_threads(1)
    return options


def new_block_cache(size_bytes: int) -> Cache:
    """A block cache whose shards can hold the unpartitioned filters of files from version 0.8.0 and earlier.

    RocksDB makes up to 64 shards of at least 512 KiB, and reads a block that exceeds its shard again for each lookup.
    Their number stays when the capacity changes.
    """
    cache = Cache(max(1, size_bytes // SHARD_BYTES) * ROCKSDB_SHARD_BYTES)
    cache.set_capacity(size_bytes)
    return cache


def _block_options(cache: Cache) -> BlockBasedOptions:
    """Keeps filters and block indexes in the cache. Outside it, each opening would take 1.44 bytes for each key.

    This adds 2 µs to a lookup among 40 million keys. More shards, the hyper-clock cache, and keeping the top levels
    outside the cache each save less than a third of that.
    """
    blocks = BlockBasedOptions()
    blocks.set_block_cache(cache)
    blocks.set_cache_index_and_filter_blocks(True)
    blocks.set_pin_top_level_index_and_filter(True)
    return blocks


def database_options(settings: RocksSettings, cache: Cache | None = None) -> Options:
    """The RocksDB options, also used for bulk loading. `cache` is an existing block cache to use.

    Measured without gain: 8 KB blocks (only the first index reads get cheaper), `prepopulate_block_cache` (loads cost a
    tenth more), memtables of 16 or 128 MB (ranges or loads get slower), a first level of 1 GB, compacting eight new
    files at once, a hash index in blocks, the hyper-clock cache.
    """
    cache = cache or new_block_cache(settings.block_cache_bytes)
    blocks = _block_options(cache)
    blocks.set_format_version(FORMAT_VERSION)
    blocks.set_block_size(BLOCK_BYTES)
    # Rows between two restart points are scanned linearly. Compared with RocksDB's default of 16, an interval of 4
    # makes a 1 KB get 0.3 µs faster and files 0.5% larger.
    blocks.set_block_restart_interval(4)
    blocks.set_bloom_filter(10, block_based=False)
    blocks.set_index_type(BlockBasedIndexType.two_level_index_search())
    blocks.set_partition_filters(True)
    blocks.set_metadata_block_size(PARTITION_BYTES)
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(settings.is_main)  # each lookup consults all of these files
    options = _new_options()
    # Charge memtables to the block cache, which saves 30 MB with a million rows of 1 KB.
    max_bytes = settings.write_buffer_bytes * settings.memtables
    options.set_write_buffer_manager(
        WriteBufferManager.new_write_buffer_manager_with_cache(max_bytes, allow_stall=False, cache=cache)
    )
    options.create_if_missing(True)  # noqa: FBT003
    options.set_block_based_table_factory(blocks)
    options.set_compression_type(DBCompressionType.lz4())
    # Level 0 files are soon rewritten, and compressing them costs a third of a flush (1.2 µs per 1 KB row).
    options.set_compression_per_level([DBCompressionType.none()] + [DBCompressionType.lz4()] * 6)
    if settings.compression == "zstd":
        options.set_bottommost_compression_type(DBCompressionType.zstd())
        # Compaction takes 1.06 s at level 1 and 1.65 s at the default 3, for equal size (300,000 rows of 1 KB).
        options.set_bottommost_compression_options(-14, ZSTD_LEVEL, 0, 0, enable=True)
    options.set_write_buffer_size(settings.write_buffer_bytes)
    options.set_max_write_buffer_number(settings.memtables)
    # An insert first looks up the old row. This filter cuts the memtable search from 2.9 µs to 0.65 µs.
    options.set_memtable_prefix_bloom_ratio(0.02)
    options.set_memtable_whole_key_filtering(True)
    options.set_max_background_jobs(settings.background_jobs)
    options.set_disable_auto_compactions(not settings.compacts or settings.room_bytes is not None)
    options.set_level_zero_file_num_compaction_trigger(settings.level0_files)
    options.set_level_zero_slowdown_writes_trigger(SLOWDOWN_FILES)
    options.set_level_zero_stop_writes_trigger(50)
    options.set_max_open_files(max_engine_files(settings.is_main))
    options.set_bytes_per_sync(1 << 20)
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_max_manifest_file_size(MAX_MANIFEST_BYTES)
    options.set_keep_log_file_num(4)
    options.set_max_log_file_size(8 << 20)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options


def unfiltered_options(cache: Cache) -> Options:
    """The options of a secondary instance that loads blocks into `cache` without consulting bloom filters."""
    options = _new_options()
    options.set_block_based_table_factory(_block_options(cache))
    options.set_max_open_files(limit() // UNFILTERED_FILES_SHARE)  # with a limit, files are opened on first use
    options.set_skip_stats_update_on_db_open(True)
    options.set_advise_random_on_open(False)  # lets the kernel read ahead of a scan
    options.set_keep_log_file_num(1)
    options.set_max_log_file_size(1 << 20)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options
