"""Stores the entries of secondary indexes beside the tables that a base backup holds whole, and reads them.

    images/<image>/<table uuid>/i<index ID>-<number>    a block of `storage/entry_blocks`
    images/<image>/damaged-indexes                      a verification found entries that the rows do not yield

Invariant: entries are a cache. They never decide what can be restored.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

from rewinddb.backup.images.block_writer import BlockWriter, StoredBlock
from rewinddb.backup.images.blocks import BlockContent, read_ahead, read_content
from rewinddb.backup.images.rate_limit import RateLimit
from rewinddb.backup.vaults.format.manifest import BaseState, IndexImage, TableImage
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import wrong_entries_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.model.errors import UnfitArchive
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.entry_blocks import ENCODING, Columns, entry_blocks, is_reusable

MIN_ROWS: Final = 1000  # the index of a smaller table is computed sooner than it is fetched
ENTRIES_PHASE: Final = "index entries"  # its progress reports count entries instead of rows
ENTRIES_PER_ROW: Final = 3  # in a backup's percentage, since they take about as long as one row


def capture_entries(
    reader: CheckpointReader,
    vault: WritableVault,
    tables: Sequence[TableImage],
    directory: str,
    limit: RateLimit,
    on_entries: Callable[[int], None],
) -> Iterator[TableImage]:
    """Stores the complete indexes of a checkpoint's tables, and yields the tables with them.

    `on_entries` receives the number of entries so far.
    """
    entries = 0

    def heartbeat() -> None:
        on_entries(entries)

    def paced(index_id: int) -> Iterator[Columns]:
        nonlocal entries
        for heads, tails in entry_blocks(reader, index_id):
            yield heads, tails
            entries += len(heads)
            heartbeat()
            limit.wait(sum(map(len, heads)) + sum(map(len, tails)), heartbeat)

    for table in tables:
        live = reader.catalog.tables.get(table.table_id)  # a kept table is rarely revived, so its entries are left out
        indexes = live.indexes.values() if live and keeps_entries(vault, table) else ()
        ready = [index.index_id for index in indexes if is_reusable(reader, index)]
        stored = (store_entries(vault, f"{directory}/{table.uuid}", one, paced(one)) for one in ready)
        yield replace(table, indexes=tuple(stored))


def keeps_entries(vault: Vault, table: TableImage) -> bool:
    return vault.index_entries and table.rows >= MIN_ROWS


def store_entries(vault: WritableVault, directory: str, index_id: int, blocks: Iterable[Columns]) -> IndexImage:
    stored: list[StoredBlock] = []
    with closing(BlockWriter(vault)) as writer:
        for number, block in enumerate(blocks):
            stored += writer.write(f"{directory}/i{index_id}-{number:08d}", index_id, *block)
        stored += writer.finish()
    if stored:
        vault.sync(directory)
    return IndexImage(index_id, ENCODING, tuple(replace(one.block, first_key="") for one in stored))


def read_entries(vault: Vault, image: BaseState, table: TableImage, index_id: int) -> Iterator[BlockContent] | None:
    """Returns an index as of the table's oldest layer, or None if that has none.

    The iterator raises UnfitArchive or VaultUnavailable.
    """
    holder = (*image.ancestors, image)[-len(table.layers)]

    def read(index: IndexImage) -> Iterator[BlockContent]:
        if index.encoding != ENCODING:
            raise UnfitArchive(f"Its entries in {holder.image} were computed by another version.")
        if vault.exists(wrong_entries_name(holder.image)):
            raise UnfitArchive(f"The index entries in {holder.image} failed a verification.")
        yield from read_ahead(read_content, vault, index.blocks)

    return next((read(index) for index in table.base.indexes if index.index_id == index_id), None)
