"""Incremental base backups equal the model, cost as much as the change, and never build on a doubtful parent."""

import json
from contextlib import closing

import pytest

from rewinddb.backup.images import capture_changes, capture_tables, image_loading
from rewinddb.backup.images.consolidation import consolidate
from rewinddb.backup.images.expire import delete_image
from rewinddb.backup.images.table_reader import find_rows
from rewinddb.backup.recovery.backups import incremental, log_changes
from rewinddb.backup.recovery.checks.verify import FILES, ROWS, verify
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents, list_segments, manifest_name
from rewinddb.model.log.effect import PUT_ROW
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.rows import HASH_MODULUS, sum_of_digests
from tests.backup.chain_history import BASE, ChainHistory
from tests.backup.vault_kit import OfflineVault, ThreadPool, corrupt_object, new_vault, no_progress


@pytest.fixture
def vault() -> Vault:
    return new_vault()


@pytest.fixture
def history(tmp_path):
    with closing(ChainHistory(tmp_path / "history")) as history:
        history.change(range(20))
        yield history


@pytest.mark.slow
@pytest.mark.parametrize("selection", [(), ("main",)])
@pytest.mark.parametrize("seed", range(5))
def test_chains_equal_the_model(vault, tmp_path, monkeypatch, seed, selection):
    """Tables are created, dropped, renamed and moved, and rows are deleted and written packed."""
    monkeypatch.setattr(capture_changes, "BLOCK_BYTES", 100)
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 100)
    monkeypatch.setattr("rewinddb.backup.recovery.reading.write_batches.BATCH_BYTES", 100)
    monkeypatch.setattr(log_changes, "PARTITION_BYTES", 64)
    monkeypatch.setattr(log_changes, "RECENT_KEYS", 5)
    with closing(ChainHistory(tmp_path, seed)) as history:
        for _ in range(6):
            history.steps(history.rng.randrange(50))
            history.back_up(vault, *selection, first=history.rng.randrange(1, history.last_index + 1), limit=4)
        images = list_contents(vault).images
        for image in images:
            history.check_image(vault, image)
        if not selection:
            assert [len(image.ancestors) for image in images] == [0, 1, 2, 3, 4, 0]
            history.check_restore(vault, history.rng.randrange(images[2].log_index, images[5].log_index))


@pytest.mark.slow
def test_workers_load_a_chain_in_parts(vault, history, monkeypatch):
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 500)
    monkeypatch.setattr(capture_changes, "BLOCK_BYTES", 500)
    for name, value in (("RUN_BYTES", 1000), ("MIN_PARALLEL_ROWS", 0), ("_VAULT", None)):
        monkeypatch.setattr(image_loading, name, value)
    monkeypatch.setattr("rewinddb.server.jobs.process_pool.ProcessPoolExecutor", ThreadPool)
    history.change(range(20, 100))
    history.back_up(vault)
    history.change(range(-10, 120, 3))
    history.back_up(vault)
    history.change(range(10, 60), None)
    assert len(history.back_up(vault).ancestors) == 2
    history.check_restore(vault, history.last_index, workers=2)


@pytest.mark.slow
def test_scattered_changes_cost_little_and_read_no_earlier_block(vault, history):
    fetched = []

    class Watched(OfflineVault):
        def get_stored(self, name, expected=None):
            fetched.append(name)
            return super().get_stored(name, expected)

    history.change(range(3000))
    first = history.back_up(vault)
    history.change(range(0, 3000, 100))
    second = history.back_up(Watched(vault.url))
    sizes = [sum(size for _, size in vault.names(f"images/{image.image}")) for image in (first, second)]
    assert (second.depends_on, second.rows, history.reason) == (first.image, 3000, "")
    assert sizes[1] < 0.02 * sizes[0] and second.row_bytes == pytest.approx(first.row_bytes, rel=0.01)
    assert not {*fetched} & {*(block.name for block in first.blocks), *(one.name for one in list_segments(vault))}


def test_only_incremental_manifests_have_a_format_that_earlier_builds_refuse(vault, history):
    images = [history.back_up(vault), history.back_up(vault), history.back_up(vault, limit=0)]
    assert [json.loads(vault.get(manifest_name(image.image)))["format"] for image in images] == [1, 2, 1]
    assert images[1].blocks == []


def rewrite_as_released(vault, history, image, has_row_hash):
    """Stores a manifest with only the fields of 0.1.0, whose first builds hashed all rows instead of each block."""
    plain = json.loads(vault.get(name := manifest_name(image.image)))
    del plain["depends_on"]
    for table in plain["tables"]:
        del table["is_incremental"]
        for block in table["blocks"]:
            del block["first_key"]
            if has_row_hash:
                del block["content_hash"]
        if has_row_hash:
            rows = history.rows_at(image.log_index)[table["table_id"]]
            table["row_hash"] = f"{sum_of_digests(list(rows), list(rows.values())) % HASH_MODULUS:064x}"
    vault.delete(name)
    vault.put(name, json.dumps(plain).encode())


@pytest.mark.slow
@pytest.mark.parametrize("has_row_hash", [False, True])
def test_backup_of_a_released_build_is_continued(vault, history, tmp_path, monkeypatch, has_row_hash):
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 500)
    for name, value in (("RUN_BYTES", 1000), ("MIN_PARALLEL_ROWS", 0), ("_VAULT", None)):
        monkeypatch.setattr(image_loading, name, value)
    monkeypatch.setattr("rewinddb.server.jobs.process_pool.ProcessPoolExecutor", ThreadPool)
    history.change(range(20, 100))
    rewrite_as_released(vault, history, first := history.back_up(vault), has_row_hash)
    history.change(range(-10, 120, 7))
    history.change(range(30, 50), None)
    second = history.back_up(vault, first=history.last_index)
    assert second.depends_on == first.image and not any(block.first_key for block in second.ancestors[0].blocks)
    history.check_restore(vault, history.last_index, workers=2)
    keys = list(map(primary_key_bytes, range(-20, 130)))
    assert dict(find_rows(vault, second.tables[0], keys)) == history.rows_at(second.log_index)[BASE]
    history.check_image(vault, *consolidate(vault, no_progress))
    assert verify(vault, ROWS, no_progress, tmp_path / "scratch").problems == []


def test_each_selection_has_its_own_chain(vault, history):
    images = [history.back_up(vault, *selection) for selection in ((), ("main",), (), ("main",))]
    assert [image.depends_on for image in images] == [None, None, images[0].image, images[1].image]


def test_table_that_mostly_changed_is_stored_whole(vault, history, monkeypatch):
    monkeypatch.setattr(incremental, "SMALL_CHANGE_ROWS", 5)
    history.write(*history.create_table())
    history.back_up(vault)
    history.change(range(11))
    image = history.back_up(vault)
    assert {table.name: table.is_incremental for table in image.tables}["base"] is False and image.ancestors
    history.check_image(vault, image)


@pytest.mark.slow
def test_chain_ends_when_half_of_the_data_is_obsolete_but_not_for_inserts(vault, history, monkeypatch):
    monkeypatch.setattr(incremental, "SMALL_OBSOLETE_BYTES", 0)
    lengths = [len(history.back_up(vault).ancestors)]
    for numbers in (range(20, 100), range(20), range(20), range(20)):
        history.change(numbers)
        lengths.append(len(history.back_up(vault).ancestors))
    assert lengths == [0, 1, 2, 3, 0] and "much of the data" in history.reason


def assert_full(history, vault, reason, **options):
    image = history.back_up(vault, **options)
    assert image.depends_on is None and reason in history.reason
    history.check_image(vault, image)


@pytest.mark.parametrize("damage", ["missing block", "short block", "verified bit flip"])
def test_damaged_ancestor_starts_a_new_chain(vault, history, damage):
    [block] = history.back_up(vault).blocks
    history.back_up(vault)
    if damage == "verified bit flip":
        corrupt_object(vault, block.name)
        verify(vault, FILES, no_progress)
    else:
        vault.delete(block.name)
    if damage == "short block":
        vault.put(block.name, b"")
    assert_full(history, vault, "is damaged")
    assert history.back_up(vault).depends_on is not None


def test_orphan_is_no_parent(vault, history):
    first = history.back_up(vault)
    history.back_up(vault)
    corrupt_object(vault, manifest_name(first.image))
    assert_full(history, vault, "no earlier backup")


def test_parent_that_is_deleted_during_the_backup_is_not_relied_on(vault, history):
    first = history.back_up(vault)
    history.change([3])
    image = history.begin_backup()(vault, lambda what, *_: what == "base" and delete_image(vault, first.image))
    contents = list_contents(vault)
    assert (contents.images, contents.damaged, image.depends_on) == ((image,), (), None)
    history.check_image(vault, image)


@pytest.mark.parametrize("old_keys", [0, 1])
def test_new_key_starts_a_new_chain(history, old_keys):
    keys = [new_key() for _ in range(old_keys + 1)]
    old = new_vault(keyring=Keyring(keys[:-1]))
    history.back_up(old)
    rotated = OfflineVault(old.url, keyring=Keyring(keys))
    assert_full(history, rotated, "key has changed")
    history.change([1])
    history.check_image(OfflineVault(old.url, keyring=Keyring(keys[-1:])), history.back_up(rotated))
    assert history.reason == ""


@pytest.mark.parametrize(
    ("harm", "reason"), [(OfflineVault.delete, "incomplete"), (corrupt_object, "could not be read")]
)
def test_log_that_only_the_vault_had_is_lost(vault, history, harm, reason):
    history.back_up(vault)
    history.change([1])
    history.ship(vault)
    harm(vault, list_segments(vault)[-1].name)
    assert_full(history, vault, reason, first=history.last_index + 1)


def test_far_more_log_than_data_is_not_read(vault, history, monkeypatch):
    monkeypatch.setattr(log_changes, "MIN_LOG_LIMIT_BYTES", 0)
    history.back_up(vault)
    for _ in range(5):
        history.change(range(20))
    assert_full(history, vault, "much larger than the data")


def test_backup_by_a_copy_of_the_data_directory_is_no_parent(vault, history, tmp_path):
    """The copy has the same cluster ID, log index, Raft term and row count."""
    with closing(ChainHistory(tmp_path / "copy")) as copy:
        copy.change(range(20))
        copy.change([5], "copy")
        copy.begin_backup()(vault)
    history.change([6], "original")
    history.change([7], "original")
    assert_full(history, vault, "not from this server's history")


def test_log_of_a_copy_of_the_data_directory_is_not_used(vault, history):
    history.back_up(vault)
    history.change([5])
    history.change([6])
    own = history.log[:]
    for at in (-1, -2):  # the copy wrote other rows
        history.log[at] = (*own[at][:3], own[at][3].replace(primary_key_bytes(7 + at), primary_key_bytes(9)))
    history.ship(vault)
    history.log[:] = own
    image = history.begin_backup(first=history.last_index)(vault)
    assert image.depends_on is None and "not this server's history" in history.reason


@pytest.mark.slow
def test_verification_of_rows_finds_a_change_that_an_incremental_backup_lacks(vault, history, tmp_path):
    history.back_up(vault)
    index = history.write((PUT_ROW, BASE, primary_key_bytes(5), b'{"id":5}'))
    history.ship(vault)
    history.log[index - 1] = (*history.log[index - 1][:3], b"")
    wrong = history.back_up(vault)
    assert verify(vault, FILES, no_progress).problems == []
    assert verify(vault, ROWS, no_progress, tmp_path / "scratch").damaged == {wrong.image}
    verify(vault, FILES, no_progress)  # cannot see this damage, so it must not clear the mark
    assert history.back_up(vault).depends_on is None
