"""Restores from partial backups."""

import random
from copy import replace
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.restore_plan import DamagedImage, RestorePlan
from rewinddb.backup.recovery.restore.partial_restore import (
    MissingData,
    PartialRestorePlan,
    plan_full_restore,
    plan_partial_restore,
    rebuild_from_partial_backups,
)
from rewinddb.backup.vaults.format.manifest import encode
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.log.effect import PUT_ROW, Effect, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.random_history import History
from tests.backup.scripted_history import (
    ScriptedHistory,
    drop_table,
    ignore_progress,
    make_table,
    put_row,
    rename_table,
)
from tests.backup.vault_kit import OfflineVault
from tests.platforms import open_in

LATEST = parse_recovery_target("latest", 0)


def rows_in(folder: Path) -> dict[int, dict[bytes, bytes]]:
    with CheckpointReader(folder) as image:
        return {
            at: {key: row for part in image.blocks(at) for key, row in zip(part.keys, part.rows, strict=True)}
            for at in image.catalog.tables
        }


@pytest.fixture
def vault(tmp_path: Path) -> Vault:
    return OfflineVault(f"file://{tmp_path}/vault")


@pytest.mark.parametrize("seed", range(3))
def test_backed_up_and_new_tables_match_model(tmp_path: Path, vault: Vault, seed: int) -> None:
    history = History(tmp_path / "server", random.Random(seed))
    history.write(*history.create_database())
    history.write(*history.create_table())
    taken: dict[str, tuple[int, set[int]]] = {}  # selection -> the log index and tables of its newest backup
    backups = compared = 0
    while backups < 3 or not compared:
        history.steps(40)
        named = {
            (f"{database}.{table}", database)[history.rng.randrange(2)] for database, table in history.model.by_name()
        }
        if not named:
            continue
        chosen = history.rng.choice(sorted(named))
        history.image(vault, chosen)
        held = {at for at, table in history.model.tables.items() if chosen in names_of(history, at)}
        taken = {name: backup for name, backup in taken.items() if not name.startswith(f"{chosen}.")}
        taken[chosen] = history.last_index, held
        backups += 1
        history.steps(15)
        history.ship(vault)
        parts = plan_full_restore(vault, LATEST, None, None, ())
        assert isinstance(parts, PartialRestorePlan)
        folder = tmp_path / f"at{history.last_index}"
        rebuilt, missing_data = rebuild_from_partial_backups(parts, folder, ignore_progress)
        present = history.model.tables
        expected = {
            at
            for index, of_image in taken.values()
            for at in present
            if at in of_image or at not in history.states[index].tables
        }
        assert rows_in(folder) == {at: present[at].rows for at in expected}
        assert rebuilt.counts == {at: len(present[at].rows) for at in expected}
        with CheckpointReader(folder) as image:
            assert image.applied_index == rebuilt.log_index == history.last_index
            for at in expected:
                table = image.catalog.tables[at]
                assert image.catalog.databases_by_uuid[table.database].name == history.model.databases[table.database]
                assert (table.name, set(table.indexes)) == (present[at].name, set(present[at].indexes))
                assert (table.write_hook is not None) == present[at].hook
        assert len(missing_data.tables) == len(present.keys() - expected)
        assert missing_data.others == 0
        assert sorted(path.name for path in tmp_path.glob(f"{folder.name}*")) == [folder.name]
        compared += len(expected)
    history.close()


def names_of(history: History, table_id: int) -> tuple[str, str]:
    table = history.model.tables[table_id]
    database = history.model.databases[table.database]
    return database, f"{database}.{table.name}"


def put(table_id: int, number: int) -> Effect:
    return (PUT_ROW, table_id, primary_key_bytes(number), b'{"id":%d}' % number)


@pytest.fixture
def shop(tmp_path: Path) -> History:
    """The database `shop` with the tables `orders` (1), `notes` (2) and `old` (3), and a user."""
    history = History(tmp_path / "server", random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    for table_id, name in ((1, "orders"), (2, "notes"), (3, "old")):
        history.write((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d", name, "id", {}), put(table_id, 0))
    return history


@pytest.mark.slow
def test_missing_data_is_reported(tmp_path: Path, vault: Vault, shop: History) -> None:
    """A dropped table is not missing, and one that no backup names is only counted."""
    shop.image(vault, "shop.orders")
    shop.write((int(Kind.DROP_TABLE), 3))
    shop.write(put(1, 1), put(2, 1))
    shop.ship(vault)
    parts = plan_partial_restore(vault, LATEST)
    assert parts is not None
    _, missing_data = rebuild_from_partial_backups(parts, tmp_path / "back", ignore_progress)
    assert missing_data == MissingData(("shop.notes",), 0, has_users=False)
    assert "shop.notes" in " ".join(missing_data.in_words())
    [image] = list_contents(vault).images
    name = f"images/{image.image}/manifest"
    vault.delete(name)
    vault.put(
        name, encode(replace(image, left_out=()))
    )  # as written by versions that did not record the omitted tables
    parts = plan_partial_restore(vault, LATEST)
    assert parts is not None
    _, missing_data = rebuild_from_partial_backups(parts, tmp_path / "again", ignore_progress)
    assert missing_data == MissingData((), 1, has_users=False)
    assert "1 more" in " ".join(missing_data.in_words())
    shop.write((int(Kind.PUT_SYSTEM), "users", "ann", {"id": "ann"}))
    shop.ship(vault)
    parts = plan_partial_restore(vault, LATEST)
    assert parts is not None
    _, missing_data = rebuild_from_partial_backups(parts, tmp_path / "users", ignore_progress)
    assert missing_data.has_users and "users" not in " ".join(missing_data.in_words())
    shop.close()


@pytest.mark.slow
def test_tables_are_followed_into_other_databases(tmp_path: Path, vault: Vault, shop: History) -> None:
    shop.write((int(Kind.CREATE_DATABASE), "a", "archive"), (int(Kind.CREATE_DATABASE), "u", "unrelated"))
    shop.image(vault, "shop")
    shop.write((int(Kind.ALTER_TABLE), 1, {"database": "a"}))
    shop.write((int(Kind.CREATE_TABLE), 4, "t4", "a", "new", "id", {}), put(4, 0))
    shop.write((int(Kind.DROP_DATABASE), "d"))
    shop.ship(vault)
    parts = plan_partial_restore(vault, LATEST)
    assert parts is not None
    rebuilt, _ = rebuild_from_partial_backups(parts, tmp_path / "back", ignore_progress)
    assert rebuilt.counts == {1: 1, 4: 1}
    assert {name: set(one.tables) for name, one in rebuilt.catalog.databases.items()} == {"archive": {"orders", "new"}}


def test_plans_are_described_together(vault: Vault, shop: History) -> None:
    """The newest comes first. Of two backups of the same tables, only the newer is read."""
    first = shop.image(vault, "shop.notes")
    shop.write(put(1, 1))
    shop.image(vault, "shop.orders")
    shop.write(put(1, 2))
    newest = shop.image(vault, "shop.orders")
    shop.write(put(1, 3))
    shop.ship(vault)
    parts = plan_full_restore(vault, LATEST, None, None, ())
    assert isinstance(parts, PartialRestorePlan)
    assert [planned.plan.image.image for planned in parts.planned] == [newest, first]
    assert parts.base.plan.image.image == first
    assert parts.stored_bytes == sum(planned.plan.stored_bytes for planned in parts.planned)
    text = "\n".join(parts.describe())
    assert f"base backup {newest} " in text and f"base backup {first} " in text
    plain = parts.as_plain()
    assert [plan["image"] for plan in (plain, *plain["parts"])] == [newest, newest, first]
    without = plan_full_restore(vault, LATEST, None, None, {newest})
    assert isinstance(without, PartialRestorePlan)
    assert newest not in [planned.plan.image.image for planned in without.planned]


def test_partial_plan_is_only_a_fallback(vault: Vault, shop: History) -> None:
    before = parse_recovery_target(f"index:{shop.last_index - 1}", 0)
    with pytest.raises(NoBaseImage, match="no base backup"):
        plan_full_restore(vault, LATEST, None, None, ())
    part = shop.image(vault, "shop.orders")
    shop.ship(vault)
    with pytest.raises(NoBaseImage, match=r"only of shop\.orders"):
        plan_full_restore(vault, LATEST, part, None, ())
    with pytest.raises(NoBaseImage):
        plan_full_restore(vault, before, None, None, ())
    shop.write(put(1, 1))
    whole = shop.image(vault)
    planned = plan_full_restore(vault, LATEST, None, None, ())
    assert isinstance(planned, RestorePlan) and planned.plan.image.image == whole


@pytest.mark.slow
def test_damaged_backup_leaves_nothing_and_suggests_older_one(tmp_path: Path, vault: Vault, shop: History) -> None:
    older = shop.image(vault, "shop")
    shop.write(put(1, 1))
    newer = shop.image(vault, "shop")
    shop.ship(vault)
    parts = plan_partial_restore(vault, LATEST)
    assert parts is not None
    [table, *_] = parts.base.plan.image.tables
    block = tmp_path / "vault" / table.blocks[0].name
    block.write_bytes(block.read_bytes()[:-1])
    with pytest.raises(DamagedImage, match="damaged") as caught:
        rebuild_from_partial_backups(parts, tmp_path / "back", ignore_progress)
    assert caught.value.image == newer and older in caught.value.hint
    assert not list(tmp_path.glob("back*"))
    again = plan_partial_restore(vault, LATEST, without={newer})
    assert again is not None
    assert rebuild_from_partial_backups(again, tmp_path / "back", ignore_progress)[0].rows == 4


@pytest.mark.slow
def test_each_table_comes_from_newest_backup(tmp_path: Path) -> None:
    """The older backup may be damaged there. Missing tables are listed under their newest known name."""
    past = ScriptedHistory(tmp_path)
    older = past.image(past.write(put_row(1, 1), put_row(2, 1), make_table(3, "logs")), "shop.notes", "shop.orders")
    past.damage(older.tables[0].blocks[0].name)
    past.write(rename_table(3, "events"), make_table(5, "empty"), make_table(7, "gone"), drop_table(7))
    past.image(past.write(put_row(1, 2)), "shop.orders")
    past.image(past.write(put_row(2, 2)), "shop.events")
    past.raft_term = 2
    past.write(put_row(1, 3))
    past.ship()
    parts = plan_partial_restore(past.vault, LATEST, without=["image-5"])
    assert parts is not None
    rebuilt, missing_data = rebuild_from_partial_backups(parts, tmp_path / "back", ignore_progress)
    assert rows_in(tmp_path / "back") == {table_id: past.state(6)[1][table_id] for table_id in (1, 2, 5)}
    assert rebuilt.counts == {1: 3, 2: 2, 5: 0}
    assert (rebuilt.log_index, rebuilt.raft_term, rebuilt.time_ms, rebuilt.entries) == (6, 2, 6000, 4)
    assert (rebuilt.catalog.next_id, missing_data) == (8, MissingData(("shop.events",), 0, has_users=False))
    assert open_in(tmp_path) == []
    earlier = plan_partial_restore(past.vault, parse_recovery_target("index:4", 0))
    assert earlier is not None and [one.plan.image.image for one in earlier.planned] == ["image-4", "image-2"]
