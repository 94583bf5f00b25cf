"""A backup counts only while a vault has it, whatever its job once reported."""

import pytest

from rewinddb.backup.service.documents import BACKUPS
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.model.documents import to_datum
from rewinddb.server.jobs.documents import Timestamp, time_at
from tests.backup.service.kit import ScriptedServer, listing, stored_image


class Server(ScriptedServer):
    def __init__(self):
        super().__init__()
        self.inventory = VaultInventory(self.documents)
        self.add_vault(added=Timestamp.at(self.now_ms))

    def list(self, vault="main", selection=(), **ages_s):
        """Records a listing, a second later, of base backups that are given as name=age."""
        self.advance(1)
        times_ms = {name: self.now_ms - 1000 * age_s for name, age_s in ages_s.items()}
        self.inventory.record(self.vault(vault), listing(selection, **times_ms), self.now_ms)

    def lost(self):
        return [image.image for _, image in self.inventory.lost(self.vault())]

    def has_lost_all(self):
        return self.inventory.has_lost_all(self.vault())


@pytest.fixture
def server():
    return Server()


def test_age_is_that_of_the_newest_existing_backup(server):
    assert server.inventory.age_s() is None
    server.add_backup("a")
    server.advance(5)
    assert server.inventory.age_s() == 5
    server.list(old=60)
    assert (server.inventory.age_s(), server.lost(), server.has_lost_all()) == (60, ["a"], False)
    server.add_backup("after_the_listing")
    assert (server.inventory.age_s(), server.lost()) == (0, ["a"])
    server.list()
    assert (server.inventory.age_s(), server.has_lost_all()) == (None, True)


def test_listing_from_before_the_vault_was_added_again_is_ignored(server):
    server.add_backup("a")
    server.list(a=0)
    server.advance(1)
    server.add_vault(added=Timestamp.at(server.now_ms))
    assert (server.inventory.listing(server.vault()), server.inventory.age_s()) == (None, None)
    assert not server.has_lost_all()
    server.list()
    assert server.has_lost_all()


def test_listing_that_started_earlier_does_not_replace_a_later_one(server):
    server.list()
    server.inventory.record(server.vault(), listing(expired_meanwhile=0), server.now_ms - 1)
    assert server.inventory.listing(server.vault()).images == []


def test_missing_vault_is_shown_as_empty_with_the_same_fields(server):
    server.list(one=1)
    present = to_datum(server.inventory.of("main"))
    server.inventory.record(server.vault(), None, server.now_ms + 5)
    missing = to_datum(server.inventory.of("main"))
    assert missing.keys() == present.keys() and missing["log"].keys() == present["log"].keys()
    assert (missing["images"], missing["ranges"], missing["seen"]) == ([], [], time_at(server.now_ms + 5))


@pytest.mark.parametrize(("ahead_s", "age_s"), [(200_000, 1), (5, 0)])
def test_backup_dated_in_the_future_counts_only_within_a_day(server, ahead_s, age_s):
    server.list(ahead=-ahead_s, good=1)
    assert server.inventory.age_s() == age_s


@pytest.mark.parametrize(
    "fields",
    [
        {"images": [stored_image("a", vault="far", url="file:///main")]},
        {"images": [stored_image("a", url="file:///old")]},
        {"images": [stored_image("a", expired=True)]},
        {"finished": None},
    ],
)
def test_backup_elsewhere_expired_or_unfinished_neither_counts_nor_is_lost(server, fields):
    server.add_backup("a", **fields)
    assert server.inventory.age_s() is None
    server.list()
    assert server.lost() == []


@pytest.mark.parametrize("selection", [{"databases": ["shop"]}, {"tables": ["shop.orders"]}])
def test_partial_backup_does_not_count_as_full(server, selection):
    server.add_backup("a", **selection)
    assert server.inventory.age_s() is None
    server.list(selection=["shop"], b=0)
    assert (server.inventory.age_s(), server.lost(), server.has_lost_all()) == (None, ["a"], False)


def test_backup_is_marked_lost_only_in_the_vault_that_lacks_it(server):
    server.add_vault("far")
    server.add_backup("a", images=[stored_image("a", "far"), stored_image("a")])
    server.list("far", a=9, b=4)
    server.list(c=7)
    assert server.inventory.age_s() == 5
    [row] = server.inventory.mark_lost(server.stored(BACKUPS).values())
    assert [image.get("lost") for image in row["images"]] == [None, True]
