"""A promised backup that vanishes is reported whatever has created it, and one that was deleted on purpose is not."""

import shutil
from uuid import uuid4

import pytest
from rethinkdb import r

from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.service.promised_images import PROMISED_IMAGES
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from tests.backup.service.fake_server import SYSTEM
from tests.backup.vault_kit import OfflineVault

pytestmark = pytest.mark.slow


def task(world, kind, vault="main", **fields):
    row = world.do("backup_tasks", id=str(uuid4()), task=kind, vault=vault, **fields)
    assert isinstance(row, dict), row
    return row["result"][vault]


def back_up(world, vault="main", full=True):
    world.ask(r.table("t").insert({"id": str(uuid4())}))
    image = world.do("backups", id=str(uuid4()), vault=vault, full=full)["images"][0]["image"]
    world.shipped(vault)
    task(world, "look", vault)  # which is queued behind the expiry
    return image


def lost(world):
    task(world, "look")
    return [name for one in world.service.issues() if one.kind == "backup_lost" for name in one.info["images"]]


def consolidated(world):
    back_up(world, full=False)
    return task(world, "consolidate")["images"][0]["image"]


def synced(world):
    world.add_vault("far")
    image = back_up(world, "far")
    task(world, "sync", "far", to="main")
    return image


def without_row(world):
    image = back_up(world)
    world.ask(SYSTEM.table("backups").delete())
    return image


@pytest.fixture(autouse=True)
def first(world):
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert([{"id": key} for key in range(200)]))
    world.add_vault(retention={"keep_images": 3})
    return back_up(world)


@pytest.mark.parametrize("create", [consolidated, synced, without_row])
def test_loss_during_a_restart_is_reported_until_the_policy_has_passed_it(world, create):
    image = create(world)
    back_up(world)
    assert lost(world) == []
    now_ms, world = world.now_ms, world.again()
    world.now_ms = now_ms + 1000
    shutil.rmtree(world.path / "main/images" / image)
    world.shipped()
    assert lost(world) == [image] and image in world.do("backup_tasks", id="v", task="verify", vault="main")
    before = len(world.launcher.of("find_deleted")), dict(world.stored(PROMISED_IMAGES.name))
    assert lost(world) == [image]
    assert (len(world.launcher.of("find_deleted")), world.stored(PROMISED_IMAGES.name)) == before
    for _ in range(2):
        back_up(world)
    assert lost(world) == [] and len(world.stored(PROMISED_IMAGES.name)) == 3


def test_deletions_are_no_loss_even_under_a_longer_policy(world):
    images = [without_row(world) for _ in range(3)]
    delete_images(OfflineVault(world.url("main")), images[:1], RetentionPolicy(), world.now_ms)
    world.ask(SYSTEM.table("vaults").update({"retention": {"keep_images": 9}}))
    assert lost(world) == [] and len(world.stored(PROMISED_IMAGES.name)) == 2
    world.ask(SYSTEM.table("vaults").delete())
    assert not world.stored(PROMISED_IMAGES.name)


def test_loss_ends_when_the_backup_returns_or_is_released_and_given_up(world, first):
    without_row(world)
    task(world, "hold", image=first)
    moved = (directory := world.path / "main/images" / first).rename(world.path / "moved")
    assert lost(world) == [first]
    moved.rename(directory)
    assert lost(world) == []
    for path in (directory, world.path / "main/holds"):
        shutil.rmtree(path)
    assert lost(world) == [first] and isinstance(world.do("backup_tasks", task="delete", image=first), str)
    task(world, "release", image=first)
    assert task(world, "delete", image=first, dry_run=True)["images"] == lost(world) == [first]
    task(world, "delete", image=first)
    assert lost(world) == []


def test_held_backup_that_vanishes_during_a_listing_is_reported(world, first, monkeypatch):
    """That listing has the backup, but not its hold."""
    task(world, "hold", image=first)
    for _ in range(3):
        back_up(world)
    list_marks = vault_contents.list_marks

    def delete_and_list_marks(*arguments):
        for name in (f"images/{first}", "holds"):
            shutil.rmtree(world.path / "main" / name, ignore_errors=True)
        return list_marks(*arguments)

    monkeypatch.setattr(vault_contents, "list_marks", delete_and_list_marks)
    task(world, "look")
    assert lost(world) == [first]
