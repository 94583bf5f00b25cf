"""Restores under vault faults and clock steps."""

import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault, suggesting_workarounds
from rewinddb.backup.recovery.reading.target_scan import scan_to_target, select_tables
from rewinddb.backup.recovery.restore.rebuild import TableSubset, rebuild
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.selection import TableName
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.faults import READS, Fault, Killed, at_operation, make_faulty
from tests.backup.plain_source import vault_source
from tests.backup.random_history import SETTINGS, History, random_history, rows_in
from tests.backup.scripted_history import ignore_progress
from tests.backup.vault_kit import OfflineVault


def rows_at(folder: Path) -> dict[tuple[str, str], dict[bytes, bytes]]:
    machine = Machine(RocksEngine(folder, SETTINGS))
    try:
        return dict(rows_in(machine))
    finally:
        machine.close()


def failures(url: str, kind: str, restore: Callable[[Vault], None], folder: Path) -> int:
    """Injects a fault at each read in turn, and returns how many restores failed.

    A failed restore must leave nothing behind. `restore` checks those that succeed despite the fault.
    """
    names = ("read",) if kind == "flip" else READS
    failed = 0
    for number in range(1, 500):
        struck: list[str] = []
        fault = at_operation(number, kind, names)

        def noted(name: str, fault: Fault = fault, struck: list[str] = struck) -> str | None:
            struck.extend(filter(None, [outcome := fault(name)]))
            return outcome

        try:
            restore(make_faulty(OfflineVault(url), noted))
        except RewindError, Killed:
            assert not folder.exists()
            failed += 1
            continue
        shutil.rmtree(folder)
        if not struck:
            return failed
    pytest.fail("it never came through")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["before", "flip", "kill"])
def test_fault_at_any_read_leaves_nothing_of_full_restore(tmp_path: Path, kind: str) -> None:
    vault, folder = OfflineVault(f"file://{tmp_path}/vault"), tmp_path / "back"
    history = random_history(tmp_path / "server", vault, 3, entries=120)

    def restore(faulty: Vault) -> None:
        contents = list_contents(faulty)
        rebuild(
            vault_source(faulty, plan_restore(contents.images, contents.segments, StopPoint(index=history.last_index))),
            folder,
            ignore_progress,
        )
        assert rows_at(folder) == {name: table.rows for name, table in history.model.by_name().items()}

    assert failures(vault.url, kind, restore, folder) > 2
    history.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["before", "flip", "kill"])
def test_fault_at_any_read_leaves_nothing_of_table_restore(tmp_path: Path, kind: str) -> None:
    vault, folder = OfflineVault(f"file://{tmp_path}/vault"), tmp_path / "back"
    history = random_history(tmp_path / "server", vault, 4, entries=120)
    selected = max(history.model.by_name(), key=lambda name: len(history.model.by_name()[name].rows))

    def restore(faulty: Vault) -> None:
        contents = list_contents(faulty)
        source = vault_source(
            faulty, plan_restore(contents.images, contents.segments, StopPoint(index=history.last_index))
        )
        scan = scan_to_target(source)
        [table] = select_tables(scan, [TableName(*selected)])
        rebuild(source, folder, ignore_progress, TableSubset(scan, [table]))
        with CheckpointReader(folder) as image:
            found = {key: row for block in image.blocks(table.table_id) for key, row in zip(*block[1:], strict=True)}
        assert found == history.model.by_name()[selected].rows

    assert failures(vault.url, kind, restore, folder) > 2
    history.close()


class Stepping(History):
    """The clock jumps an hour ahead for a while, and once 20 s back."""

    def time_ms(self, index: int) -> int:
        ahead = 3_600_000 if 40 <= index < 60 else 0
        return 1_000_000 + index * 1000 + ahead - (20_000 if index >= 90 else 0)


@pytest.mark.slow
def test_target_time_is_never_exceeded(tmp_path: Path) -> None:
    """The result is a consistent state without any write that is later than the target."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = Stepping(tmp_path / "server", random.Random(8))
    history.write(*history.create_database())
    history.write(*history.create_table())
    for stop in (20, 50, 75, 100, 130):
        while history.last_index < stop:
            history.write(*history.rows())
        history.ship(vault)
        if stop < 130:
            history.image(vault)
    contents = list_contents(vault)
    times = {history.time_ms(index) + late for index in range(20, 131, 5) for late in (0, 500)}
    last_ms = history.time_ms(history.last_index)
    reached = set()
    for time_ms in sorted(time_ms for time_ms in times if time_ms <= last_ms):
        plan = plan_restore(contents.images, contents.segments, StopPoint(time_ms=time_ms))
        folder = tmp_path / f"at{time_ms}"
        index = rebuild(vault_source(vault, plan), folder, ignore_progress).log_index
        reached.add(index)
        assert history.time_ms(index) <= time_ms
        assert index == history.last_index or history.time_ms(index + 1) > time_ms
        assert rows_at(folder) == {name: table.rows for name, table in history.states[index].by_name().items()}
    assert len(reached) > 10
    history.close()


@pytest.mark.slow
def test_damaged_image_suggests_older_one(tmp_path: Path) -> None:
    """The previous base backup and the log reach the same target, and the error says so."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path / "server", vault, 3, entries=120)
    planned = plan_from_vault(vault, parse_recovery_target("latest", 0))
    damaged, [*_, older] = planned.plan.image, [i for i in planned.contents.images if i != planned.plan.image]
    block = next(block for table in damaged.tables for block in table.blocks)
    (tmp_path / "vault" / block.name).write_bytes(b"nothing")
    with pytest.raises(UnfitArchive, match=f"damaged.*--image {older.image}"), suggesting_workarounds(planned):
        rebuild(vault_source(vault, planned.plan), tmp_path / "back", ignore_progress)
    again = plan_from_vault(vault, parse_recovery_target("latest", 0), older.image)
    rebuild(vault_source(vault, again.plan), tmp_path / "back", ignore_progress)
    assert rows_at(tmp_path / "back") == {name: table.rows for name, table in history.model.by_name().items()}
    history.close()
