"""Reads tables at a recovery target directly from a vault, for restoring them into another server.

They are first rebuilt in a scratch directory, where every row is validated.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager

from rewinddb.backup.dump_export import encode_table_info, rebuilt_state
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.dump.formats.archive_format import parse_info
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.model.row_digests import KeyDigests, row_digest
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

    def _stored(self, keys: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
        for key in keys:
            for block in self._image.blocks(self._table_id, key, high=key + b"\0"):
                yield from zip(block.keys, block.rows, strict=True)


@contextmanager
def rebuilt_tables(
    planned: RestorePlan, requested: Collection[TableName], progress: Progress
) -> Iterator[list[TableAtTarget]]:
    """Provides the selected tables at a planned target for the duration of the block. Raises RewindError."""
    with rebuilt_state(planned, requested, progress) as (image, tables, state, gaps):
        yield [
            TableAtTarget(
                table.name,
                table.table.uuid,
                parse_info(encode_table_info(state.catalog, table), table.name),
                table.rows,
                RebuiltRows(image, table.table.table_id),
                next((gap for gap in gaps if gap["table"] == str(table.name)), None),
            )
            for table in tables
        ]
