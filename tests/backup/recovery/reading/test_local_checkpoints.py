"""Recovery from local checkpoints and the WAL, checked against a model."""

import errno
import os
import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.reading.checkpoints import (
    Checkpoint,
    CheckpointDeleted,
    lock_checkpoint,
    rename_for_deletion,
)
from rewinddb.backup.recovery.reading.history import local_history, vault_history
from rewinddb.backup.recovery.reading.target_scan import scan_to_target, select_tables
from rewinddb.backup.recovery.restore.rebuild import TableSubset, rebuild
from rewinddb.backup.recovery.restore.row_chunks import table_chunks
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry
from rewinddb.history.queries.versions import CREATED, EXISTED, document_versions
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql import terms as _terms  # noqa: F401  (the terms come before what compiles them
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.wal.segment import parse_name
from tests.backup.history_requests import log_info, plan_of
from tests.backup.random_history import SETTINGS, History
from tests.backup.recovery.restore.chunk_kit import rows_in
from tests.backup.scripted_history import ignore_progress
from tests.backup.vault_kit import OfflineVault
from tests.storage.scans import index_entries


class CheckpointedHistory(History):
    """A random history with checkpoints. The start of its log is released, and partly retained for them."""

    clock_steps: tuple[dict[str, int], ...] = ()

    def __init__(self, path: Path, seed: int, entries: int = 300) -> None:
        super().__init__(path, random.Random(seed))
        self.kept: list[Checkpoint] = []
        self.folder = path / "checkpoints"
        (self.folder / "log").mkdir(parents=True)
        for _ in range(entries):
            self.step()
            if self.last_index > 100 and self.rng.random() < 0.03:
                self.keep()
        self.store_log(path / "log")

    def keep(self) -> None:
        checkpoint = Checkpoint(self.last_index, self.log[-1][1], self.time_ms(self.last_index))
        if checkpoint not in self.kept:
            self.machine.checkpoint(self.folder / checkpoint.name)
            self.kept.append(checkpoint)

    def store_log(self, folder: Path) -> None:
        """Stores the log from the oldest checkpoint on, half of it as retained segments."""
        store = LogStore(folder, segment_bytes=1 << 12)
        store.bootstrap(ConfState(voters=(1,)))
        for index, term, _, payload in self.log:
            store.append([Entry(index, term, data=payload)], None, None)
        store.close()
        self.terms = store.term_runs(0, self.last_index)
        files = sorted(folder.glob("*.wal"))
        firsts = [parse_name(path.name)[1] for path in files]
        unneeded = sum(first <= self.kept[0].log_index + 1 for first in firsts) - 1
        for path in files[:unneeded]:
            path.unlink()
        for path in files[unneeded : (unneeded + len(files)) // 2]:
            shutil.move(path, self.folder / "log")
        self.first_index = firsts[unneeded]
        self.place = folder

    def job(self, to: str) -> dict[str, Any]:
        names = [checkpoint.name for checkpoint in self.kept]
        log = {"folder": str(self.place), "first_index": self.first_index, "last_index": self.last_index}
        log |= {"terms": self.terms, "databases": [], "now_ms": self.time_ms(self.last_index) + 500}
        log["clock_steps"] = self.clock_steps
        log["checkpoints"] = {"folder": str(self.folder), "names": names}
        return {"to": to, "names": [], "now_ms": log["now_ms"], "log": log}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60, 64))
def test_every_target_matches_model(tmp_path: Path, seed: int) -> None:
    history = CheckpointedHistory(tmp_path, seed)
    oldest = history.kept[0].log_index
    for index in history.rng.sample(range(oldest, history.last_index + 1), 12):
        model = history.states[index]
        words = history.rng.choice([f"index:{index}", f"1970-01-01T00:{index // 60:02}:{index % 60:02}.500Z"])
        source = plan_of(history.job(words)).source
        assert source.plan.image.log_index == max(one.log_index for one in history.kept if one.log_index <= index)
        folder = tmp_path / f"at{index}"
        rebuilt = rebuild(source, folder, ignore_progress, index_functions=index_function)
        machine = Machine(RocksEngine(folder, SETTINGS), index_function)
        while machine.build_step():
            pass
        assert rebuilt.log_index == machine.applied_index
        assert all(not payload for _, _, _, payload in history.log[index : rebuilt.log_index]), "later entries"
        assert set(machine.catalog.tables) == set(model.tables)
        for table_id, table in model.tables.items():
            assert dict(machine.store.scan(table_id)) == table.rows
            assert machine.store.count(table_id) == rebuilt.counts[table_id] == len(table.rows)
            for index_id in table.indexes.values():
                assert sorted(key for _, key in index_entries(machine.store, index_id)) == sorted(table.rows)
        machine.close()
    history.close()


@pytest.mark.slow
def test_checkpoint_on_another_file_system_is_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Hard links are impossible there. Files other than the checkpoint's rows are not copied."""
    history = CheckpointedHistory(tmp_path, 61)
    for checkpoint in history.kept:
        for name in ("LOCK", "LOG", "LOG.old.1"):
            (history.folder / checkpoint.name / name).write_text("of the checkpoint")
    source = plan_of(history.job("latest")).source

    def refuse(*arguments: Any) -> None:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    with monkeypatch.context() as patched:
        patched.setattr(os, "link", refuse)
        rebuild(source, tmp_path / "back", ignore_progress, index_functions=index_function)
    assert not [path for path in (tmp_path / "back").iterdir() if path.read_bytes() == b"of the checkpoint"]
    machine = Machine(RocksEngine(tmp_path / "back", SETTINGS), index_function)
    assert {table_id: dict(machine.store.scan(table_id)) for table_id in machine.catalog.tables} == {
        table_id: table.rows for table_id, table in history.model.tables.items()
    }
    machine.close()
    history.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(70, 73))
def test_selected_tables_match_model_and_checkpoints_are_unchanged(tmp_path: Path, seed: int) -> None:
    history = CheckpointedHistory(tmp_path, seed)
    for index in history.rng.sample(range(history.kept[0].log_index, history.last_index + 1), 8):
        model = history.states[index]
        if not model.tables:
            continue
        source = plan_of(history.job(f"index:{index}")).source
        scan = scan_to_target(source)
        tables = history.rng.sample(select_tables(scan, []), 1 + history.rng.randrange(len(model.tables)))
        rebuild(source, tmp_path / f"at{index}", ignore_progress, TableSubset(scan, tables))
        with CheckpointReader(tmp_path / f"at{index}") as image:
            for table in tables:
                found = {k: row for part in image.blocks(table.table_id) for k, row in zip(*part[1:], strict=True)}
                assert found == model.tables[table.table_id].rows
        total, chunks = table_chunks(source, scan, tables, tmp_path / f"chunks{index}", ignore_progress)
        ids = {table.table_id for table in tables}
        expected = {at: table.rows for at, table in model.tables.items() if at in ids and table.rows}
        assert rows_in(list(chunks)) == expected
        assert total == sum(map(len, expected.values()))
    for checkpoint in history.kept:
        with CheckpointReader(history.folder / checkpoint.name) as image:
            assert image.applied_index == checkpoint.log_index
            assert image.counts == {
                at: len(table.rows) for at, table in history.states[checkpoint.log_index].tables.items() if table.rows
            } | {at: 0 for at, count in image.counts.items() if not count}
    history.close()


class Leaping(CheckpointedHistory):
    """The clock was an hour ahead for a while, and the log records the step."""

    clock_steps = (
        {"first_index": 1, "doubted_index": 149, "last_index": 149, "by_ms": 3_600_000},
        {"first_index": 150, "doubted_index": 219, "last_index": 219, "by_ms": -3_600_000},
    )

    def time_ms(self, index: int) -> int:
        return super().time_ms(index) + (3_600_000 if 150 <= index < 220 else 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [90, 91, 92])  # these have a checkpoint while the clock is ahead
def test_time_target_is_corrected_for_clock_steps(tmp_path: Path, seed: int) -> None:
    history = Leaping(tmp_path, seed)
    assert any(150 <= one.log_index < 220 for one in history.kept)
    for index in history.rng.sample(range(max(history.kept[0].log_index, 110), 300), 15):
        words = f"1970-01-01T00:{index // 60:02}:{index % 60:02}.500Z"  # by the correct clock
        source = plan_of(history.job(words)).source
        folder = tmp_path / f"at{index}"
        reached = rebuild(source, folder, ignore_progress).log_index
        assert not any(payload for _, _, _, payload in history.log[min(index, reached) : max(index, reached)]), index
    history.close()


def test_lock_and_deletion_exclude_each_other(tmp_path: Path) -> None:
    folder = tmp_path / "kept"
    folder.mkdir()
    handle = lock_checkpoint(folder)
    assert rename_for_deletion(folder, "gone") is None and folder.exists()
    os.close(handle)
    assert rename_for_deletion(folder, "gone") == tmp_path / "gone"
    with pytest.raises(CheckpointDeleted, match=r"^The checkpoint kept was deleted"):
        lock_checkpoint(folder)


def test_descriptor_is_closed_if_checkpoint_is_deleted_before_lock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "kept"
    folder.mkdir()
    opened: list[int] = []

    def flock(handle: int, how: int) -> None:
        opened.append(handle)
        folder.rename(tmp_path / "gone")

    monkeypatch.setattr("rewinddb.backup.recovery.reading.checkpoints.fcntl.flock", flock)
    with pytest.raises(CheckpointDeleted, match=r"^The checkpoint kept was deleted"):
        lock_checkpoint(folder)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(opened[0])


@pytest.mark.slow
def test_versions_start_at_oldest_checkpoint(tmp_path: Path) -> None:
    history = CheckpointedHistory(tmp_path, 80)
    [span] = local_history(log_info(history.job("latest")["log"])).spans()[-1:]
    assert span.base.log_index == history.kept[0].log_index
    names = {name for at in range(history.kept[0].log_index, 301) for name in history.states[at].by_name()}
    changes = {
        one.change for name in names for one in document_versions([span], TableName(*name), primary_key_bytes(7))
    }
    assert {EXISTED, CREATED} <= changes
    history.close()


class Backed(CheckpointedHistory):
    """The vault has the whole log, and a base backup that predates all checkpoints."""

    def __init__(self, path: Path, seed: int) -> None:
        self.vault = OfflineVault(f"file://{path}/vault")
        super().__init__(path, seed)
        self.ship(self.vault)

    def step(self) -> None:
        super().step()
        if self.last_index == 40:
            self.image(self.vault)


@pytest.mark.slow
def test_vault_is_read_only_before_oldest_checkpoint(tmp_path: Path) -> None:
    history = Backed(tmp_path, 82)
    own, oldest = local_history(log_info(history.job("latest")["log"])), history.kept[0].log_index
    for since in (StopPoint(index=oldest - 1), StopPoint(time_ms=history.time_ms(oldest) - 1)):
        spans = vault_history(history.vault).with_local_history(own).spans(since)
        assert spans[0].base.log_index == 40
        assert spans[-1].last_index == history.last_index
    for since in (StopPoint(index=oldest), StopPoint(time_ms=history.time_ms(oldest))):
        [span] = vault_history(history.vault).with_local_history(own).spans(since)
        assert span.base.log_index == oldest
    history.close()


class Abandoned(CheckpointedHistory):
    """The vault's log ends at the oldest checkpoint."""

    def __init__(self, path: Path, seed: int) -> None:
        self.vault = OfflineVault(f"file://{path}/vault")
        super().__init__(path, seed)

    def step(self) -> None:
        super().step()
        if self.last_index == 40:
            self.image(self.vault)
        elif self.last_index == 90:
            self.ship(self.vault)
            self.keep()


@pytest.mark.slow
def test_local_log_adjacent_to_vault_leaves_no_gap(tmp_path: Path) -> None:
    history = Abandoned(tmp_path, 83)
    own = local_history(log_info(history.job("latest")["log"]))
    [span] = vault_history(history.vault).with_local_history(own).spans()
    assert (span.base.log_index, span.last_index) == (40, history.last_index)
    history.close()


@pytest.mark.slow
def test_target_before_oldest_checkpoint_is_rejected(tmp_path: Path) -> None:
    history = CheckpointedHistory(tmp_path, 81)
    with pytest.raises(NoBaseImage, match=r"1970-01-01T00:0\d:\d\d"):
        plan_of(history.job(f"index:{history.kept[0].log_index - 1}"))
    history.close()
