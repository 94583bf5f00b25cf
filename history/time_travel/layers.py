"""Makes a table of the past readable by putting its versions since a checkpoint over that checkpoint's files.

    the last version of each row that was written since     a small file, from `VersionReader`
    the checkpoint                                          hard links

The storage engine merges both as it reads. The cost follows the written rows, and no index function runs. The index
entries and the catalog stay those of the checkpoint, so such a directory serves only reads by primary key and scans.
"""

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan, touching
from rewinddb.backup.recovery.restore.rebuild import LINKED_SETTINGS
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, table_prefix
from rewinddb.storage.machine import PART_BYTES
from rewinddb.storage.rocks import RocksEngine, outlasting_stalls

FEW_WRITES: Final = 10_000


def layerable_tables(source: RestoreSource, scan: TargetScan) -> set[int]:
    """Returns the tables of a checkpoint without erased rows. One with many more writes than rows is left out.

    Its writes would all be sorted on disk, whereas a replay keeps only the last one of each row.
    """
    if not isinstance(source.rows, CheckpointRows):
        return set()
    images = (image for image in source.plan.image.tables if image.table_id in scan.state.catalog.tables)
    return {image.table_id for image in images if scan.logged_rows.get(image.table_id, 0) <= image.rows + FEW_WRITES}


def add_layer(source: RestoreSource, scan: TargetScan, table_id: int, folder: Path, progress: Progress) -> None:
    """Brings a table to the target in a directory that has it as in the checkpoint."""
    span, within = source.span(scan.state.log_index), touching(source, scan, [table_id])
    first = span.base.log_index + 1
    rows = VersionReader(span, [table_id], first, within=within, scratch=folder.parent, progress=progress)
    [count] = (image.rows for image in span.base.tables if image.table_id == table_id)
    prefix, changes, size = table_prefix(table_id), WriteSet(), 0
    with closing(RocksEngine(folder, LINKED_SETTINGS)) as engine:
        for versions in rows:
            if (row := versions.last()) == versions.before:
                continue
            changes.rows[prefix + versions.key] = row
            count += (row is not None) - (versions.before is not None)
            if (size := size + len(versions.key) + len(row or b"")) >= PART_BYTES:
                outlasting_stalls(partial(engine.write, changes, engine.applied_index))
                changes, size = WriteSet(), 0
        changes.put(count_key(table_id), count.to_bytes(8, "big"))
        outlasting_stalls(partial(engine.write, changes, engine.applied_index))
        engine.flush()
