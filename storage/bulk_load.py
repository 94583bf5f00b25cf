"""Bulk-loads sorted rows into a new storage directory, for restores and for snapshots from other servers.

Invariant: the directory gets its final name only when it is complete. Until then everything is in `<name>.loading`,
which the next attempt removes.

Rows are written to SST files that the engine ingests unchanged; other processes may write them (`write_sorted`). For
speed they use LZ4 or no compression: on two busy cores, 200,000 rows of 1 KB take 0.4 s of CPU time uncompressed, 1.2 s
with LZ4 and 2.7 s with the engine's Zstandard.
"""

import shutil
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from rocksdict import DBCompressionType, Options, SstFileWriter

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt
from rewinddb.model.log.receipts import ReceiptChange
from rewinddb.operating_system.os_calls import sync_path
from rewinddb.operating_system.paths import exists
from rewinddb.storage.catalog_documents import save_catalog
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, table_prefix
from rewinddb.storage.receipts import write_sets
from rewinddb.storage.rocks import RocksEngine, outlasting_stalls
from rewinddb.storage.rocks_errors import convert_error
from rewinddb.storage.rocks_options import DEFAULT_SETTINGS, RocksSettings, database_options

FILE_BYTES: Final = 64 << 20
CHECK_ROWS: Final = 1000  # rows between checks of the file size


class SortedFile(NamedTuple):
    """An SST file with rows of one table. The keys include the table prefix."""

    path: Path
    table_id: int
    rows: int
    first_key: bytes
    last_key: bytes


def write_sorted(
    path: Path,
    table_id: int,
    batches: Iterable[tuple[Sequence[bytes], Sequence[bytes]]],
    settings: RocksSettings = DEFAULT_SETTINGS,
    is_packed: bool = True,
) -> SortedFile | None:
    """Writes sorted (keys, rows) batches of one table to an SST file for `BulkLoad.adopt`.

    Returns None if there are no rows. Raises Corrupt if the keys are out of order.
    """
    prefix = table_prefix(table_id)
    writer: Any = None
    count = 0
    first = last = b""
    for keys, rows in batches:
        if not keys:
            continue
        if writer is None:
            writer = SstFileWriter(file_options(settings, is_packed))
            writer.open(str(path))
            first = prefix + keys[0]
        _put(writer, table_id, prefix, keys, rows)
        count += len(keys)
        last = prefix + keys[-1]
    if writer is None:
        return None
    _finish(writer)
    return SortedFile(path, table_id, count, first, last)


def write_entries(path: Path, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
    """Writes at least one engine key, in ascending order, to an SST file for `RocksEngine.ingest`."""
    writer: Any = SstFileWriter(file_options(DEFAULT_SETTINGS, is_packed=True))
    try:
        writer.open(str(path))
        _put_all(writer, keys, values)
    except Exception as error:  # rocksdict raises plain Exception
        raise convert_error(error) from error
    _finish(writer)


def file_options(settings: RocksSettings, is_packed: bool) -> Options:
    """Options for SST files. RocksDB applies its bottommost compression setting to them."""
    options = database_options(settings)
    packing = DBCompressionType.lz4() if is_packed else DBCompressionType.none()
    options.set_compression_type(packing)
    options.set_bottommost_compression_type(packing)
    return options


def _put(writer: Any, table_id: int, prefix: bytes, keys: Sequence[bytes], rows: Sequence[bytes]) -> None:
    try:
        _put_all(writer, map(prefix.__add__, keys), rows)
    except Exception as error:  # rocksdict raises plain Exception
        raise _convert_error(error, table_id) from error


def _put_all(writer: Any, keys: Iterable[bytes], values: Iterable[bytes]) -> None:
    """Loops in C, which saves a fifth of the time of an index entry."""
    deque(map(writer.__setitem__, keys, values, strict=True), maxlen=0)


def _finish(writer: Any) -> None:
    try:
        writer.finish()
    except Exception as error:
        raise convert_error(error) from error


class BulkLoad:
    """Loads rows one table at a time, each in key order. Must end with `finish` or `cancel`."""

    def __init__(self, directory: Path, settings: RocksSettings = DEFAULT_SETTINGS, is_packed: bool = True) -> None:
        if exists(directory):
            raise Corrupt(f"{directory} already exists", "Rows can be loaded only into a new directory.")
        self._directory = directory
        self._loading = directory.with_name(directory.name + ".loading")
        shutil.rmtree(self._loading, ignore_errors=True)
        self._files_directory = self._loading / "files"
        self._files_directory.mkdir(parents=True)
        self._settings = settings
        self._options = file_options(settings, is_packed)
        self._files: list[Path] = []
        self._numbers = 0
        self._writer: Any = None  # the type stub does not cover raw mode (bytes keys and values)
        self._last_key = b""
        self.counts: dict[int, int] = {}

    def add(self, table_id: int, keys: Sequence[bytes], rows: Sequence[bytes]) -> None:
        """Appends rows to a table. Raises Corrupt if the keys are out of order."""
        if not keys:
            self.counts.setdefault(table_id, 0)
            return
        prefix = table_prefix(table_id)
        self._check_order(table_id, prefix + keys[0])
        self.counts[table_id] = self.counts.get(table_id, 0) + len(keys)
        for start in range(0, len(keys), CHECK_ROWS):
            writer = self._writer or self._begin_file()
            _put(writer, table_id, prefix, keys[start : start + CHECK_ROWS], rows[start : start + CHECK_ROWS])
            if writer.file_size() >= FILE_BYTES:
                self._end_file()
        self._last_key = prefix + keys[-1]

    def new_file(self) -> Path:
        """Allocates the path of the next SST file, which another process may write."""
        path = self._files_directory / f"{self._numbers:06d}.sst"
        self._numbers += 1
        return path

    def adopt(self, file: SortedFile) -> None:
        """Appends the rows of a file made by `write_sorted`. Raises Corrupt if the keys are out of order."""
        self._end_file()
        self._check_order(file.table_id, file.first_key)
        self.counts[file.table_id] = self.counts.get(file.table_id, 0) + file.rows
        self._files.append(file.path)
        self._last_key = file.last_key

    def _check_order(self, table_id: int, first_key: bytes) -> None:
        is_same_table = self._last_key.startswith(table_prefix(table_id))
        if self.counts.get(table_id) and not is_same_table:
            raise Corrupt(f"the rows of table {table_id} are not contiguous")
        if first_key <= self._last_key:
            if is_same_table:
                raise Corrupt(f"the rows of table {table_id} are not in key order")
            self._end_file()  # keys must ascend within a file, but files may come in any order

    def _begin_file(self) -> Any:
        path = self.new_file()
        self._files.append(path)
        self._writer = SstFileWriter(self._options)
        self._writer.open(str(path))
        return self._writer

    def _end_file(self) -> None:
        if self._writer is not None:
            _finish(self._writer)
            self._writer = None

    def finish(self, catalog: Catalog, applied_index: int, receipts: Iterable[ReceiptChange] = ()) -> None:
        """Durably completes the directory with the rest of a state. Indexes are built later."""
        self._end_file()
        with closing(RocksEngine(self._loading / "engine", self._settings)) as engine:
            if self._files:
                engine.ingest(self._files)
            for part in write_sets(receipts):
                outlasting_stalls(partial(engine.write, part, applied_index))
            last = WriteSet()
            save_catalog(last, catalog)
            for table_id, count in self.counts.items():
                last.put(count_key(table_id), count.to_bytes(8, "big"))
            outlasting_stalls(partial(engine.write, last, applied_index))
            engine.flush()
        (self._loading / "engine").rename(self._directory)
        sync_path(self._directory)
        sync_path(self._directory.parent)
        shutil.rmtree(self._loading)

    def cancel(self) -> None:
        """Deletes what was loaded."""
        self._writer = None
        shutil.rmtree(self._loading, ignore_errors=True)


def _convert_error(error: Exception, table_id: int) -> Exception:
    if "order" in str(error):
        return Corrupt(f"the rows of table {table_id} are not in key order")
    return convert_error(error)
