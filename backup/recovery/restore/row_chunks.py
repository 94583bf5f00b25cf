"""Produces compressed chunks of rows for restoring tables into a running server.

A table that the log does not change is passed on as the base backup's blocks. Others are rebuilt in a scratch directory
and then compressed.

Every row of a block is validated before the block is yielded, and a table's key order and row count before its chunks
end. Blocks of this cluster's own backups need no row checks: the log holds the hash of their manifest, which holds
theirs.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from operator import lt
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.images.blocks import BlockContent, check_count
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan
from rewinddb.backup.recovery.restore.changed_keys import ChangedKeys
from rewinddb.backup.recovery.restore.disk_room import COPIES, missing_at_end, require_room
from rewinddb.backup.recovery.restore.rebuild import TableSubset, check_rows, rebuild
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.model.catalog import Table
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.packed_rows import compress_rows, encode_rows
from rewinddb.model.selection import TableName
from rewinddb.operating_system.paths import exists
from rewinddb.server.data.disk_space import Space, measure
from rewinddb.server.data.disk_usage import DiskUsage
from rewinddb.server.data.scratch_files import scratch_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader

CHUNK_BYTES: Final = 4 << 20  # bytes of rows, as in a base backup's blocks
MAX_CHUNK_BYTES: Final = 8 << 20  # a larger block is split into several chunks
MAX_PENDING_CHUNKS: Final = 8  # in files, on their way to the server; see `chunk_transfer`


class RowChunk(NamedTuple):
    """Rows of a table in key order. `packed` has the format of model/log/packed_rows, and `plain` is uncompressed."""

    table_id: int
    packed: bytes
    plain: bytes
    rows: int
    row_bytes: int


def table_chunks(
    source: RestoreSource,
    scan: TargetScan,
    tables: Sequence[Table],
    scratch: Path,
    progress: Progress,
    changed: ChangedKeys | None = None,
    *,
    usage: DiskUsage | None = None,
) -> tuple[int, Iterator[RowChunk]]:
    """Returns the total row count and an iterator over the chunks, table by table.

    Any rebuild finishes before this returns. The call and the iterator raise UnfitArchive, VaultUnavailable or
    DiskFull. Given the `usage` of the disk of `scratch`, the call refuses rows that would not fit there.
    """
    images = {(image.table_id, image.uuid): image for image in source.plan.image.tables}
    untouched = []
    for table in tables:
        image = images.get((table.table_id, table.uuid))
        if table.table_id not in scan.touched and image is not None and source.rows.blocks(image) is not None:
            untouched.append((table, image))
    passed_on = {table.table_id for table, _ in untouched}
    others = [table for table in tables if table.table_id not in passed_on]
    total = sum(image.rows for _, image in untouched)
    if others:
        total += rebuild(source, scratch, progress, TableSubset(scan, others), changed=changed).rows

    def rebuilt_chunks() -> Iterator[RowChunk]:
        if others:
            with CheckpointReader(scratch) as rebuilt:
                for table in others:
                    for block in rebuilt.blocks(table.table_id, block_bytes=CHUNK_BYTES):
                        yield from pack_chunks(table.table_id, zip(block.keys, block.rows, strict=True), CHUNK_BYTES)

    if usage is not None:
        stored_bytes = sum(block.stored_bytes for _, image in untouched for block in image.blocks)
        row_bytes = sum(source.rows.row_bytes(image) for _, image in untouched)
        _check_room(
            scratch,
            usage,
            stored_bytes,
            row_bytes,
            rebuilt=rebuilt_chunks(),
            rebuilt_estimate=_estimate_bytes(source, scan, others),
            on_rows=lambda rows: progress("measured", rows, total),
        )

    def chunks() -> Iterator[RowChunk]:
        with rejecting_malformed_effects(), source.rows.prefetching(image for _, image in untouched) as rows:
            for table, image in untouched:
                blocks = rows.blocks(image)
                assert blocks is not None
                yield from _chunks_from_blocks(scan.table_name(table), table, image, blocks, source.is_own)
        yield from rebuilt_chunks()

    return total, chunks()


def estimate_room(
    source: RestoreSource,
    scan: TargetScan,
    tables: Sequence[Table],
    scratch: Path,
    usage: DiskUsage,
    progress: Progress,
) -> int:
    """Returns about the most disk space that copies of the tables need. Raises DiskFull where a restore would.

    The rows are read only if their estimated size is too large.
    """
    size = _estimate_bytes(source, scan, tables)
    space, used = _measure(scratch), size + _transfer_bytes(size, size)
    if space.fits_scratch(size) and not missing_at_end(space.plus(-used), usage, size, freed=size + used):
        return COPIES * size
    table_chunks(source, scan, tables, scratch, progress, usage=usage)
    return min(COPIES * size, space.spare_bytes)


def _estimate_bytes(source: RestoreSource, scan: TargetScan, tables: Sequence[Table]) -> int:
    """Returns about the size of the tables' rows. It ignores compression, and counts each version of a row."""
    table_ids = {table.table_id for table in tables}
    images = [image for image in source.plan.image.tables if image.table_id in table_ids]
    return sum(map(source.rows.row_bytes, images)) + sum(scan.logged_bytes.get(one, 0) for one in table_ids)


def _measure(scratch: Path) -> Space:
    return measure(next(folder for folder in scratch.parents if exists(folder)))


def _transfer_bytes(packed_bytes: int, row_bytes: int) -> int:
    """Returns the size of the files that pass chunks to the server. They have each chunk packed and plain."""
    return sum(min(size, MAX_PENDING_CHUNKS * CHUNK_BYTES) for size in (packed_bytes, row_bytes))


def _check_room(
    scratch: Path,
    usage: DiskUsage,
    size: int,
    row_bytes: int,
    *,
    rebuilt: Iterable[RowChunk],
    rebuilt_estimate: int,
    on_rows: Callable[[int], object],
) -> None:
    """Raises DiskFull unless `size` bytes and the rebuilt rows fit. A failure would free their tables and `scratch`.

    The rebuilt rows are measured only if they seem too large.
    """
    space, used = _measure(scratch), scratch_bytes(scratch)
    # `used` lacks the files that a rebuild links from a checkpoint, which may hold all of the rows.
    most = size + max(used, rebuilt_estimate)
    files = _transfer_bytes(most, MAX_PENDING_CHUNKS * CHUNK_BYTES)
    if not missing_at_end(space.plus(-files), usage, most, freed=most + used + files):
        return
    rows = 0
    for chunk in rebuilt:
        size, row_bytes, rows = size + len(chunk.packed), row_bytes + chunk.row_bytes, rows + chunk.rows
        on_rows(rows)
    files = _transfer_bytes(size, row_bytes)
    require_room(space.plus(-files), usage, size, freed=size + used + files)


def _chunks_from_blocks(
    name: TableName, table: Table, image: TableImage, blocks: Iterator[BlockContent], is_own: bool
) -> Iterator[RowChunk]:
    """Yields a base backup's blocks as chunks, without recompressing unless they are too large."""
    last_key, count = b"", 0
    for content in blocks:
        packed, plain, block = content.packed, content.plain, content.block
        count += block.rows
        if is_own and packed is not None and 0 < block.row_bytes <= MAX_CHUNK_BYTES:
            yield RowChunk(table.table_id, packed, plain, block.rows, block.row_bytes)
            continue
        keys, rows = content.rows()
        if not rows:
            continue
        if keys[0] <= last_key or not all(map(lt, keys, islice(keys, 1, None), strict=False)):
            raise UnfitArchive(f"Table {name} has rows that are not in key order.")
        check_rows(name, table.primary_key, keys, rows)
        last_key = keys[-1]
        row_bytes = sum(map(len, rows))
        if packed is not None and row_bytes <= MAX_CHUNK_BYTES:
            yield RowChunk(table.table_id, packed, plain, len(rows), row_bytes)
        else:
            yield from pack_chunks(table.table_id, zip(keys, rows, strict=True), CHUNK_BYTES)
    check_count(image, count)


def pack_chunks(
    table_id: int, pairs: Iterable[tuple[bytes, bytes]], max_bytes: int, max_rows: int = 0, compresses: bool = True
) -> Iterator[RowChunk]:
    """Packs (key, row) pairs into chunks of at most `max_bytes`, or of a single row. `max_rows` is 0 for no limit."""

    def chunk() -> RowChunk:
        plain = encode_rows(keys, rows)
        return RowChunk(table_id, compress_rows(plain) if compresses else b"", plain, len(rows), size)

    keys: list[bytes] = []
    rows: list[bytes] = []
    size = 0
    for key, row in pairs:
        if rows and (size + len(row) > max_bytes or len(rows) == max_rows):
            yield chunk()
            keys, rows, size = [], [], 0
        keys.append(key)
        rows.append(row)
        size += len(row)
    if rows:
        yield chunk()
