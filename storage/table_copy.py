"""Copies a table with its secondary indexes from one storage directory into another. Neither is being served."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

from rewinddb.model.catalog import Table
from rewinddb.storage.bulk_load import write_entries
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, omitted_key, prefix_end, ready_key, sindex_prefix, table_prefix
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.rocks_options import RocksSettings

SETTINGS: Final = RocksSettings(cache_bytes=32 << 20, compacts=False)
FILE_BYTES: Final = 32 << 20
ENTRY_BYTES: Final = 100  # Python's overhead
READ_ROWS: Final = 32


def copy_table(source: Path, target: Path, table: Table) -> None:
    """Replaces the table's rows, count and index entries in `target`. Its catalog is left as it is."""
    index_ids = [index.index_id for index in table.indexes.values()]
    prefixes = [table_prefix(table.table_id), *map(sindex_prefix, index_ids)]
    with closing(RocksReader(source, SETTINGS)) as reader, closing(RocksEngine(target, SETTINGS)) as engine:
        changes = WriteSet()
        for prefix in prefixes:
            if engine.scan_chunk(prefix, prefix_end(prefix), 1)[0]:
                changes.delete_range(prefix, prefix_end(prefix))
        for key in (count_key(table.table_id), *map(ready_key, index_ids), *map(omitted_key, index_ids)):
            changes.rows[key] = reader.get(key)
        engine.write(changes, engine.applied_index)
        engine.flush()
        for prefix in prefixes:
            for keys, values in _batches(reader, prefix):
                write_entries(file := target / "copied", keys, values)
                engine.ingest([file])
                file.unlink(missing_ok=True)


def _batches(reader: RocksReader, prefix: bytes) -> Iterator[tuple[list[bytes], list[bytes]]]:
    take = reader.row_reader(prefix, prefix_end(prefix))
    keys: list[bytes] = []
    values: list[bytes] = []
    size = 0
    while rows := take(READ_ROWS):
        for key, value in rows:
            keys.append(key)
            values.append(value)
            size += ENTRY_BYTES + len(key) + len(value)
        if size >= FILE_BYTES:
            yield keys, values
            keys, values, size = [], [], 0
    if keys:
        yield keys, values
