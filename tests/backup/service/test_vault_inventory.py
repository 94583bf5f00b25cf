"""What is told of backups is what the vaults have: an image that is gone does not count, whatever was said once."""

import pytest
from twisted.internet.defer import DeferredLock, succeed

from rewinddb.backup.service.untyped_rows import BACKUPS, SUCCESSFUL, VAULTS, job_fields, time_at, vault_document
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.model.catalog import Catalog
from rewinddb.server.jobs.documents import SystemDocuments


class World:
    """One vault, `main`, and a clock."""

    def __init__(self):
        self.catalog = Catalog()
        self.now_ms = 1_000_000_000
        self.records = SystemDocuments(
            lambda: self.catalog, self.propose, lambda: True, lambda: self.now_ms, lambda: None, DeferredLock()
        )
        self.inventories = {}
        self.vault_inventory = VaultInventory(self.records, self.inventories)
        self.add_vault()

    def propose(self, effects):
        for effect in effects:
            self.catalog.apply(effect)
        return succeed(None)

    def add_vault(self):
        document = vault_document("main", {"id": "main", "url": "file:///v"}, 0)
        self.records.put(VAULTS, "main", {**document, "added": time_at(self.now_ms)})

    @property
    def vault(self):
        return self.records.documents(VAULTS)["main"]

    def back_up(self, name, **fields):
        """A backup that is finished now."""
        image = {"vault": "main", "url": "file:///v", "image": name, **fields.pop("image", {})}
        row = {**job_fields(name, name, self.now_ms, "admin"), "databases": [], "tables": [], "images": [image]}
        self.records.put(BACKUPS, name, {**row, "state": SUCCESSFUL, "finished": time_at(self.now_ms), **fields})

    def look(self, *images):
        """The vault is seen to hold these: (name, time in milliseconds)."""
        listed = [{"image": name, "time_ms": time_ms, "selection": []} for name, time_ms in images]
        self.inventories["main"] = {"images": listed, "seen": time_at(self.now_ms)}

    def lost(self):
        return [image["image"] for _, image in self.vault_inventory.lost(self.vault)]


@pytest.fixture
def world():
    return World()


def test_the_age_is_that_of_the_newest_image_that_is_there(world):
    assert world.vault_inventory.age_s() is None
    world.back_up("a")
    world.now_ms += 5000
    assert world.vault_inventory.age_s() == 5.0  # as long as nobody has looked
    world.look(("old", world.now_ms - 60_000))
    assert world.vault_inventory.age_s() == 60.0
    assert world.lost() == ["a"] and not world.vault_inventory.has_lost_all(world.vault)
    world.now_ms += 1000
    world.back_up("b")  # after the look
    assert world.vault_inventory.age_s() == 0.0
    world.now_ms += 1000
    world.look()
    assert world.vault_inventory.age_s() is None and world.vault_inventory.has_lost_all(world.vault)


def test_a_vault_that_was_emptied_and_added_anew_has_no_backup(world):
    world.back_up("a")
    world.now_ms += 1000
    world.look(("a", world.now_ms))
    world.now_ms += 1000
    world.add_vault()
    assert world.vault_inventory.inventory(world.vault) is None and world.vault_inventory.age_s() is None
    assert not world.vault_inventory.has_lost_all(world.vault)  # that is not known before it was looked at
    world.now_ms += 1000
    world.look()
    assert world.vault_inventory.has_lost_all(world.vault)


def test_rows_of_backups_say_which_images_are_lost(world):
    world.back_up("a")
    world.back_up("b", image={"expired": True})
    world.back_up("c", tables=["test.t"])
    world.now_ms += 1000
    world.look(("a", world.now_ms))
    rows = world.vault_inventory.backup_rows(world.records.documents(BACKUPS).values())
    assert {row["id"]: row["images"][0].get("lost", False) for row in rows} == {"a": False, "b": False, "c": True}


def test_an_image_that_a_wrong_clock_dated_tells_nothing(world):
    world.look(("ahead", world.now_ms + 200_000_000), ("good", world.now_ms - 1000))
    assert world.vault_inventory.age_s() == 1.0


@pytest.mark.parametrize(
    "fields",
    [{"image": {"vault": "far"}}, {"image": {"url": "file:///old"}}, {"image": {"expired": True}}, {"finished": None}],
)
def test_what_is_not_in_this_place_neither_counts_nor_is_lost(world, fields):
    world.back_up("a", **fields)
    assert world.vault_inventory.age_s() is None
    world.now_ms += 1000
    world.look()
    assert world.lost() == []


@pytest.mark.parametrize("part", [{"databases": ["shop"]}, {"tables": ["shop.orders"]}])
def test_an_image_of_a_part_is_none_of_the_whole_server(world, part):
    world.back_up("a", **part)
    assert world.vault_inventory.age_s() is None
    world.now_ms += 1000
    world.look(("b", world.now_ms))
    world.inventories["main"]["images"][0]["selection"] = ["shop"]
    assert world.vault_inventory.age_s() is None
    assert world.lost() == ["a"] and not world.vault_inventory.has_lost_all(world.vault)


def test_the_newest_image_of_all_vaults_counts_and_one_is_lost_only_where_it_is_gone(world):
    world.records.put(VAULTS, "far", vault_document("far", {"url": "file:///far"}, 0))
    images = [
        {"vault": name, "url": url, "image": "a"} for name, url in (("far", "file:///far"), ("main", "file:///v"))
    ]
    world.back_up("a", images=images)
    world.now_ms += 9000
    world.look(("a", world.now_ms - 9000), ("b", world.now_ms - 4000))
    world.inventories["far"] = world.inventories["main"]
    world.look(("c", world.now_ms - 7000))
    world.now_ms += 1
    assert world.vault_inventory.age_s() == pytest.approx(4.001)
    [row] = world.vault_inventory.backup_rows(world.records.documents(BACKUPS).values())
    assert row["images"] == [images[0], {**images[1], "lost": True}]
    world.look(("a little ahead", world.now_ms + 5000))
    assert world.vault_inventory.age_s() == 0


def test_a_backup_that_ended_after_a_listing_began_is_not_lost(world):
    world.look()
    for name in ("at once", "later"):
        world.back_up(name)
        world.now_ms += 1000
    assert world.lost() == []
