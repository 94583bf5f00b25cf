"""A base backup and the log restore every point in time, row for row."""
# ruff: noqa: F811

import random
from pathlib import Path

import pytest

from rewinddb.backup.images.block_writer import StoredBlock
from rewinddb.backup.images.capture import excluded_tables, selected_catalog, selected_tables
from rewinddb.backup.images.capture_tables import _table_image
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vaults.format.manifest import ImageBlock, ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import IdleMark, LogEndsEarly, LogGap, NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.backup.images.kit import (
    Server,
    server,  # noqa: F401  (a fixture)
)
from tests.backup.plain_source import vault_source
from tests.backup.vault_kit import OfflineVault
from tests.state_hash import state_hash


def restored_hash(vault: Vault, stop: StopPoint, folder: Path) -> tuple[int, str]:
    contents = list_contents(vault)
    rebuilt = rebuild(
        vault_source(vault, plan_restore(contents.images, contents.segments, stop, contents.marks)),
        folder,
        lambda *_: None,
    )
    machine = Machine(RocksEngine(folder, RocksSettings()))
    try:
        return rebuilt.log_index, state_hash(machine.store)
    finally:
        machine.close()


@pytest.mark.slow
@pytest.mark.parametrize("encrypted", [False, True])
def test_every_point_after_an_image_is_restored(server: Server, tmp_path: Path, encrypted: bool) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]) if encrypted else None)
    server.image(vault, "full")
    at = server.machine.applied_index
    for value in range(40):
        server.write((PUT_ROW, 1, b"N%04d" % (value % 7), b'{"later":%d}' % value))
    for first in range(at + 1, at + 41, 8):
        server.ship(vault, first, first + 7)
    for index in range(at, at + 41, 5):
        assert restored_hash(vault, StopPoint(index=index), tmp_path / f"i{index}") == (index, server.hashes[index])
    time_ms = (at + 17) * 1000 + 500
    assert restored_hash(vault, StopPoint(time_ms=time_ms), tmp_path / "time") == (at + 17, server.hashes[at + 17])
    newest = len(server.log)
    assert restored_hash(vault, StopPoint(newest=True), tmp_path / "newest") == (newest, server.hashes[newest])


def test_unreachable_target_fails_before_any_write(server: Server, tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    with pytest.raises(NoBaseImage):
        restored_hash(vault, StopPoint(newest=True), tmp_path / "none")
    server.image(vault, "full")
    at = server.machine.applied_index
    for value in range(20):
        server.write((PUT_ROW, 1, b"N1", b'{"later":%d}' % value))
    server.ship(vault, at + 1, at + 5)
    server.ship(vault, at + 11, at + 15)
    with pytest.raises(LogGap, match=f"{at + 6} to {at + 10}"):
        restored_hash(vault, StopPoint(index=at + 12), tmp_path / "gap")
    with pytest.raises(NoBaseImage):
        restored_hash(vault, StopPoint(index=at - 1), tmp_path / "before")
    with pytest.raises(LogGap):
        restored_hash(vault, StopPoint(newest=True), tmp_path / "newest")
    with pytest.raises(LogGap, match=f"lacks the log entries {at + 6} to {at + 10}, which the target time needs"):
        restored_hash(vault, StopPoint(time_ms=(at + 12) * 1000), tmp_path / "then")
    server.ship(vault, at + 6, at + 10)
    with pytest.raises(LogEndsEarly):
        restored_hash(vault, StopPoint(index=at + 20), tmp_path / "beyond")
    assert not list(tmp_path.glob("*.rebuilding"))


@pytest.mark.slow
def test_damage_anywhere_is_detected(server: Server, tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    server.image(vault, "full")
    rng = random.Random(3)
    files = [
        path
        for path in (tmp_path / "vault").rglob("*")
        if path.is_file() and path.name not in ("vault.json", "finished")
    ]
    for path in files:
        whole = path.read_bytes()
        for place in rng.sample(range(len(whole)), min(40, len(whole))):
            path.write_bytes(whole[:place] + bytes((whole[place] ^ 1 << rng.randrange(8),)) + whole[place + 1 :])
            with pytest.raises((UnfitArchive, NoBaseImage)):
                restored_hash(vault, StopPoint(newest=True), tmp_path / "damaged")
            assert not (tmp_path / "damaged").exists()
        path.write_bytes(whole)
    assert restored_hash(vault, StopPoint(newest=True), tmp_path / "good")[0] == server.machine.applied_index


def test_partial_backup_holds_only_the_selected_tables(server: Server, tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    server.image(vault, "part", "shop.table2")
    [manifest] = list_contents(vault).images
    assert [table.name for table in manifest.tables] == ["table2"]
    assert manifest.rows == server.machine.store.count(2)
    with pytest.raises(UnfitArchive, match="does not exist"):
        server.image(vault, "none", "shop.nothing")
    assert len(list_contents(vault).images) == 1


def test_unknown_selection_is_rejected(server: Server) -> None:
    catalog = server.machine.catalog
    name = next(iter(catalog.databases))
    for selection, why in (("no", "Database `no` does not exist"), (f"{name}.no", f"Table `{name}.no` does not exist")):
        with pytest.raises(UnfitArchive, match=why):
            selected_tables(catalog, [name, selection])


def test_blocks_are_listed_in_key_order(server: Server, tmp_path: Path) -> None:
    """Point lookups search them by key."""
    server.machine.checkpoint(tmp_path / "checkpoint")
    with CheckpointReader(tmp_path / "checkpoint") as image:
        table = next(table for table in image.catalog.tables.values() if image.count(table.table_id) > 2)
        rows = image.count(table.table_id)
        stored = [
            StoredBlock(ImageBlock(name, count, 10, 5, "hash"), table.table_id, low)
            for low, name, count in ((b"m", "second", 1), (b"a", "first", 1), (b"z", "last", rows - 2))
        ]
        found = _table_image(image, table, stored)
        assert [block.name for block in found.blocks] == ["first", "second", "last"]
        assert (found.rows, found.row_bytes) == (rows, 30)
        with pytest.raises(UnfitArchive, match=f"has {rows - 1} rows in the checkpoint, but {rows} counted"):
            _table_image(image, table, stored[:1] + stored[2:])


def test_gap_error_names_its_first_and_last_entry() -> None:
    image = ImageManifest("i", "c", 10, 1, 10_000, 10_000, 10_000, "t", (), (), ())
    segments = [SliceName(first, last, first * 1000, last * 1000) for first, last in ((11, 15), (19, 20))]
    lacks = r"lacks the log entries 16 to 18\b"
    for stop in (StopPoint(newest=True), StopPoint(index=19), StopPoint(index=16), StopPoint(time_ms=17_500)):
        with pytest.raises(LogGap, match=lacks):
            plan_restore([image], segments, stop)
    with pytest.raises(LogGap, match=r"16 to 18, so the latest.*\n?.*`--to index:15`"):
        plan_restore([image], segments[:1], StopPoint(newest=True), [IdleMark(18, 18_000)])
    assert plan_restore([image], segments[:1], StopPoint(newest=True), [IdleMark(15, 18_000)]).last_index == 15
    assert plan_restore([image], segments, StopPoint(index=15)).last_index == 15
    with pytest.raises(LogEndsEarly, match="up to entry 15; entry 16 is not there"):
        plan_restore([image], segments[:1], StopPoint(index=16))
    with pytest.raises(NoBaseImage, match="at log index 10, which is after"):
        plan_restore([image], segments, StopPoint(index=9))


@pytest.mark.parametrize(
    ("selection", "ids", "databases"),
    [
        ((), [1, 2, 3, 4], ["shop", "blog", "empty", SCRATCH_NAME]),
        (("shop",), [1, 3], ["shop"]),
        (("blog",), [2], ["blog"]),
        (("empty",), [], ["empty"]),
        (("shop.a",), [3], ["shop"]),
        (("shop.a", "blog.a", "shop"), [1, 2, 3], ["shop", "blog"]),
    ],
)
def test_partial_backup_has_its_indexes_and_all_users(
    selection: tuple[str, ...], ids: list[int], databases: list[str]
) -> None:
    catalog, kept = Catalog(), Catalog()
    for uuid, name in (("s", "shop"), ("b", "blog"), ("e", "empty"), (SCRATCH_UUID, SCRATCH_NAME)):
        catalog.apply((int(Kind.CREATE_DATABASE), uuid, name))
    for table_id, uuid, name in ((3, "s", "a"), (2, "b", "a"), (4, SCRATCH_UUID, "a"), (1, "s", "b")):
        catalog.apply((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", uuid, name, "id", {}))
        catalog.apply((int(Kind.CREATE_INDEX), table_id, 10 + table_id, "by", {}))
    catalog.apply((int(Kind.PUT_SYSTEM), "users", "ann", {"id": "ann"}))
    tables = selected_tables(catalog, selection)
    assert [table.table_id for table in tables] == ids
    for effect in selected_catalog(catalog, tables, selection):
        kept.apply(effect)
    assert list(kept.databases) == databases and kept.documents("users") == {"ann": {"id": "ann"}}
    assert {at: list(table.indexes) for at, table in kept.tables.items()} == {at: ["by"] for at in ids}
    names = ((1, "shop.b"), (2, "blog.a"), (3, "shop.a"))
    assert excluded_tables(catalog, tables) == tuple(named for named in names if named[0] not in ids)
    for wrong, suggestion in (("shopp", "shop"), ("shop.aa", "shop.a")):
        with pytest.raises(UnfitArchive) as refused:
            selected_tables(catalog, [*selection, wrong])
        assert f"`{suggestion}`" in refused.value.hint
