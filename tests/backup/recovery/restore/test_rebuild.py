"""Rebuilding selected tables at a recovery target."""

import random
from copy import replace
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.history import local_history
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.reading.target_scan import (
    BUCKET_ENTRIES,
    NotFoundAtTarget,
    scan_to_target,
    select_tables,
    touching,
)
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, TableSubset, rebuild
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import DiskFull, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.rocks import RocksEngine
from tests.backup.plain_source import vault_source
from tests.backup.random_history import FIELD_B, History, random_histories, random_history
from tests.backup.scripted_history import ScriptedHistory, delete_row, ignore_progress, put_packed, put_row
from tests.backup.vault_kit import OfflineVault
from tests.platforms import open_in


def rows_of(folder: Path, table_id: int) -> dict[bytes, bytes]:
    with CheckpointReader(folder) as image:
        return {key: row for block in image.blocks(table_id) for key, row in zip(block.keys, block.rows, strict=True)}


def shop(folder: Path) -> History:
    """A database with two tables, `orders` (1) and `notes` (2)."""
    history = History(folder, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.write((int(Kind.CREATE_TABLE), 2, "t2", "d", "notes", "id", {}))
    return history


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10, 14))
def test_selected_tables_match_model(tmp_path: Path, seed: int) -> None:
    compared = 0
    for vault, history in random_histories(tmp_path, seed, entries=400):
        contents = list_contents(vault)
        oldest = min(image.log_index for image in contents.images)
        for index in range(oldest, history.last_index + 1, 11):
            model = history.states[index].by_name()
            if not model:
                continue
            source = vault_source(vault, plan_restore(contents.images, contents.segments, StopPoint(index=index)))
            scan = scan_to_target(source)
            selected = history.rng.sample(sorted(model), history.rng.randrange(1, min(3, len(model)) + 1))
            tables = select_tables(scan, [TableName(*name) for name in selected])
            folder = history.folder / f"at{index}"
            rebuilt = rebuild(source, folder, lambda *_: None, TableSubset(scan, tables))
            assert {tuple(scan.table_name(table)) for table in tables} == set(selected)
            for table in tables:
                modelled = model[scan.table_name(table).database, table.name]
                assert rows_of(folder, table.table_id) == modelled.rows
                assert rebuilt.counts[table.table_id] == len(modelled.rows)
                assert set(table.indexes) == set(modelled.indexes)
                assert (table.write_hook is not None) == modelled.hook
                compared += len(modelled.rows)
        if compared > 200:
            break
    assert compared > 200


def test_database_selection_and_missing_names(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = shop(tmp_path)
    history.image(vault)
    history.write((PUT_ROW, 1, primary_key_bytes(1), b'{"id":1}'))
    history.write((int(Kind.DROP_TABLE), 1))
    history.ship(vault)
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("before-drop:shop.orders", 0)).plan)
    scan = scan_to_target(source)
    assert [table.name for table in select_tables(scan, [TableName("shop")])] == ["orders", "notes"]
    assert [table.name for table in select_tables(scan, [])] == ["orders", "notes"]
    with pytest.raises(NotFoundAtTarget, match=r"no table shop.late .* shop.notes, shop.orders"):
        select_tables(scan, [TableName("shop", "late")])
    with pytest.raises(NotFoundAtTarget, match=r"no database stock .* databases: shop"):
        select_tables(scan, [TableName("stock")])
    with pytest.raises(NotFoundAtTarget, match=r"no table shop\.orders"):
        select_tables(
            scan_to_target(vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan)),
            [TableName("shop", "orders")],
        )
    history.close()


@pytest.mark.slow
def test_only_segments_that_touch_table_are_read(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = shop(tmp_path)
    history.image(vault)
    history.write((PUT_ROW, 2, primary_key_bytes(1), b'{"id":1}'))
    for at in range(2000):
        history.write((PUT_ROW, 1, primary_key_bytes(at), b'{"id":%d}' % at))
    history.ship(vault)
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan)
    scan = scan_to_target(source)
    assert len(source.plan.replays) > 50
    assert sum(step.first_index in touching(source, scan, [2]) for step in source.plan.replays) < 30
    assert list(touching(source, scan, [])) == []
    rebuild(
        source,
        tmp_path / "notes",
        ignore_progress,
        TableSubset(scan, select_tables(scan, [TableName("shop", "notes")])),
    )
    assert rows_of(tmp_path / "notes", 2) == {primary_key_bytes(1): b'{"id":1}'}
    history.close()


@pytest.mark.slow
def test_partial_image_restores_its_tables(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = shop(tmp_path)
    history.write((PUT_ROW, 1, primary_key_bytes(1), b'{"id":1}'), (PUT_ROW, 2, primary_key_bytes(1), b'{"id":1}'))
    name = history.image(vault, "shop.orders")
    history.write((PUT_ROW, 1, primary_key_bytes(2), b'{"id":2}'), (PUT_ROW, 2, primary_key_bytes(2), b'{"id":2}'))
    history.ship(vault)

    def restored(moment: str, *names: str) -> dict[str, dict[bytes, bytes]]:
        source = vault_source(vault, plan_from_vault(vault, parse_recovery_target(moment, 0), None, names).plan)
        scan = scan_to_target(source)
        tables = select_tables(scan, [parse_name(text) for text in names])
        folder = tmp_path / f"{moment.replace(':', '-')}-{len(names)}"
        rebuild(source, folder, ignore_progress, TableSubset(scan, tables))
        return {table.name: rows_of(folder, table.table_id) for table in tables}

    one, two = ({primary_key_bytes(n): b'{"id":%d}' % n} for n in (1, 2))
    assert restored(f"image:{name}") == {"orders": one}
    assert restored(f"image:{name}", "shop.orders") == {"orders": one}
    assert restored("latest", "shop.orders") == {"orders": one | two}
    for moment, names in (("latest", ()), ("latest", ("shop",)), (f"image:{name}", ("shop.notes",))):
        with pytest.raises(NoBaseImage, match=r"only of shop\.orders"):
            restored(moment, *names)
    history.close()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "row", [b"[1]", b'{"id":2}', b"{}", b'{"id":1', b'{"id":{}}', b"\xff", b"[" * 3000, b'"x"', b'{"id":null}']
)
def test_invalid_rows_are_rejected(tmp_path: Path, row: bytes) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.image(vault)
    history.write((PUT_ROW, 1, primary_key_bytes(1), row))
    history.ship(vault)
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan)
    scan = scan_to_target(source)
    with pytest.raises(UnfitArchive, match=r"shop\.orders"):
        rebuild(source, tmp_path / "out", ignore_progress, TableSubset(scan, select_tables(scan, [])))
    assert not list(tmp_path.glob("out*"))
    history.close()


@pytest.mark.slow
def test_damaged_block_leaves_nothing(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, 20, entries=200)
    contents = list_contents(vault)
    source = vault_source(vault, plan_restore(contents.images, contents.segments, StopPoint(newest=True)))
    scan = scan_to_target(source)
    chosen = select_tables(scan, [])
    ids = {table.table_id for table in chosen}
    blocks = [table.blocks[0] for table in source.plan.image.tables if table.blocks and table.table_id in ids]
    path = tmp_path / "vault" / blocks[0].name
    whole = path.read_bytes()
    path.write_bytes(whole[:-1] + bytes((whole[-1] ^ 1,)))
    with pytest.raises(UnfitArchive, match="damaged"):
        rebuild(source, tmp_path / "out", ignore_progress, TableSubset(scan, chosen))
    assert not list(tmp_path.glob("out*"))
    history.close()


@pytest.mark.slow
def test_catalog_changes_in_otherwise_skipped_log_are_applied(tmp_path: Path) -> None:
    """Most of the log is about another table, and is not read."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = shop(tmp_path)
    history.image(vault)
    history.write((int(Kind.CREATE_TABLE), 3, "t3", "d", "new", "id", {}))
    for effect in (
        (PUT_ROW, 3, primary_key_bytes(1), b'{"b":5,"id":1}'),
        (int(Kind.CREATE_INDEX), 3, 9, "b", FIELD_B),
        (int(Kind.ALTER_TABLE), 3, {"name": "renamed"}),
    ):
        for at in range(2 * BUCKET_ENTRIES):
            history.write((PUT_ROW, 1, primary_key_bytes(at), b'{"id":%d}' % at))
        history.write(effect)
    history.ship(vault)
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan)
    scan = scan_to_target(source)
    chosen = TableSubset(scan, select_tables(scan, [TableName("shop", "renamed")]))
    rebuilt = rebuild(source, tmp_path / "back", ignore_progress, chosen)
    assert rows_of(tmp_path / "back", 3) == {primary_key_bytes(1): b'{"b":5,"id":1}'}
    assert (rebuilt.catalog.tables[3].name, set(rebuilt.catalog.tables[3].indexes)) == ("renamed", {"b"})
    assert rebuilt.entries < history.last_index - BUCKET_ENTRIES
    history.close()


def target_of(rebuilt: RebuildResult) -> tuple[int, int, int, int]:
    return rebuilt.log_index, rebuilt.raft_term, rebuilt.time_ms, rebuilt.entries


@pytest.mark.slow
def test_result_position_is_last_entry_or_image(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.raft_term = 3
    past.image(past.write(put_row(1, 1)))
    past.raft_term = 4
    past.write()
    past.fill(4).write()
    past.ship()
    for target in ((2, 3, 2000, 0), (3, 4, 2000, 1), (5, 4, 4000, 3)):
        assert (
            target_of(rebuild(past.source(f"index:{target[0]}"), tmp_path / str(target[0]), ignore_progress)) == target
        )
    assert open_in(tmp_path) == []


def test_unselected_tables_are_not_written(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(put_row(1, 1), put_row(2, 1), put_row(2, 2))
    past.write(put_packed(1, 2, 3))
    past.write(put_packed(2, 4))
    past.write(delete_row(2, 1))
    past.ship()
    scan, reported = scan_to_target(source := past.source()), []
    chosen = TableSubset(scan, select_tables(scan, [TableName("shop", "notes")]))
    assert rebuild(source, tmp_path / "back", lambda *step: reported.append(step), chosen).counts == {2: 2}
    assert (rows_of(tmp_path / "back", 1), rows_of(tmp_path / "back", 2)) == ({}, past.state(5)[1][2])
    assert reported[-1] == ("checked", 2, 2)


def test_leftovers_of_interrupted_rebuild_are_removed(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path).fill(2)
    past.image(2)
    (tmp_path / "back.rebuilding").mkdir()
    (tmp_path / "back.rebuilding" / "CURRENT").write_text("MANIFEST-000099\n")
    assert rebuild(past.source(), tmp_path / "back", ignore_progress).rows == 1
    assert list(tmp_path.glob("back*")) == [tmp_path / "back"]


def test_failed_flush_fails_rebuild(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On close, the engine only logs a failed flush, because a server can replay its log."""
    past, flush = ScriptedHistory(tmp_path).fill(2), RocksEngine.flush
    past.image(1)
    past.ship()

    def full_behind_the_image(engine: RocksEngine) -> int:
        if engine.applied_index > 1:
            raise DiskFull("No space left on device")
        return flush(engine)

    monkeypatch.setattr(RocksEngine, "flush", full_behind_the_image)
    with pytest.raises(DiskFull):
        rebuild(past.source(), tmp_path / "back", ignore_progress)
    assert list(tmp_path.glob("back*")) == open_in(tmp_path) == []


def test_only_untrusted_rows_are_validated(tmp_path: Path) -> None:
    """Untrusted rows must also match the manifest's count."""
    past = ScriptedHistory(tmp_path).fill(2)
    known = local_history(past.place(checkpoints=[2]))
    scan = scan_to_target(source := known.source(known.plan(StopPoint(newest=True))))
    chosen, reported = TableSubset(scan, select_tables(scan, [])), []
    assert rebuild(source, tmp_path / "back", lambda what, *_: reported.append(what), chosen).counts == {1: 1, 2: 0}
    assert "checked" not in reported
    for count in (0, 2):
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(CheckpointReader, "count", lambda image, table_id, count=count: count)
            with pytest.raises(UnfitArchive, match=rf"shop\.orders has 1 rows, but {count} were counted"):
                rebuild(replace(source, is_trusted=False), tmp_path / "other", ignore_progress, chosen)
