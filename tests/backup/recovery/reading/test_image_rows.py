"""Rows of base backups and checkpoints, and how much is read to get them."""

import stat
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.checkpoints import rename_for_deletion
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows, ImageRows, VaultRows
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.scripted_history import ScriptedHistory, drop_table, ignore_progress, make_table, put_row, row_of
from tests.backup.vault_kit import OfflineVault
from tests.platforms import open_in


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    """After entry 2 the orders have the even numbers below 128, and the notes 1 and 2."""
    past = ScriptedHistory(tmp_path)
    orders = [put_row(1, number) for number in range(0, 128, 2)]
    past.write(*orders, put_row(2, 1, 5), put_row(2, 2, 5), make_table(7, "gone"), drop_table(7))
    return past


def test_few_keys_use_binary_search(past: ScriptedHistory) -> None:
    image, fetched = past.image(2, block_rows=2), []

    class Watched(OfflineVault):
        def get_stored(self, name, expected=None):
            fetched.append(name)
            return super().get_stored(name, expected)

    rows = VaultRows(Watched(past.vault.url), image)
    for numbers in (*([number] for number in range(-1, 129)), [0, 2, 3], [8, 64, 126], range(5, 100)):
        fetched.clear()
        found = rows.find(image.tables[0], set(map(primary_key_bytes, numbers)))
        assert found == {primary_key_bytes(n): row_of(n) for n in numbers if n in range(0, 128, 2)}
        assert len(set(fetched)) <= 6 * len(numbers), "of 32 blocks"
        assert max(map(fetched.count, fetched)) <= 2, "for the first key, which this manifest lacks, and for the rows"


def test_only_selected_tables_are_read(past: ScriptedHistory, tmp_path: Path) -> None:
    image, tables = past.image(2), past.state(2)[0].tables
    past.damage(image.tables[0].blocks[0].name)
    VaultRows(past.vault, image).load_into(tmp_path / "notes", [tables[2]], 0, ignore_progress)
    with CheckpointReader(tmp_path / "notes") as found:
        assert (found.count(1), found.count(2), found.applied_index, found.catalog.next_id) == (0, 2, 2, 8)
    with pytest.raises(UnfitArchive, match="damaged"):
        VaultRows(past.vault, image).load_into(tmp_path / "all", None, 0, ignore_progress)
    assert list(tmp_path.glob("all*")) == []


def test_checkpoint_links_only_immutable_files(past: ScriptedHistory, tmp_path: Path) -> None:
    kept = past.folder / "checkpoints" / past.checkpoint(2).name
    rows, folder = CheckpointRows(kept), tmp_path / "not yet" / "there"
    rows.load_into(folder, None, 0, ignore_progress)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    linked = {path.name: path.samefile(kept / path.name) for path in folder.iterdir()}
    assert linked == {name: name.endswith(".sst") for name in linked} and {*linked.values()} == {True, False}
    notes, keys = past.image(2).tables[1], [primary_key_bytes(number) for number in (2, 4, 1)]
    assert rows.find(notes, keys) == {keys[0]: row_of(2, 5), keys[2]: row_of(1, 5)}
    assert rows.blocks(notes) is None
    assert rename_for_deletion(kept, "gone") is None
    del rows
    assert rename_for_deletion(kept, "gone") == kept.with_name("gone")
    assert open_in(past.folder) == []


def test_empty_state_has_catalog_but_no_rows(past: ScriptedHistory, tmp_path: Path) -> None:
    image = past.image(2)
    rows = ImageRows(image)
    assert rows.blocks(image.tables[0]) is None
    assert rows.find(image.tables[0], [primary_key_bytes(2)]) == {}
    rows.load_into(tmp_path / "rows", None, 0, ignore_progress)
    with CheckpointReader(tmp_path / "rows") as found:
        assert (found.applied_index, set(found.catalog.tables), found.count(1)) == (2, {1, 2}, 0)


def test_full_load_is_compressed(past: ScriptedHistory, tmp_path: Path) -> None:
    image = past.image(past.write(*(put_row(2, number, "1" * 1000) for number in range(200))))
    VaultRows(past.vault, image).load_into(tmp_path / "all", None, 0, ignore_progress)
    assert sum(path.stat().st_size for path in (tmp_path / "all").glob("*.sst")) < image.row_bytes / 2


@pytest.mark.slow
def test_checkpoint_finds_dense_and_sparse_keys(past: ScriptedHistory) -> None:
    log_index = past.write(*(put_row(1, number) for number in range(128, 600, 2)))
    rows, orders = (
        CheckpointRows(past.folder / "checkpoints" / past.checkpoint(log_index).name),
        past.image(2).tables[0],
    )
    dense, sparse = range(0, 200, 2), range(200, 600, 10)
    for numbers in (range(-50, 700), dense, sparse, [*dense, *sparse], range(1, 600, 2), range(600, 700)):
        expected = {primary_key_bytes(number): row_of(number) for number in numbers if number in range(0, 600, 2)}
        assert rows.find(orders, set(map(primary_key_bytes, numbers))) == expected
