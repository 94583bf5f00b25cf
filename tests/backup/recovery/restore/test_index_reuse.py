"""A restore that reuses stored index entries has exactly those of a rebuild, and rebuilds what it cannot reuse."""

import secrets
from contextlib import closing

import pytest

from rewinddb.backup.images import entry_merging, index_entries
from rewinddb.backup.images.consolidation import consolidate, make_full
from rewinddb.backup.recovery.backups.synthesis import synthesise
from rewinddb.backup.recovery.checks.verify import FILES, MANIFEST, ROWS, verify
from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.restore import changed_keys, index_reuse
from rewinddb.backup.recovery.restore.index_build import build_indexes, rebuild_with_indexes
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format.manifest import image_name, summarize_image
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.storage import entry_blocks
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.layout import omitted_key, sindex_prefix
from rewinddb.storage.rocks import RocksReader
from tests.backup.chain_history import BASE
from tests.backup.indexed_history import FUNCTIONS, IndexedHistory
from tests.backup.vault_kit import OfflineVault, corrupt_object, new_vault, no_progress

ALL = len(FUNCTIONS)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(index_entries, "MIN_ROWS", 0)
    monkeypatch.setattr(entry_blocks, "BLOCK_BYTES", 100_000)
    monkeypatch.setattr(index_reuse, "RUN_BYTES", 20_000)


@pytest.fixture
def history(tmp_path):
    with closing(IndexedHistory(tmp_path)) as history:
        yield history


def source_at(vault, log_index):
    known = vault_history(vault)
    return known.source(known.plan(StopPoint(index=log_index)))


def restore(history, vault, log_index=None, folder=None):
    log_index, folder = log_index or history.last_index, folder or history.folder / secrets.token_hex(4)
    _, built = rebuild_with_indexes(source_at(vault, log_index), folder, no_progress)
    history.check_directory(folder, log_index)
    return built


def stored_keys(folder):
    with closing(RocksReader(folder)) as reader:
        return list(scan(reader, b"i", b"z"))


def alter_storage(history, changes):
    written = WriteSet()
    written.rows.update(changes)
    history.machine.engine.write(written, history.last_index)


@pytest.mark.parametrize("seed", range(10))
def test_reused_indexes_equal_rebuilt_ones_key_by_key(tmp_path, seed):
    vault = new_vault()
    with closing(IndexedHistory(tmp_path, seed)) as history:
        rng = history.rng
        history.steps(30)
        first = history.back_up(vault, limit=0).log_index
        for _ in range(4):
            history.churn()
            if rng.random() < 0.3:
                history.define("plain", rng.choice(list(FUNCTIONS)))
            if rng.random() < 0.5:
                history.erase(vault, rng.randrange(400))
            if rng.random() < 0.6:
                history.back_up(vault)
            if rng.random() < 0.3:
                consolidate(vault, no_progress)
        history.ship(vault)
        for log_index in (rng.randrange(first, history.last_index), history.last_index):
            reused, rebuilt = tmp_path / f"reused-{log_index}", tmp_path / f"rebuilt-{log_index}"
            built = restore(history, vault, log_index, reused)
            assert built.reused >= ALL - 1 and not built.warnings
            rebuild(source_at(vault, log_index), rebuilt, no_progress)
            build_indexes(rebuilt, no_progress)
            assert stored_keys(reused) == stored_keys(rebuilt)


@pytest.mark.slow
def test_backup_reports_its_progress_through_the_indexes(history):
    reports = []
    image = history.begin_backup(limit=0)(new_vault(), lambda *report: reports.append(report))
    counts = [entries for what, entries, _ in reports if what == index_entries.ENTRIES_PHASE]
    stored = sum(block.rows for table in image.tables for index in table.indexes for block in index.blocks)
    assert counts == sorted(counts) and len(set(counts)) >= ALL and counts[-1] == stored


@pytest.mark.slow
def test_worker_processes_convert_the_blocks(history, monkeypatch):
    monkeypatch.setattr(index_reuse, "MIN_PARALLEL_BYTES", 0)
    monkeypatch.setattr("rewinddb.backup.recovery.restore.index_build.max_worker_count", lambda: 2)
    history.back_up(vault := new_vault())
    history.churn()
    history.ship(vault)
    assert restore(history, vault).reused == ALL


@pytest.mark.slow
@pytest.mark.parametrize("how", ["consolidate", "make_full", "synthesise"])
@pytest.mark.parametrize("is_on", [True, False])
def test_backups_that_are_built_in_the_vault_follow_its_setting(history, how, is_on):
    history.back_up(vault := new_vault())
    for _ in range(2):
        history.put(range(20))
        newest = history.back_up(vault)
    history.put([7])
    history.ship(vault)
    assert newest.depends_on and not newest.index_blocks
    vault.index_entries = is_on
    if how == "consolidate":
        consolidate(vault, no_progress)
    elif how == "make_full":
        make_full(vault, newest, no_progress)
    else:
        synthesise(vault, history.folder / "scratch", image_name, "1", no_progress)
    assert source_at(vault, history.last_index).plan.image.depends_on is None
    assert restore(history, vault).reused == ALL * is_on


@pytest.mark.slow
def test_size_of_the_entries_is_what_a_vault_without_them_saves(history):
    on, off = (summarize_image(history.back_up(new_vault(index_entries=is_on))) for is_on in (True, False))
    assert off.index_bytes == 0 < on.index_bytes == on.stored_bytes - off.stored_bytes


@pytest.mark.slow
@pytest.mark.parametrize(("harm", "depth"), [(corrupt_object, FILES), (OfflineVault.delete, MANIFEST)])
def test_damaged_entries_are_rebuilt_with_a_warning(history, harm, depth):
    name = history.back_up(vault := new_vault()).index_blocks[-1].name
    history.put([1])
    history.back_up(vault)
    harm(vault, name)
    report = verify(vault, depth, no_progress)
    assert not report.problems and sum(name in note for note in report.notes) == 1
    copy = OfflineVault("memory://copy")
    assert not copy_vault(vault, copy, no_progress).problems
    for one in (vault, copy):
        built = restore(history, one)
        assert built.reused == ALL - 1 and [name in warning for warning in built.warnings] == [True]
    [full] = consolidate(vault, no_progress)
    assert len(full.tables[0].indexes) == ALL - 1


@pytest.mark.slow
def test_wrong_entries_are_found_by_verify_and_then_ignored_also_in_a_copy(history):
    history.back_up(vault := new_vault())
    index_id = history.machine.catalog.tables[BASE].indexes["plain"].index_id
    alter_storage(history, {sindex_prefix(index_id) + b"stray": b"ray"})
    wrong = history.back_up(vault, limit=0)
    [problem] = verify(vault, ROWS, no_progress, history.folder / "scratch").problems
    assert "`plain`" in problem and wrong.image in problem
    copy_vault(vault, copy := OfflineVault("memory://copy"), no_progress)
    assert [len(restore(history, one).warnings) for one in (vault, copy)] == [ALL, ALL]


@pytest.mark.slow
def test_index_whose_omitted_rows_are_unknown_is_not_stored(history):
    alter_storage(history, {omitted_key(history.machine.catalog.tables[BASE].indexes["plain"].index_id): None})
    history.back_up(vault := new_vault())
    assert restore(history, vault).reused == ALL - 1


@pytest.mark.slow
def test_entries_of_another_encoding_are_rebuilt(history, monkeypatch):
    history.back_up(vault := new_vault())
    monkeypatch.setattr(index_entries, "ENCODING", entry_blocks.ENCODING + 1)
    built = restore(history, vault)
    assert (built.reused, len(built.warnings)) == (0, ALL)


@pytest.mark.slow
def test_entries_out_of_order_are_rebuilt(history, monkeypatch):
    monkeypatch.setattr(index_entries, "entry_blocks", lambda *_: [([b"b", b"a"], [b"k", b"k"])])
    history.back_up(vault := new_vault())
    built = restore(history, vault)
    assert (built.reused, len(built.warnings)) == (0, 1)


@pytest.mark.slow
def test_changes_beyond_the_memory_limits_are_rebuilt(history, monkeypatch):
    monkeypatch.setattr(changed_keys, "MAX_BYTES", 1000)
    monkeypatch.setattr(entry_merging, "MAX_MEMORY_BYTES", 1000)
    history.back_up(vault := new_vault())
    written = history.put(range(20))
    history.back_up(vault)
    assert [restore(history, vault, at).reused for at in (written - 1, written, written + 1)] == [ALL, 0, 0]
    assert consolidate(vault, no_progress)[0].index_blocks == []
