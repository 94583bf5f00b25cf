"""Loading with threads or processes gives the same rows, and both reject inconsistent backups."""

import random
import threading
from copy import replace
from multiprocessing import active_children
from pathlib import Path

import pytest

from rewinddb.backup.images import image_loading
from rewinddb.backup.images.blocks import read_block
from rewinddb.backup.images.image_loading import ImageLoader, max_worker_count, split_into_runs
from rewinddb.backup.images.table_reader import TablePart
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.vaults.format.manifest import ImageBlock, TableImage
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.model.errors import Corrupt, UnfitArchive
from rewinddb.server.jobs import process_pool
from rewinddb.storage.bulk_load import BulkLoad, write_sorted
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.layout import table_prefix
from tests.backup.random_history import SETTINGS, random_history
from tests.backup.vault_kit import OfflineVault, ThreadPool, corrupt_object, new_vault, put_block


def no_progress(what: str, done: int, total: int) -> None:
    pass


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
def test_threads_and_processes_load_the_same_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int
) -> None:
    monkeypatch.setattr(image_loading, "MIN_PARALLEL_ROWS", 1)
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]))
    history = random_history(tmp_path, vault, 70, entries=200)
    image = list_contents(vault).images[-1]
    load = BulkLoad(tmp_path / "loaded", SETTINGS)
    seen = []
    ImageLoader(vault, workers, SETTINGS).load(image.tables, load, lambda what, done, total: seen.append((done, total)))
    load.finish(image_catalog(image), image.log_index)
    assert seen[-1] == (image.rows, image.rows) and active_children() == []
    state = history.states[image.log_index]
    with CheckpointReader(tmp_path / "loaded") as found:
        for table_id, table in state.tables.items():
            rows = {key: row for part in found.blocks(table_id) for key, row in zip(part.keys, part.rows, strict=True)}
            assert rows == table.rows
            assert found.count(table_id) == len(table.rows)
    history.close()


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_wrong_row_count_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int) -> None:
    monkeypatch.setattr(image_loading, "MIN_PARALLEL_ROWS", 1)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, 71, entries=150)
    image = list_contents(vault).images[-1]
    table = max(image.tables, key=lambda table: table.rows)
    for wrong in (replace(table, rows=table.rows + 1), replace(table, blocks=())):
        load = BulkLoad(tmp_path / "loaded", SETTINGS)
        with pytest.raises(UnfitArchive, match="rows after loading"):
            ImageLoader(vault, workers, SETTINGS).load([wrong], load, no_progress)
        load.cancel()
    path = tmp_path / "vault" / table.blocks[0].name
    whole = path.read_bytes()
    path.write_bytes(whole[:-1] + bytes((whole[-1] ^ 1,)))
    load = BulkLoad(tmp_path / "loaded", SETTINGS)
    with pytest.raises(UnfitArchive, match="damaged"):
        ImageLoader(vault, workers, SETTINGS).load([table], load, no_progress)
    load.cancel()
    history.close()


def test_runs_keep_the_order_and_all_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_loading, "RUN_BYTES", 100)
    rng = random.Random(1)
    for _ in range(50):
        blocks = [ImageBlock(f"b{at}", 1, rng.randrange(80), 0, "") for at in range(rng.randrange(12))]
        runs = list(split_into_runs(blocks))
        assert [block for run in runs for block in run] == blocks
        assert all(sum(block.row_bytes for block in run) >= 100 for run in runs[:-1])
        assert all(run and sum(block.row_bytes for block in run[:-1]) < 100 for run in runs)


def test_files_are_adopted_only_in_key_order(tmp_path: Path) -> None:
    load = BulkLoad(tmp_path / "loaded", SETTINGS)
    files = []
    for part in ((b"a", b"b"), (b"c",), (b"b",)):
        file = write_sorted(load.new_file(), 1, [(list(part), [b"{}"] * len(part))], SETTINGS)
        assert file is not None and file.first_key == table_prefix(1) + part[0]
        files.append(file)
    assert write_sorted(load.new_file(), 1, [([], [])], SETTINGS) is None
    load.adopt(files[0])
    load.adopt(files[1])
    with pytest.raises(Corrupt, match="key order"):
        load.adopt(files[2])
    with pytest.raises(Corrupt, match="key order"):
        write_sorted(load.new_file(), 1, [([b"b", b"a"], [b"{}", b"{}"])], SETTINGS)
    assert load.counts == {1: 3}
    load.cancel()


@pytest.mark.slow
def test_worker_writes_one_file_per_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_loading, "RUN_BYTES", 1)
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]))
    history = random_history(tmp_path, vault, 72, entries=150)
    image = list_contents(vault).images[-1]
    monkeypatch.setattr(image_loading, "_VAULT", vault)
    load = BulkLoad(tmp_path / "loaded", SETTINGS)
    for table in sorted(image.tables, key=lambda table: table.table_id):
        for run in split_into_runs(table.blocks):
            file = image_loading._load_run(TablePart(run), table.table_id, load.new_file(), SETTINGS, is_packed=True)
            assert file is not None
            load.adopt(file)
    assert load.counts == {table.table_id: table.rows for table in image.tables if table.rows}
    load.finish(image_catalog(image), image.log_index)
    with CheckpointReader(tmp_path / "loaded") as found:
        for table_id, table in history.states[image.log_index].tables.items():
            rows = {key: row for part in found.blocks(table_id) for key, row in zip(part.keys, part.rows, strict=True)}
            assert rows == table.rows
    history.close()


def test_offline_restore_uses_all_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    for cores, gib, workers in ((1, 16, 0), (2, 16, 2), (8, 16, 8), (64, 16, 8), (64, 2, 3), (64, 0, 0)):
        monkeypatch.setattr("rewinddb.server.host.memory.available_bytes", lambda *_, gib=gib: gib << 30)
        monkeypatch.setattr(image_loading, "core_count", lambda cores=cores: cores)
        assert max_worker_count() == workers


def test_block_must_have_the_rows_in_its_manifest(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, 73, entries=100)
    [block, *_] = max(list_contents(vault).images[-1].tables, key=lambda table: table.rows).blocks
    assert len(read_block(vault, block)[0]) == block.rows
    with pytest.raises(UnfitArchive, match=f"holds {block.rows} rows; its manifest says {block.rows + 1}"):
        read_block(vault, replace(block, rows=block.rows + 1))
    history.close()


@pytest.mark.parametrize("why", ["", "is damaged", "6 rows after loading; its manifest says 7"])
@pytest.mark.parametrize(("workers", "least_rows", "helping"), [(0, 1, 0), (1, 13, 0), (1, 12, 1), (2, 1, 1)])
def test_all_runs_are_loaded_in_order_and_workers_exit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workers: int, least_rows: int, helping: int, why: str
) -> None:
    """There are more runs than are in flight at once, the tables are unordered, and one is empty."""
    pools: list[ThreadPool] = []
    monkeypatch.setattr(process_pool, "ProcessPoolExecutor", lambda *how: pools.append(ThreadPool(*how)) or pools[-1])
    monkeypatch.setattr(image_loading, "MIN_PARALLEL_ROWS", least_rows)
    monkeypatch.setattr(image_loading, "RUN_BYTES", 1)
    vault, load, reported = new_vault(), BulkLoad(tmp_path / "loaded", SETTINGS), []
    tables = [TableImage(2, "", "shop", "empty", 0, 0, "", (put_block(vault, "images/i/2/0"),))]
    for table_id in (3, 1):
        blocks = tuple(put_block(vault, f"images/i/{table_id}/{at}", b"%da" % at, b"%db" % at) for at in range(3))
        tables.append(TableImage(table_id, "", "shop", f"t{table_id}", 6, 12, "", blocks))
    before = set(threading.enumerate())
    loading = ImageLoader(vault, workers, SETTINGS)
    if why == "is damaged":
        corrupt_object(vault, "images/i/1/1")
    elif why:
        tables[1:] = [replace(tables[1], rows=5), replace(tables[2], rows=7)]
    if why:
        with pytest.raises(UnfitArchive, match=why):
            loading.load(tables, load, no_progress)
    else:
        loading.load(tables, load, lambda *step: reported.append(step))
        assert (load.counts[1], load.counts[3]) == (6, 6)
        steps = [(name, done, 12) for name, counts in (("t1", (2, 4, 6)), ("t3", (8, 10, 12))) for done in counts]
        assert [step for step in reported if step[0] != "empty"] == steps
    assert len(pools) == helping
    assert [thread.name for thread in set(threading.enumerate()) - before if thread.name != "parent"] == []
    load.cancel()
