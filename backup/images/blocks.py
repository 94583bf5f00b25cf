"""Reads the row blocks of a base backup and verifies their hashes and row counts against the manifest.

`table_reader` combines blocks into the rows of a table.
"""

from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, NamedTuple

from rewinddb.backup.vaults.format.manifest import ImageBlock, TableImage
from rewinddb.backup.vaults.format.prefetch import map_ahead
from rewinddb.backup.vaults.format.sealing import content_hash, decompress, open_sealed
from rewinddb.backup.vaults.format.vault import Vault, reading
from rewinddb.model.errors import Corrupt, UnfitArchive
from rewinddb.model.log.packed_rows import decode_rows

READ_AHEAD: Final = 4  # blocks fetched and decompressed while one is being used


class BlockContent(NamedTuple):
    """A block's content: `packed` is its zstd frame, if it is compressed, and `plain` the uncompressed bytes."""

    block: ImageBlock
    packed: bytes | None
    plain: bytes

    def rows(self) -> tuple[list[bytes], list[bytes]]:
        """Returns (keys, rows). Raises UnfitArchive if the row count or first key differs from the manifest."""
        block = self.block
        with reading(block.name):
            try:
                keys, rows = decode_rows(self.plain)
            except Corrupt as error:
                raise UnfitArchive(f"{block.name} is not a block of rows: {error.message}.") from error
            if len(rows) != block.rows:
                raise UnfitArchive(f"{block.name} holds {len(rows)} rows; its manifest says {block.rows}.")
            if block.first_key and keys[:1] != [block.low]:
                raise UnfitArchive(f"{block.name} does not begin with the key that its manifest says.")
        return keys, rows


def read_content(vault: Vault, block: ImageBlock) -> BlockContent:
    """Reads a block. Raises UnfitArchive if a hash does not match."""
    stored = vault.get_stored(block.name, block.sha256)
    with reading(block.name):
        body, is_compressed = open_sealed(block.name, stored, vault.keyring, is_known=True)
        plain = decompress(block.name, body) if is_compressed else body
        if block.content_hash and content_hash(plain) != block.content_hash:
            raise UnfitArchive(f"{block.name} does not match its content hash after decompression.")
    return BlockContent(block, body if is_compressed else None, plain)


def first_key(vault: Vault, block: ImageBlock) -> bytes:
    """Reads the block if its manifest, of 0.1.0, does not have the key."""
    return block.low or min(read_block(vault, block)[0], default=b"")


def read_block(vault: Vault, block: ImageBlock) -> tuple[list[bytes], list[bytes]]:
    return read_content(vault, block).rows()


def read_ahead[ResultT](
    read: Callable[[Vault, ImageBlock], ResultT], vault: Vault, blocks: Sequence[ImageBlock], ahead: int = READ_AHEAD
) -> Generator[ResultT]:
    """Yields `read(vault, block)` for each block in order, prefetching in threads."""
    with ThreadPoolExecutor(ahead, thread_name_prefix="vault") as pool:
        try:
            yield from map_ahead(pool, partial(read, vault), blocks, ahead)
        finally:
            pool.shutdown(cancel_futures=True)


def check_count(table: TableImage, count: int) -> None:
    """Raises UnfitArchive if `count` differs from the table's row count in the manifest."""
    if count != table.rows:
        raise UnfitArchive(
            f"Table {table.database}.{table.name} has {count} rows after loading; its manifest says {table.rows}."
        )
