"""Reads tables at a recovery target directly from a vault or a server's files, for restoring them into another server.

They are first rebuilt in a scratch directory, where every row is validated.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from rewinddb.backup.dump_export import encode_table_info, rebuilt_subset
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.gap_report import judge_tables
from rewinddb.backup.recovery.restore.rebuild import TableSubset
from rewinddb.dump.formats.archive_format import parse_info
from rewinddb.migration.replication.documents import placement_of
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.migration.row_digests import KeyDigests, row_digest
from rewinddb.model.catalog import Table
from rewinddb.model.selection import TableName
from rewinddb.storage.checkpoint_reader import CheckpointReader


class RebuiltRows:
    """The rows of one table in a rebuilt directory. Implements `table_diff.RowSource`."""

    def __init__(self, image: CheckpointReader, table_id: int) -> None:
        self._image = image
        self._table_id = table_id

    def versions(self, after: bytes | None, upto: bytes | None, limit: int) -> KeyDigests:
        low = b"" if after is None else after + b"\0"
        high = b"" if upto is None else upto + b"\0"
        found: list[tuple[bytes, bytes]] = []
        for block in self._image.blocks(self._table_id, low, high=high):
            rows = zip(block.keys[: limit - len(found)], block.rows, strict=False)
            found += [(key, row_digest(row)) for key, row in rows]
            if len(found) >= limit:
                break
        return found

    def digests_of(self, keys: Sequence[bytes]) -> KeyDigests:
        return [(key, row_digest(row)) for key, row in self._stored(keys)]

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        return [row for _, row in self._stored(keys)]

    def batches(self) -> Iterator[list[bytes]]:
        return (block.rows for block in self._image.blocks(self._table_id))

    def _stored(self, keys: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
        for key in keys:
            for block in self._image.blocks(self._table_id, key, high=key + b"\0"):
                yield from zip(block.keys, block.rows, strict=True)


@contextmanager
def rebuilt_tables(
    planned: RestorePlan, requested: Collection[TableName], progress: Progress
) -> Iterator[list[TableAtTarget]]:
    """Provides the selected tables at a planned target for the duration of the block. Raises RewindError."""
    scan = scan_to_target(source := planned.source)
    with rebuilt_from_scan(source, scan, select_tables(scan, requested), progress, None) as tables:
        yield tables


@contextmanager
def rebuilt_from_scan(
    source: RestoreSource, scan: TargetScan, tables: Sequence[Table], progress: Progress, temp_dir: Path | None
) -> Iterator[list[TableAtTarget]]:
    catalog, verdicts = scan.state.catalog, judge_tables(source, scan, tables)
    with rebuilt_subset(source, TableSubset(scan, tables), progress, temp_dir) as (image, rebuilt):
        yield [
            TableAtTarget(
                one.name,
                one.table.uuid,
                parse_info(encode_table_info(catalog, one), one.name),
                one.rows,
                RebuiltRows(image, one.table.table_id),
                verdicts.get(one.table.table_id),
                placement_of(catalog, one.table.table_id),
            )
            for one in rebuilt
        ]
