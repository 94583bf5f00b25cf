"""Writes the incremental tables of a base backup: the checkpoint's rows for the keys that changed since the parent.

Rows are looked up by key, so the cost depends on the number of changes and not on the size of the tables.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from typing import Final, NamedTuple

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock
from rewinddb.backup.images.capture_tables import Progress
from rewinddb.backup.images.rate_limit import RateLimit
from rewinddb.backup.images.table_reader import Rows, regroup
from rewinddb.backup.vaults.format.manifest import DELETED, ImageBlock, ImageManifest, TableImage
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.storage.checkpoint_reader import CheckpointReader

BLOCK_BYTES: Final = 1 << 20  # small, because a reader holds a block of every backup in the chain
MAX_LOOKUP_KEYS: Final = 256


class ChangeSet(NamedTuple):
    """What distinguishes a checkpoint from an earlier base backup.

    Attributes:
        tables: by ID, the parent's version of each table to store incrementally.
        keys: the (table ID, key) of every row in `tables` that may differ, sorted.
    """

    parent: ImageManifest
    tables: Mapping[int, TableImage]
    keys: Iterable[tuple[int, bytes]]


def capture_changes(
    checkpoint: CheckpointReader,
    vault: WritableVault,
    changes: ChangeSet,
    directory: str,
    max_bytes_per_s: int,
    progress: Progress,
) -> list[TableImage]:
    """Stores the changed rows under `directory` in the vault. Raises VaultUnavailable, UnfitArchive or Corrupt."""
    stored: list[StoredBlock] = []
    written: dict[int, int] = defaultdict(int)  # by table ID, the changed rows that still exist
    limit, total_rows, total_bytes = RateLimit(max_bytes_per_s), 0, 0
    with closing(BlockWriter(vault)) as writer:
        for table_id, items in groupby(changes.keys, itemgetter(0)):
            table = checkpoint.catalog.stored_table(table_id)
            found = _look_up(checkpoint, table_id, map(itemgetter(1), items))
            for number, (keys, rows) in enumerate(regroup(found, BLOCK_BYTES)):
                stored += writer.write(f"{directory}/{table.uuid}/{number:08d}", table_id, keys, rows)
                written[table_id] += len(rows) - rows.count(DELETED)
                size = sum(map(len, rows))
                total_rows, total_bytes = total_rows + len(rows), total_bytes + size
                report = partial(progress, table.name, total_rows, total_bytes)
                report()
                limit.wait(size, report)
        stored += writer.finish()
    blocks: dict[int, list[ImageBlock]] = defaultdict(list)
    for one in stored:
        blocks[one.table_id].append(one.block)
    for table_id in blocks:
        vault.sync(f"{directory}/{changes.tables[table_id].uuid}")
    return [
        _table_image(checkpoint, one, blocks[table_id], written[table_id]) for table_id, one in changes.tables.items()
    ]


def _look_up(checkpoint: CheckpointReader, table_id: int, keys: Iterator[bytes]) -> Iterator[Rows]:
    """Yields the keys with their rows. The number of keys per lookup adapts to the row size."""
    count = 1
    while chunk := list(islice(keys, count)):
        found = [DELETED if row is None else row for row in checkpoint.get_many(table_id, chunk)]
        count = max(1, min(2 * count, MAX_LOOKUP_KEYS, BLOCK_BYTES // max(1, *map(len, found))))
        yield chunk, found


def _table_image(
    checkpoint: CheckpointReader, previous: TableImage, blocks: list[ImageBlock], written: int
) -> TableImage:
    """Builds a manifest entry. The sizes of replaced rows are unknown, so they are taken to be the table's average."""
    table, rows = checkpoint.catalog.stored_table(previous.table_id), checkpoint.count(previous.table_id)
    unchanged_bytes = previous.row_bytes * (rows - written) // max(previous.rows, 1)
    return replace(
        previous,
        database=checkpoint.catalog.database_name(table),
        name=table.name,
        rows=rows,
        row_bytes=unchanged_bytes + sum(block.row_bytes for block in blocks),
        row_hash="",
        blocks=tuple(blocks),
        is_incremental=True,
        previous=previous,
        indexes=(),
    )
