"""Checks a storage directory without changing it: briefly before it is used, or by reading every key.

The long checks are generators that yield the bytes of each small step, so that the caller sets the pace. All raise
StorageDamaged for damage, and another RewindError or OSError if they cannot tell.
"""

import struct
from bisect import bisect_left
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from hashlib import sha256
from itertools import chain
from pathlib import Path
from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import StorageDamaged
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, decode_stored, packed_contents
from rewinddb.model.log.effect_types import RawEffect
from rewinddb.operating_system.paths import exists
from rewinddb.storage.catalog_documents import (
    INDEXES_HIGH,
    KEPT_HIGH,
    KEPT_LOW,
    NEXT_ID_KEY,
    TABLES_HIGH,
    TABLES_LOW,
    load_catalog,
)
from rewinddb.storage.engine import scan
from rewinddb.storage.frozen_copy import stand_in
from rewinddb.storage.layout import (
    PREFIX_BYTES,
    RECEIPTS_PREFIX,
    STARTUP_RANGES,
    count_key,
    prefix_end,
    sindex_prefix,
    table_prefix,
)
from rewinddb.storage.manifest import CURRENT, wrap_file
from rewinddb.storage.rocks import RocksReader, has_database
from rewinddb.storage.rocks_errors import damage_error
from rewinddb.storage.rocks_options import RocksSettings

SETTINGS: Final = RocksSettings(cache_bytes=8 << 20)
STEP_BYTES: Final = 256 << 10
STEP_ROWS: Final = 256
DROPPED_SUFFIX: Final = " (dropped)"
_END: Final = b"\xff"

Steps = Generator[int]


class Miscounted(StorageDamaged):
    """A table has more or fewer rows than its stored count."""


def manifest_name(directory: Path) -> str:
    return (directory / CURRENT).read_text(encoding="ascii").strip()


def open_checked(directory: Path, log_index: int = 0, may_be_later: bool = False) -> RocksReader:
    """Opens storage read-only, if it has all its files and holds the state at `log_index`."""
    with ExitStack() as on_failure:
        reader = on_failure.enter_context(closing(RocksReader(directory, SETTINGS)))
        if reader.applied_index < log_index or (reader.applied_index > log_index and not may_be_later):
            problem = f"lists the state at log entry {reader.applied_index} instead of {log_index}"
            raise damage_error(directory / manifest_name(directory), problem)
        for file in reader.files():  # RocksDB opens most of them only when they are read
            path = directory / file.name.lstrip("/")
            try:
                size = path.stat().st_size
            except FileNotFoundError:
                raise damage_error(path, "is missing") from None
            if size != file.size_bytes:
                raise damage_error(path, f"has {size} bytes instead of {file.size_bytes}")
        on_failure.pop_all()
    return reader


def stored_index(directory: Path) -> int:
    """Reads all that a state machine loads at first, and returns the applied index, or 0 without a database."""
    if not has_database(directory):
        return 0
    with closing(open_checked(directory, may_be_later=True)) as reader:
        _read_startup_ranges(reader)
        return reader.applied_index


def _read_startup_ranges(reader: RocksReader) -> None:
    for low, high in STARTUP_RANGES:
        for _ in scan(reader, low, high):
            pass


def read_replaced_rows(directory: Path, payloads: Iterator[bytes]) -> None:
    """Reads all that a state machine reads when it applies these log entries."""
    effects: Iterator[RawEffect] = chain.from_iterable(decode_stored(one).effects for one in payloads if one)
    if not has_database(directory) or (first := next(effects, None)) is None:
        return
    with closing(RocksReader(directory, SETTINGS)) as reader:
        for effect in chain([first], effects):
            if effect[0] in (PUT_ROW, DELETE_ROW):
                reader.get(table_prefix(effect[1]) + effect[2])
            elif effect[0] == PUT_ROWS and (keys := packed_contents(effect)[0]):
                prefix = table_prefix(effect[1])
                if reader.scan_chunk(prefix + min(keys), prefix + max(keys) + b"\0", 1)[0]:
                    for key in keys:
                        reader.get(prefix + key)


def check_file(file: Path, scratch: Path) -> Steps:
    """Reads one storage file, with the rows that newer files replace. Creates a temporary directory in `scratch`."""
    with _opened_alone(file, scratch) as reader:
        for _, size in _chunks(reader, b"", _END):
            yield size


@contextmanager
def _opened_alone(file: Path, scratch: Path) -> Iterator[RocksReader]:
    with stand_in(file.parent, scratch) as directory:
        try:
            wrap_file(file, directory)
            with closing(RocksReader(directory, SETTINGS)) as reader:
                yield reader
        except FileNotFoundError:
            if exists(file):
                raise
            raise damage_error(file, "is missing") from None
        except StorageDamaged as error:
            raise StorageDamaged(error.message, error.hint, file.name) from error


def affected_objects(directory: Path, name: str, scratch: Path) -> Generator[int, None, list[str]]:
    """Names the tables, and then the indexes, whose keys cannot be read from one file of a directory.

    Raises StorageDamaged if the catalog or the row counts are unreadable too.
    """
    with closing(RocksReader(directory, SETTINGS)) as reader:
        _read_startup_ranges(reader)
        load_catalog(reader, catalog := Catalog())
        spans = [(one.first_key[:PREFIX_BYTES], one.last_key) for one in reader.files() if one.name.lstrip("/") == name]
    objects = {
        prefix: text for prefix, text in _objects(catalog) if any(first <= prefix <= last for first, last in spans)
    }
    with suppress(StorageDamaged), _opened_alone(directory / name, scratch) as reader:
        for prefix in list(objects):
            with suppress(StorageDamaged):
                for _, size in _chunks(reader, prefix, prefix_end(prefix)):
                    yield size
                del objects[prefix]
    return list(objects.values())


def table_name(catalog: Catalog, table: Table) -> str:
    """Names a live or kept table for a report of damage."""
    return catalog.name_of(table) + (DROPPED_SUFFIX if table.table_id in catalog.kept else "")


def _objects(catalog: Catalog) -> Iterator[tuple[bytes, str]]:
    """Yields the key prefix and the description of each table and index."""
    for table in catalog.stored_tables.values():
        yield table_prefix(table.table_id), f"the table {table_name(catalog, table)}"
    for table in catalog.stored_tables.values():
        for index in table.indexes.values():
            yield sindex_prefix(index.index_id), f"the index {index.name} of {table_name(catalog, table)}"
    yield RECEIPTS_PREFIX, "the idempotency keys"


def files_with_dropped_keys(reader: RocksReader) -> list[Path]:
    """The files that may hold a dropped table or index. A scan skips those keys, but a compaction may read them."""
    live = {int.from_bytes(key[-4:], "big") for key, _ in scan(reader, TABLES_LOW, INDEXES_HIGH)}
    dropped = [one for one in range(1, int.from_bytes(reader.get(NEXT_ID_KEY) or b"", "big")) if one not in live]
    prefixes = [*map(sindex_prefix, dropped), *map(table_prefix, dropped), _END]
    return [
        reader.directory / file.name.lstrip("/")
        for file in reader.files()
        if prefixes[bisect_left(prefixes, file.first_key[:PREFIX_BYTES])] <= file.last_key
    ]


class KeyScan:
    """Reads every key from `position` on, past the block cache. It can continue in a newer state of the directory.

    The row count of a table is compared if the whole table was read in one state.

    Attributes:
        digests: By table ID, if they are requested. They omit indexes, which each member builds for itself.
    """

    def __init__(self, position: bytes = b"", with_digests: bool = False) -> None:
        self.position = position
        self.digests: dict[int, str] = {}
        self._with_digests = with_digests

    @property
    def is_complete(self) -> bool:
        return self.position == _END

    def read(self, reader: RocksReader) -> Steps:
        documents = chain(scan(reader, TABLES_LOW, TABLES_HIGH), scan(reader, KEPT_LOW, KEPT_HIGH))
        for table_id in sorted(int.from_bytes(key[-4:], "big") for key, _ in documents):
            yield from self._read_others(reader, table_prefix(table_id))
            yield from self._read_table(reader, table_id)
        yield from self._read_others(reader, _END)

    def _read_others(self, reader: RocksReader, high: bytes) -> Steps:
        for items, size in _chunks(reader, self.position, high):
            self.position = items[-2] + b"\0"
            yield size
        self.position = max(self.position, high)

    def _read_table(self, reader: RocksReader, table_id: int) -> Steps:
        low, count = table_prefix(table_id), 0
        is_whole, contents, lengths = self.position == low, sha256(), sha256()
        for items, size in _chunks(reader, self.position, prefix_end(low)):
            count += len(items) // 2
            if self._with_digests:  # the position stays, so that another attempt reads the whole table
                contents.update(b"".join(items))
                lengths.update(struct.pack(f"<{len(items)}I", *map(len, items)))
            else:
                self.position = items[-2] + b"\0"
            yield size
        if is_whole and count != (stored := int.from_bytes(reader.get(count_key(table_id)) or b"", "big")):
            self.position = low
            load_catalog(reader, catalog := Catalog())
            name = table_name(catalog, catalog.stored_table(table_id))
            raise Miscounted(f"the table {name} has {count} rows, but {stored} were counted")
        if is_whole and self._with_digests:
            self.digests[table_id] = sha256(contents.digest() + lengths.digest()).hexdigest()
        self.position = max(self.position, prefix_end(low))


def _chunks(reader: RocksReader, low: bytes, high: bytes) -> Iterator[tuple[list[bytes], int]]:
    """Yields keys and values in turns, with their total size."""
    take, limit = reader.row_reader(low, high), 1
    while items := list(chain.from_iterable(take(limit))):
        size = sum(map(len, items))
        yield items, size
        limit = max(1, min(STEP_ROWS, 4 * limit, limit * STEP_BYTES // size))
