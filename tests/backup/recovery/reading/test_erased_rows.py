"""Recovery from a vault with an erasure list, against a model of every state."""

import os
import random
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format.erasure_list import ERASURES, add_erasures, read_erasures
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, new_key
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.history.queries.diff import compare
from rewinddb.model.erasure import Erasure, KeyDigests
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import DELETE_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.random_history import CLUSTER, SETTINGS, History, random_history, rows_in
from tests.backup.vault_kit import OfflineVault, corrupt_object, no_progress

KEYS = [primary_key_bytes(number) for number in range(0, 40, 2)]


def erasure(log_index: int, *table_ids: int, cluster_id: str = CLUSTER) -> Erasure:
    tables, keys = tuple((table_id, "") for table_id in table_ids), KeyDigests.of("secret", KEYS)
    return Erasure(id=str(log_index), name="", cluster_id=cluster_id, log_index=log_index, tables=tables, keys=keys)


def erase(history: History, *table_ids: int) -> Erasure:
    for table_id in history.model.tables.keys() & table_ids:
        for key in KEYS:
            history.model.tables[table_id].rows.pop(key, None)
    log_index = history.write(*((DELETE_ROW, table_id, key) for table_id in table_ids for key in KEYS))
    for index in range(log_index):
        for table_id in history.states[index].tables.keys() & table_ids:
            table = history.states[index].tables[table_id]
            table.rows = {key: row for key, row in table.rows.items() if key not in KEYS}
    return erasure(log_index, *table_ids)


def restored(vault: Vault, index: int, folder: Path, *known: object) -> dict[tuple[str, str], dict[bytes, bytes]]:
    history = vault_history(vault)
    if known:
        erasures, cluster_id = known
        history = history.with_local_log(LocalLogInfo(folder, 1, 0, (), 0, tuple(erasures), cluster_id=cluster_id))
    result = rebuild(history.source(history.plan(StopPoint(index=index))), folder, no_progress)
    with closing(Machine(RocksEngine(folder, SETTINGS))) as machine:
        rows = dict(rows_in(machine))
    assert result.rows == sum(map(len, rows.values()))
    return rows


def expected(history: History, index: int) -> dict[tuple[str, str], dict[bytes, bytes]]:
    return {name: table.rows for name, table in history.states[index].by_name().items()}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_every_state_lacks_exactly_the_erased_versions(tmp_path: Path, seed: int) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    with closing(random_history(tmp_path, vault, seed, entries=120)) as history:
        table_ids = sorted({table_id for state in history.states.values() for table_id in state.tables})
        for chosen in (table_ids[::2], table_ids[:1]):
            add_erasures(vault, [erase(history, *chosen)])
            history.steps(30)  # inserts the same keys again
        history.ship(vault)
    oldest = vault_history(vault).contents.images[0].log_index
    for index in range(history.last_index, oldest - 1, -23):
        assert restored(vault, index, tmp_path / f"at{index}") == expected(history, index)


@pytest.fixture
def shop(tmp_path: Path) -> tuple[Vault, History, int]:
    """A vault with one backup of a table with rows, and the log index of that backup."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    vault.claim(CLUSTER, 1)
    with closing(History(tmp_path, random.Random(1))) as history:
        history.write(*history.create_database())
        history.write(*history.create_table())
        for _ in range(20):
            history.write(*history.rows())
        history.image(vault)
        history.write((int(Kind.DROP_TABLE), 1))
        history.ship(vault)
    return vault, history, history.last_index - 1


@pytest.mark.slow
def test_server_list_applies_only_to_related_vault(shop: tuple[Vault, History, int], tmp_path: Path) -> None:
    vault, history, index = shop
    [(name, rows)] = expected(history, index).items()
    kept = {key: row for key, row in rows.items() if key not in KEYS}
    assert kept != rows
    assert restored(vault, index, tmp_path / "own", [erasure(99, 1, cluster_id="earlier")], CLUSTER) == {name: kept}
    assert restored(vault, index, tmp_path / "parent", [erasure(99, 1)], "copy") == {name: kept}
    assert restored(vault, index, tmp_path / "other", [erasure(99, 1, cluster_id="x")], "x") == {name: rows}


def test_diff_does_not_count_erased_rows_of_dropped_table(shop: tuple[Vault, History, int]) -> None:
    vault, history, index = shop
    add_erasures(vault, [erasure(99, 1)])
    [table] = compare(vault_history(vault), StopPoint(index=index), StopPoint(newest=True)).tables
    assert table.deleted == len(history.states[index].tables[1].rows.keys() - KEYS)


def test_sync_merges_lists(shop: tuple[Vault, History, int], tmp_path: Path) -> None:
    source, target = shop[0], OfflineVault(f"file://{tmp_path}/target")
    add_erasures(source, [erasure(98, 1)])
    add_erasures(target, [erasure(99, 1)])
    copy_vault(source, target, no_progress)
    assert sorted(one.log_index for one in read_erasures(target)) == [98, 99]
    assert len(target.names(ERASURES)) == 1


def test_damaged_list_prevents_recovery_until_server_replaces_it(shop: tuple[Vault, History, int]) -> None:
    vault = shop[0]
    add_erasures(vault, [erasure(98, 1)])
    corrupt_object(vault, vault.names(ERASURES)[0][0])
    for attempt in (lambda: vault_history(vault), lambda: add_erasures(vault, [erasure(99, 1)])):
        with pytest.raises(UnfitArchive, match="erasure list"):
            attempt()
    add_erasures(vault, [erasure(98, 1)], is_complete=True)
    assert read_erasures(vault) == [erasure(98, 1)]


def test_list_is_found_while_it_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    vault, stat = OfflineVault(f"file://{tmp_path}"), os.stat
    add_erasures(vault, [erasure(98, 1)])
    [(name, _)] = vault.names(ERASURES)

    def replace_then_stat(path: str, **options: Any) -> os.stat_result:
        if str(path).endswith(name):  # it has been listed
            monkeypatch.undo()
            add_erasures(vault, [erasure(99, 1)])
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", replace_then_stat)
    assert sorted(one.log_index for one in read_erasures(vault)) == [98, 99]


def test_list_is_rewritten_only_for_new_erasure_or_key(tmp_path: Path) -> None:
    old, new = new_key(), new_key()

    def with_keys(*keys: bytes) -> Vault:
        return OfflineVault(f"file://{tmp_path}", keyring=Keyring(keys))

    add_erasures(with_keys(old), [erasure(98, 1)])
    names = with_keys(old).names(ERASURES)
    add_erasures(with_keys(old), [erasure(98, 1)])
    assert with_keys(old).names(ERASURES) == names
    with pytest.raises(UnknownKey):
        read_erasures(with_keys(new))
    add_erasures(with_keys(old, new), [])
    assert read_erasures(with_keys(new)) == [erasure(98, 1)]
