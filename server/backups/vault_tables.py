"""Reads tables at a recovery target directly from a vault, for restoring them into another server.

They are first rebuilt in a scratch directory, where every row is validated.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from rewinddb.backup.archives.layout import parse_info
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.out_of_step import looked_at, told_of
from rewinddb.backup.past.rebuild import Chosen, rebuild
from rewinddb.backup.past.restore_plan import Planned
from rewinddb.backup.past.survey import choose, survey
from rewinddb.backup.row_versions import Versions, row_digest
from rewinddb.backup.selection import TableName
from rewinddb.backup.write_back.moment_tables import PastTable
from rewinddb.server.backups.archive_export import RebuiltTable, described, info_of
from rewinddb.server.backups.restores.request import check_definitions
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.storage.image import Image


class VaultSide:
    """The rows of one table in a rebuilt directory. Implements `changes.Past`."""

    def __init__(self, image: Image, table_id: int) -> None:
        self._image = image
        self._table_id = table_id

    def versions(self, after: bytes | None, upto: bytes | None, most: int) -> Versions:
        low = b"" if after is None else after + b"\0"
        high = b"" if upto is None else upto + b"\0"
        found: list[tuple[bytes, bytes]] = []
        for block in self._image.blocks(self._table_id, low, high=high):
            rows = zip(block.keys[: most - len(found)], block.rows, strict=False)
            found += [(key, row_digest(row)) for key, row in rows]
            if len(found) >= most:
                break
        return found

    def versions_of(self, keys: Sequence[bytes]) -> Versions:
        return [(key, row_digest(row)) for key, row in self._stored(keys)]

    def rows(self, keys: Sequence[bytes]) -> list[bytes]:
        return [row for _, row in self._stored(keys)]

    def _stored(self, keys: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
        for key in keys:
            for block in self._image.blocks(self._table_id, key, high=key + b"\0"):
                yield from zip(block.keys, block.rows, strict=True)


@contextmanager
def tables_in(planned: Planned, wanted: Collection[TableName], progress: Progress) -> Iterator[list[PastTable]]:
    """Provides the selected tables at a planned target for the duration of the block. Raises RewindError."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    source = planned.source
    surveyed = survey(source)
    tables = choose(surveyed, wanted)
    reached = surveyed.reached
    check_definitions([described(reached.catalog, table) for table in tables])
    time_ms = looked_at(planned, reached, source.read)
    scratch = Path(tempfile.mkdtemp(prefix="rewinddb-restore-"))
    try:
        rebuild(source, scratch / "rows", progress, Chosen(surveyed, tables))
        with Image(scratch / "rows") as image:
            found = [RebuiltTable(surveyed.named(table), table, image.count(table.table_id)) for table in tables]
            yield [
                PastTable(
                    table.name,
                    parse_info(info_of(reached.catalog, table), table.name),
                    table.rows,
                    VaultSide(image, table.table.table_id),
                    next(iter(told_of(reached.copy_gaps, {table.table.table_id: str(table.name)}, time_ms)), None),
                )
                for table in found
            ]
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
