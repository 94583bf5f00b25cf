"""The layers of a table read as the dictionary that results from applying them in order."""

import random
from copy import replace
from itertools import pairwise

import pytest

from rewinddb.backup.images.table_reader import find_rows, read_contents, read_rows, split_table, whole_table
from rewinddb.backup.vaults.format.manifest import DELETED, ImageBlock, TableImage
from rewinddb.backup.vaults.format.sealing import content_hash
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.packed_rows import encode_rows
from tests.backup.vault_kit import OfflineVault, new_vault

KEYS = [b"%03d" % number for number in range(120)]


def cut(rng: random.Random, items: list, most: int) -> list[list]:
    cuts = sorted({0, len(items), *(rng.randrange(len(items) + 1) for _ in range(rng.randrange(most)))})
    return [items[begin:end] for begin, end in pairwise(cuts)]


def put_block(vault: Vault, name: str, rows: list[tuple[bytes, bytes]], has_key: bool = True) -> ImageBlock:
    plain = encode_rows(*map(list, zip(*rows, strict=True)))
    sha256, size = vault.put(name, plain)
    return ImageBlock(name, len(rows), 0, size, sha256, content_hash(plain), rows[0][0].hex() if has_key else "")


def random_table(vault: Vault, rng: random.Random) -> tuple[TableImage, list[tuple[bytes, bytes]]]:
    """Returns a table and its rows. The oldest layer may lack first keys, as those of earlier builds do."""
    table, model = None, {}
    for depth in range(rng.randrange(1, 6)):
        keys = sorted(rng.sample(KEYS, rng.choice([0, 3, 30, 100])))
        rows = [(key, DELETED if depth and rng.random() < 0.4 else b"%d" % depth) for key in keys]
        has_keys = depth > 0 or rng.random() < 0.5
        blocks = [put_block(vault, f"images/{depth}/{at}", one, has_keys) for at, one in enumerate(cut(rng, rows, 12))]
        model.update(rows)
        table = TableImage(1, "u", "d", "t", 0, 0, "", tuple(blocks), depth > 0, table)
    return table, sorted(item for item in model.items() if item[1] != DELETED)


def pairs(batches) -> list[tuple[bytes, bytes]]:
    return [pair for batch in batches for pair in zip(*batch, strict=True)]


@pytest.mark.parametrize("seed", range(60))
def test_every_way_of_reading_agrees_with_the_model(seed: int) -> None:
    vault, rng = new_vault(), random.Random(seed)
    table, expected = random_table(vault, rng)
    whole = whole_table(table)
    assert pairs(read_rows(vault, whole)) == expected
    assert pairs(content.rows() for content in read_contents(vault, table)) == expected
    parts = split_table(vault, whole, cut(rng, list(whole.blocks), 5))
    assert [pair for part in parts for pair in pairs(read_rows(vault, part))] == expected
    for count in (0, 1, 5, len(KEYS)):
        keys = rng.sample(KEYS, count)
        assert sorted(find_rows(vault, table, keys)) == [pair for pair in expected if pair[0] in keys]


def test_a_key_costs_one_block_per_layer_down_to_the_one_that_has_it() -> None:
    stored, fetched = new_vault(), []

    class Watched(OfflineVault):
        def get_stored(self, name, expected=None):
            fetched.append(name)
            return super().get_stored(name, expected)

    old = tuple(put_block(stored, f"images/old/{at}", [(key, b"1")]) for at, key in enumerate(KEYS))
    new = (put_block(stored, "images/new/0", [(b"050", DELETED), (b"070", b"2")]),)
    table = TableImage(
        1, "u", "d", "t", 0, 0, "", new, is_incremental=True, previous=TableImage(1, "u", "d", "t", 0, 0, "", old)
    )
    keys = [b"007", b"050", b"060", b"070"]
    assert dict(find_rows(Watched(stored.url), table, keys)) == {b"007": b"1", b"060": b"1", b"070": b"2"}
    assert fetched == ["images/new/0", "images/old/7", "images/old/60"]


def test_changes_are_never_read_as_a_whole_table() -> None:
    vault = new_vault()
    block = put_block(vault, "images/new/0", [(b"a", b"1")])
    with pytest.raises(UnfitArchive, match="without the parent"):
        whole_table(TableImage(1, "u", "d", "t", 1, 1, "", (block,), is_incremental=True))


def test_wrong_first_key_is_damage() -> None:
    vault = new_vault()
    block = replace(put_block(vault, "images/old/0", [(b"b", b"1")]), first_key=b"a".hex())
    with pytest.raises(UnfitArchive, match="does not begin with the key"):
        list(find_rows(vault, TableImage(1, "u", "d", "t", 1, 1, "", (block,)), [b"b"]))
