"""Blocks are read in order with bounded prefetching, and are checked against the manifest."""

import threading
from compression import zstd
from copy import replace

import pytest

from rewinddb.backup.images.blocks import READ_AHEAD, read_ahead, read_block, read_content
from rewinddb.backup.vaults.format.manifest import ImageBlock
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.model.errors import UnfitArchive
from tests.backup.vault_kit import new_vault, put_block


@pytest.mark.parametrize("count", [0, 1, READ_AHEAD, READ_AHEAD + 1, 3 * READ_AHEAD])
def test_blocks_are_yielded_once_in_order(count):
    assert list(read_ahead(lambda vault, block: (vault, block), "v", range(count))) == [
        ("v", at) for at in range(count)
    ]


def test_prefetching_is_bounded_and_stops_with_the_reader():
    read, before = [], set(threading.enumerate())
    blocks = read_ahead(lambda vault, block: read.append(block), None, range(100))
    for _ in range(3):
        next(blocks)
    blocks.close()
    assert max(read) < 3 + READ_AHEAD and set(threading.enumerate()) <= before


@pytest.mark.parametrize("keys", [[], [new_key()]])
@pytest.mark.parametrize("level", [0, 2])
def test_block_provides_its_frame_and_its_rows(keys, level):
    vault = new_vault(keyring=Keyring(keys), level=level)
    block = put_block(vault, "images/i/t/0", b"a", b"b")
    content = read_content(vault, block)
    assert content.rows() == ([b"a", b"b"], [b"{}", b"{}"]) == read_block(vault, replace(block, content_hash=""))
    assert zstd.decompress(content.packed) == content.plain if level else content.packed is None
    for wrong, why in (
        ({"sha256": "0"}, "does not have the hash"),
        ({"content_hash": "0"}, "does not match its content hash"),
    ):
        with pytest.raises(UnfitArchive, match=why):
            read_content(vault, replace(block, **wrong))


def test_object_without_rows_is_rejected():
    vault = new_vault()
    sha256, size = vault.put("images/i/t/0", b"no rows")
    with pytest.raises(UnfitArchive, match="images/i/t/0 is not a block of rows"):
        read_block(vault, ImageBlock("images/i/t/0", 0, 0, size, sha256))
