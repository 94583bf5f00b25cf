"""A common interface to the rows of a base state: a backup in a vault, a local checkpoint, or the empty state.

A checkpoint is hard-linked and never modified, so using one costs the same for any number of rows.
"""

import os
import shutil
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from itertools import chain, compress, starmap
from pathlib import Path
from typing import Final
from weakref import finalize

from rewinddb.backup.images.block_writer import spare_worker_count
from rewinddb.backup.images.blocks import BlockContent, read_ahead, read_block
from rewinddb.backup.images.image_loading import ImageLoader, Progress
from rewinddb.backup.images.index_entries import read_entries
from rewinddb.backup.images.receipts import read_receipts
from rewinddb.backup.images.table_reader import find_rows, read_contents, read_rows, reading_order, whole_table
from rewinddb.backup.recovery.reading.checkpoints import blaming_checkpoint, lock_checkpoint, parse_checkpoint_name
from rewinddb.backup.vaults.format.manifest import BaseState, ImageManifest, TableImage
from rewinddb.backup.vaults.format.prefetch import prefetching
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.log.packed_rows import encode_rows
from rewinddb.server.jobs.scratch import has_room
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.checking import open_checked
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import scan
from rewinddb.storage.entry_blocks import entry_blocks, is_reusable
from rewinddb.storage.layout import prefix_end, table_prefix
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import DEFAULT_SETTINGS, RocksSettings
from rewinddb.storage.rocks_views import columns
from rewinddb.storage.table_sizes import estimate_row_bytes

SCRATCH_SETTINGS: Final = RocksSettings(cache_bytes=32 << 20, memtable_bytes=32 << 20, memtables=2)
KEYS_PER_READ: Final = 32  # their rows are in memory together
SMALL_ROWS_PER_SCAN: Final = 128
SMALL_ROW_BYTES: Final = 4 << 10
NOT_LINKED: Final = ("LOCK", "LOG")  # per-directory RocksDB files

RowReducer = Callable[[bytes], bytes]
"""Reduces a row to what the caller needs, such as a digest, so that the rows are not all in memory at once."""


class ImageRows:
    """The rows of one base state. This class itself has none, as a `BareState`."""

    def __init__(self, image: BaseState) -> None:
        self._image = image

    def load_into(self, folder: Path, tables: Sequence[Table] | None, workers: int, progress: Progress) -> None:
        """Fills `folder` with the catalog and at least the rows of `tables`, or of all tables if None.

        `workers` is the number of processes to use when loading everything.
        """
        BulkLoad(folder, SCRATCH_SETTINGS).finish(image_catalog(self._image), self._image.log_index)

    def prefetching(self, tables: Iterable[TableImage]) -> AbstractContextManager[ImageRows]:
        """Returns these rows for reading the `blocks` of these tables, in this order."""
        return nullcontext(self)

    def blocks(self, table: TableImage) -> Iterator[BlockContent] | None:
        """Returns a table's rows as blocks, or None if the rows are not stored as blocks."""
        return None

    def find(self, table: TableImage, keys: Collection[bytes], keep: RowReducer = bytes) -> dict[bytes, bytes]:
        """Returns the existing rows for `keys`, each reduced by `keep`."""
        return {}

    def scan(self, table: TableImage) -> Iterator[tuple[bytes, bytes]]:
        """Yields all keys of a table with their rows, in order."""
        return iter(())

    def keys(self, table: TableImage) -> Iterator[bytes]:
        return (key for key, _ in self.scan(table))

    def row_bytes(self, table: TableImage) -> int:
        """The size of a table's rows, uncompressed. It may be an estimate."""
        return table.row_bytes

    def entries(self, table: TableImage, index_id: int) -> Iterator[bytes] | None:
        """Returns the encoded `storage/entry_blocks` of an index, or None if it has none."""
        return None

    def changed_keys(self, table: TableImage) -> Iterable[Collection[bytes]]:
        """Yields, in batches, the primary keys of the rows for which `entries` are outdated."""
        return ()


def image_catalog(image: BaseState) -> Catalog:
    catalog = Catalog()
    for effect in image.catalog:
        catalog.apply(effect)
    catalog.next_id = max(catalog.next_id, image.next_id)
    return catalog


class VaultRows(ImageRows):
    """The rows of a full or incremental base backup in a vault. Blocks are verified as they are read."""

    def __init__(self, vault: Vault, image: BaseState) -> None:
        super().__init__(image)
        self._vault = vault

    def load_into(self, folder: Path, tables: Sequence[Table] | None, workers: int, progress: Progress) -> None:
        images, settings, is_packed = self._image.tables, DEFAULT_SETTINGS, True
        if tables is not None:  # a short-lived scratch copy
            requested = {(table.table_id, table.uuid) for table in tables}
            images = tuple(image for image in images if (image.table_id, image.uuid) in requested)
            # Workers write hundreds of megabytes between two reports, at which the scratch space is checked.
            surely_fits = has_room(folder, sum(image.row_bytes for image in images))
            settings, is_packed, workers = SCRATCH_SETTINGS, False, spare_worker_count() if surely_fits else 0
        load = BulkLoad(folder, settings, is_packed)
        try:
            ImageLoader(self._vault, workers, settings, is_packed).load(images, load, progress)
            blocks = self._image.receipts if tables is None and isinstance(self._image, ImageManifest) else ()
            load.finish(image_catalog(self._image), self._image.log_index, read_receipts(self._vault, blocks))
        except BaseException:
            load.cancel()
            raise

    @contextmanager
    def prefetching(self, tables: Iterable[TableImage]) -> Iterator[ImageRows]:
        with prefetching(self._vault, reading_order(map(whole_table, tables))) as vault:
            yield VaultRows(vault, self._image)

    def blocks(self, table: TableImage) -> Iterator[BlockContent] | None:
        return read_contents(self._vault, table)

    def find(self, table: TableImage, keys: Collection[bytes], keep: RowReducer = bytes) -> dict[bytes, bytes]:
        return {key: keep(row) for key, row in find_rows(self._vault, table, keys)}

    def scan(self, table: TableImage) -> Iterator[tuple[bytes, bytes]]:
        return chain.from_iterable(starmap(zip, read_rows(self._vault, whole_table(table))))

    def entries(self, table: TableImage, index_id: int) -> Iterator[bytes] | None:
        blocks = read_entries(self._vault, self._image, table, index_id)
        return None if blocks is None else (content.plain for content in blocks)

    def changed_keys(self, table: TableImage) -> Iterable[Collection[bytes]]:
        blocks = [block for layer in table.layers[1:] for block in layer]
        with prefetching(self._vault, blocks) as vault:
            yield from (keys for keys, _ in read_ahead(read_block, vault, blocks))


class CheckpointRows(ImageRows):
    """The rows of a local checkpoint, which stays locked for the lifetime of this object."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._reader: RocksReader | None = None
        self._index_reader: CheckpointReader | None = None
        finalize(self, os.close, lock_checkpoint(folder))
        if (checkpoint := parse_checkpoint_name(folder.name)) is not None:
            with blaming_checkpoint(folder.name):
                open_checked(folder, checkpoint.log_index).close()

    def load_into(self, folder: Path, tables: Sequence[Table] | None, workers: int, progress: Progress) -> None:
        link_storage(self.folder, folder)

    def find(self, table: TableImage, keys: Collection[bytes], keep: RowReducer = bytes) -> dict[bytes, bytes]:
        reader = self._reader = self._reader or RocksReader(self.folder, SCRATCH_SETTINGS)
        ordered, prefix = sorted(keys), table_prefix(table.table_id)
        found: dict[bytes, bytes] = {}
        for start in range(self._scan_dense(reader, prefix, ordered, keep, found), len(ordered), KEYS_PER_READ):
            chunk = ordered[start : start + KEYS_PER_READ]
            with blaming_checkpoint(self.folder.name):
                rows = reader.get_many([prefix + key for key in chunk])
            found.update((key, keep(row)) for key, row in zip(chunk, rows, strict=True) if row is not None)
        return found

    def _scan_dense(
        self, reader: RocksReader, prefix: bytes, ordered: list[bytes], keep: RowReducer, found: dict[bytes, bytes]
    ) -> int:
        """Adds rows to `found` by a scan, while most stored keys are requested. Returns how many keys that settles."""
        at, limit = 0, KEYS_PER_READ
        if len(ordered) < KEYS_PER_READ:
            return at
        with blaming_checkpoint(self.folder.name):
            next_rows = reader.row_reader(prefix + ordered[0], prefix + ordered[-1] + b"\0")
            while at < len(ordered):
                keys, rows = columns(next_rows(limit), len(prefix))
                end = bisect_right(ordered, keys[-1], at) if len(keys) == limit else len(ordered)
                requested, at, size = ordered[at:end], end, sum(map(len, rows))
                if requested != keys:
                    is_requested = list(map(set(requested).__contains__, keys))
                    keys, rows = list(compress(keys, is_requested)), list(compress(rows, is_requested))
                found.update(zip(keys, map(keep, rows), strict=True))
                if 2 * len(requested) < limit:
                    break
                limit = SMALL_ROWS_PER_SCAN if size <= limit * SMALL_ROW_BYTES else KEYS_PER_READ
        return at

    def scan(self, table: TableImage) -> Iterator[tuple[bytes, bytes]]:
        reader = self._reader = self._reader or RocksReader(self.folder, SCRATCH_SETTINGS)
        prefix = table_prefix(table.table_id)
        with blaming_checkpoint(self.folder.name):
            yield from ((key[len(prefix) :], row) for key, row in scan(reader, prefix, prefix_end(prefix)))

    def row_bytes(self, table: TableImage) -> int:
        reader = self._reader = self._reader or RocksReader(self.folder, SCRATCH_SETTINGS)
        with blaming_checkpoint(self.folder.name):
            return estimate_row_bytes(reader, table.table_id, table.rows)

    def entries(self, table: TableImage, index_id: int) -> Iterator[bytes] | None:
        reader = self._index_reader = self._index_reader or CheckpointReader(self.folder)
        for index in reader.catalog.tables[table.table_id].indexes.values():
            if index.index_id == index_id and is_reusable(reader, index):
                return starmap(encode_rows, entry_blocks(reader, index_id))
        return None


def link_storage(source: Path, folder: Path) -> None:
    """Creates `folder` as a writable copy of a storage directory that is not being written, sharing its data files."""
    folder.mkdir(parents=True, mode=0o700)
    for path in source.iterdir():
        if path.name.startswith(NOT_LINKED):
            continue
        if path.suffix == ".sst":
            link_or_copy(path, folder / path.name)
        else:  # the engine appends to the other files
            shutil.copyfile(path, folder / path.name)


def link_or_copy(path: Path, to: Path) -> None:
    """Hard-links a file, or copies it if that fails, as it does across file systems."""
    try:
        os.link(path, to)
    except OSError:
        shutil.copyfile(path, to)
