"""Compares the index entries in a base backup with those that its rows yield.

Without this, an index that was wrong on the server would survive every restore.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import zip_longest
from pathlib import Path

from rewinddb.backup.images.blocks import read_ahead, read_block
from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.restore.index_build import check_and_build_indexes
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.vault import NotInVault, Vault
from rewinddb.model.errors import UnfitArchive
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.entry_blocks import ENCODING, Columns, entry_blocks


def wrong_indexes(vault: Vault, image: BaseState, rows: Path, progress: Progress) -> Iterator[str]:
    """Describes the indexes that differ. `rows` has the rows of the backup, and no index yet."""

    def pairs(blocks: Iterable[Columns]) -> Iterator[tuple[bytes, bytes]]:
        for block in blocks:
            progress("indexes", 1, 1)
            yield from zip(*block, strict=True)

    check_and_build_indexes(rows, image_catalog(image), progress)
    with CheckpointReader(rows) as reader:
        for table in image.live_tables:
            stored = {index.index_id: index.blocks for index in table.indexes if index.encoding == ENCODING}
            for name, index in reader.catalog.tables[table.table_id].indexes.items():
                if index.index_id not in stored:
                    continue
                blocks = (entry_blocks(reader, index.index_id), read_ahead(read_block, vault, stored[index.index_id]))
                with suppress(UnfitArchive, NotInVault):  # the check of the files reports that, and restores notice it
                    if any(one != other for one, other in zip_longest(*map(pairs, blocks))):
                        yield f"the index `{name}` of {table.database}.{table.name}"
