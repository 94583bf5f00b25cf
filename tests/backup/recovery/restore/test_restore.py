"""Invariant 6: a restore to any log index matches the model, row for row."""

import random
from functools import partial
from pathlib import Path

import orjson
import pytest

from rewinddb.backup.recovery.reading.restore_plan import (
    MAX_SHOWN,
    plan_from_vault,
    retry_with_older_image,
    suggesting_workarounds,
)
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import Overloaded, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Effect, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.plain_source import vault_source
from tests.backup.random_history import SETTINGS, History, Model, random_history, rows_in
from tests.backup.vault_kit import OfflineVault
from tests.state_hash import state_hash


def restored(vault: Vault, stop: StopPoint, folder: Path) -> tuple[int, Machine]:
    contents = list_contents(vault)
    rebuilt = rebuild(
        vault_source(vault, plan_restore(contents.images, contents.segments, stop, contents.marks)),
        folder,
        lambda *_: None,
    )
    return rebuilt.log_index, Machine(RocksEngine(folder, SETTINGS))


def assert_equals(machine: Machine, model: Model) -> None:
    """Names, definitions, rows and counts."""
    expected = model.by_name()
    found = dict(rows_in(machine))
    assert found == {name: table.rows for name, table in expected.items()}
    catalog = machine.catalog
    assert set(catalog.databases) == set(model.databases.values())
    for table in catalog.tables.values():
        modelled = model.tables[table.table_id]
        assert machine.store.count(table.table_id) == len(modelled.rows)
        assert {name: index.index_id for name, index in table.indexes.items()} == modelled.indexes
        assert (table.write_hook is not None) == modelled.hook


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_sampled_targets_match_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    if seed % 3 == 0:  # apply the rows in several batches, as for a long log
        monkeypatch.setattr("rewinddb.backup.recovery.restore.rebuild.MERGED_BYTES", 600)
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]) if seed % 2 else None)
    history = random_history(tmp_path, vault, seed)
    oldest = min(image.log_index for image in list_contents(vault).images)
    for index in range(oldest, history.last_index + 1, 23):
        reached, machine = restored(vault, StopPoint(index=index), tmp_path / f"at{index}")
        assert reached == index
        assert_equals(machine, history.states[index])
        machine.close()
    reached, machine = restored(vault, StopPoint(newest=True), tmp_path / "newest")
    assert state_hash(machine.store) == state_hash(history.machine.store)
    machine.close()
    with pytest.raises(NoBaseImage):
        restored(vault, StopPoint(index=oldest - 1), tmp_path / "before")
    history.close()


def test_ids_of_dropped_tables_are_not_reused(tmp_path: Path) -> None:
    """The base backup has no tables, but records the IDs that were used: feeds and indexes refer to them."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 7, "t7", "d", "orders", "id", {}), (int(Kind.DROP_TABLE), 7))
    history.image(vault)
    history.ship(vault)
    _, machine = restored(vault, StopPoint(newest=True), tmp_path / "newest")
    assert machine.catalog.next_id == history.machine.catalog.next_id == 8
    machine.close()
    history.close()


@pytest.mark.slow
def test_ring_invariant_holds_at_every_target(tmp_path: Path) -> None:
    """Each row points to the next. An entry swaps three links or moves money, so every prefix is consistent."""
    nodes, rng = 12, random.Random(5)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path, rng)
    history.write((int(Kind.CREATE_DATABASE), "d", "ring"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "nodes", "id", {}))
    following = {at: (at + 1) % nodes for at in range(nodes)}
    money = dict.fromkeys(range(nodes), 100)

    def put(*changed: int) -> list[Effect]:
        return [
            (PUT_ROW, 1, primary_key_bytes(at), b'{"id":%d,"money":%d,"next":%d}' % (at, money[at], following[at]))
            for at in changed
        ]

    history.write(*put(*range(nodes)))
    for turn in range(150):
        if turn in (20, 90):
            history.ship(vault)
            history.image(vault)
        one, two = rng.sample(range(nodes), 2)
        amount = rng.randrange(50)
        money[one] -= amount
        money[two] += amount
        first = rng.randrange(nodes)
        second = following[first]
        third = following[second]
        following[first], following[second], following[third] = third, following[third], second
        history.write(*put(*{one, two, first, second, third}))
    history.ship(vault)
    for index in range(25, history.last_index + 1, 9):
        _, machine = restored(vault, StopPoint(index=index), tmp_path / f"at{index}")
        rows = {key: row for _, table in rows_in(machine) for key, row in table.items()}
        machine.close()
        assert_ring(rows, nodes)
    history.close()


def assert_ring(rows: dict[bytes, bytes], nodes: int) -> None:
    found = {row["id"]: row for row in map(orjson.loads, rows.values())}
    assert sum(row["money"] for row in found.values()) == 100 * nodes
    at, seen = 0, set()
    while at not in seen:
        seen.add(at)
        at = found[at]["next"]
    assert (at, len(seen)) == (0, nodes)


def test_damaged_manifest_is_named_if_no_image_remains(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path / "server", random.Random(1))
    history.steps(5)
    name = history.image(vault)
    assert plan_from_vault(vault, parse_recovery_target("latest", 0)).plan.image.image == name
    (tmp_path / "vault" / "images" / name / "manifest").write_bytes(b"nothing of the kind")
    with pytest.raises(NoBaseImage, match=f"1, first images/{name}/manifest"):
        plan_from_vault(vault, parse_recovery_target("latest", 0))
    history.close()


@pytest.mark.slow
def test_older_image_is_used_after_damage(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path / "server", vault, 3)
    history.ship(vault)
    names = [image.image for image in list_contents(vault).images]
    said: list[str] = []

    def restore(folder: str) -> tuple[str, int]:
        def work(planned):
            with suggesting_workarounds(planned):
                return rebuild(planned.source, tmp_path / folder, lambda *_: None)

        target = parse_recovery_target("latest", 0)
        plan = partial(plan_from_vault, vault, target, None, (), None)
        planned, rebuilt = retry_with_older_image(plan, work, said.append)
        return planned.plan.image.image, rebuilt.log_index

    assert len(names) > 2 and restore("0") == (names[-1], history.last_index) and said == []
    for damaged in (2, len(names)):
        for name in names[-damaged:]:
            for block in (tmp_path / "vault" / "images" / name).rglob("0*"):
                block.write_bytes(b"nothing of the kind")
        if damaged < len(names):
            assert restore("1") == (names[-3], history.last_index)
            assert len(said) == 2
        else:
            with pytest.raises(UnfitArchive, match=names[0]):
                restore("2")
    assert not (tmp_path / "2").exists()
    history.close()


def test_plan_lists_damage_and_summarizes_long_log(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = History(tmp_path / "server", random.Random(1))
    history.steps(5)
    first = history.image(vault)
    for _ in range(MAX_SHOWN + 1):
        history.steps(2)
        history.ship(vault)
    second = history.image(vault)
    (tmp_path / "vault" / "images" / second / "manifest").write_bytes(b"nothing of the kind")
    planned = plan_from_vault(vault, parse_recovery_target("latest", 0))
    target, image, log, *damaged = planned.describe()
    assert target == "recovery target: latest" and first in image
    assert log.startswith(f"replay {len(planned.plan.replays)} log segments: entries ")
    assert log.endswith(f" to {history.last_index}")
    [line] = damaged
    assert line.startswith(f"skipped as damaged: images/{second}/manifest (")
    assert planned.as_plain()["damaged"] == [f"images/{second}/manifest"]
    history.close()


@pytest.mark.slow
def test_restore_retries_on_write_stall(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, 3)
    write, stalls = RocksEngine.write, {0, *(image.log_index for image in list_contents(vault).images)}

    def stalling(engine: RocksEngine, changes: WriteSet, applied_index: int) -> None:
        if applied_index not in stalls:
            stalls.add(applied_index)
            raise Overloaded("the storage engine is behind with its compactions")
        write(engine, changes, applied_index)

    monkeypatch.setattr("rewinddb.storage.rocks.STALL_RETRY_S", 0)
    with monkeypatch.context() as patch:
        patch.setattr(RocksEngine, "write", stalling)
        reached, machine = restored(vault, StopPoint(newest=True), tmp_path / "newest")
    assert reached == history.last_index in stalls
    assert state_hash(machine.store) == state_hash(history.machine.store)
    machine.close()
    history.close()
