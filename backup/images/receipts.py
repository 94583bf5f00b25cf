"""Stores the receipts of idempotency keys in a base backup of the whole server, so that they survive its recovery.

Each backup has all of them, even an incremental one, because most are replaced within a day.
"""

from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Final

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock
from rewinddb.backup.images.blocks import read_ahead, read_block
from rewinddb.backup.images.table_reader import Rows
from rewinddb.backup.vaults.format.manifest import ImageBlock
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.storage.receipts import as_change

DIRECTORY: Final = "receipts"  # in a backup, beside those of its tables
RECEIPTS_PHASE: Final = "idempotency keys"


def write_receipts(vault: WritableVault, root: str, blocks: Iterable[Rows]) -> tuple[ImageBlock, ...]:
    """Stores blocks of IDs and their stored values below the directory `root`."""
    stored: list[StoredBlock] = []
    with closing(BlockWriter(vault)) as writer:
        for number, (ids, values) in enumerate(blocks):
            stored += writer.write(f"{root}/{DIRECTORY}/{number:08d}", 0, ids, values)
        stored += writer.finish()
    if stored:
        vault.sync(f"{root}/{DIRECTORY}")
    return tuple(one.block for one in stored)


def read_receipts(vault: Vault, blocks: tuple[ImageBlock, ...]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the slot and the record of each receipt. Raises UnfitArchive or VaultUnavailable."""
    for ids, values in read_ahead(read_block, vault, blocks):
        yield from map(as_change, ids, values, strict=True)
