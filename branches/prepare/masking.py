"""Rewrites a table with statements applied to each row, at the speed of a scan and without a trace of the old rows.

    scan ──► apply changes ──► write sorted files ──► wipe the old rows ──► ingest the files

Nothing is deleted before the new files are complete.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from rewinddb.branches.prepare.table_changes import RowChange, StoredRow
from rewinddb.model.catalog import Table
from rewinddb.model.values import datum as d
from rewinddb.storage.bulk_load import FILE_BYTES, SortedFile, write_sorted
from rewinddb.storage.layout import count_key, prefix_end, ready_key, sindex_prefix, table_prefix
from rewinddb.storage.wiping import WipingEngine

CHUNK_ROWS: Final = 1000

KeysAndRows = tuple[list[bytes], list[bytes]]


def rewrite_table(
    engine: WipingEngine, table: Table, changes: Sequence[RowChange], scratch: Path, progress: Callable[[int], None]
) -> None:
    """Applies the changes to all rows, and invalidates the table's indexes. Raises PrepareFailed or RewindError.

    Args:
        scratch: an empty directory on the same file system.
        progress: called with the number of rows in each chunk.
    """
    prefix = table_prefix(table.table_id)
    next_rows = engine.row_reader(prefix, prefix_end(prefix))
    chunks = _changed_chunks(next_rows, len(prefix), table.primary_key, changes, progress)
    files = list(_write_files(chunks, table.table_id, scratch))
    if not any(change.has_changed_rows for change in changes):
        return
    ranges = [prefix, *(sindex_prefix(index.index_id) for index in table.indexes.values())]
    engine.wipe([(low, prefix_end(low)) for low in ranges])
    if files:
        engine.ingest([file.path for file in files])
    count = sum(file.rows for file in files)
    marks = dict.fromkeys(ready_key(index.index_id) for index in table.indexes.values())
    engine.put({**marks, count_key(table.table_id): count.to_bytes(8, "big")})


def _changed_chunks(
    next_rows: Callable[[int], list[tuple[bytes, bytes]]],
    skip: int,
    primary_key: str,
    changes: Sequence[RowChange],
    progress: Callable[[int], None],
) -> Iterator[KeysAndRows]:
    while found := next_rows(CHUNK_ROWS):
        rows: list[StoredRow | None] = [(d.loads(text), text) for _, text in found]
        for change in changes:
            change.apply(rows, primary_key)
        keys = [key[skip:] for (key, _), row in zip(found, rows, strict=True) if row is not None]
        progress(len(found))
        yield keys, [row[1] for row in rows if row is not None]


def _write_files(chunks: Iterator[KeysAndRows], table_id: int, scratch: Path) -> Iterator[SortedFile]:
    """Writes the rows to sorted files of about FILE_BYTES each."""
    is_over = False

    def part() -> Iterator[KeysAndRows]:
        nonlocal is_over
        size = 0
        while size < FILE_BYTES:
            chunk = next(chunks, None)
            if chunk is None:
                is_over = True
                return
            size += sum(map(len, chunk[1]))
            yield chunk

    while not is_over:
        file = write_sorted(scratch / f"{table_id}-{len(list(scratch.iterdir()))}.sst", table_id, part())
        if file is not None:
            yield file
