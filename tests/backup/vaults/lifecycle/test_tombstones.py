"""A base backup that was deleted on purpose can be distinguished from a lost one, wherever its deletion stopped."""

from contextlib import suppress
from itertools import count

import pytest

from rewinddb.backup.images.expire import retire_images
from rewinddb.backup.vaults.lifecycle import tombstones
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.lifecycle.retention import StillRequired
from rewinddb.backup.vaults.lifecycle.tombstones import deleted_images
from rewinddb.model.errors import UnfitArchive
from tests.backup.faults import WRITES, Killed, at_operation, make_faulty
from tests.backup.vault_kit import OfflineVault, new_vault, put_image


@pytest.mark.parametrize("operation", range(1, 16))
def test_exactly_the_deleted_backups_are_recorded_after_a_crash(operation):
    vault = new_vault()
    lost, *chosen = (put_image(vault, index).image for index in (1, 2, 3))
    vault.delete_directory(f"images/{lost}")
    with suppress(Killed):
        retire_images(make_faulty(vault, at_operation(operation, "kill", WRITES)), chosen)
    assert deleted_images(vault, [lost, *chosen]) == [
        one for one in chosen if not vault.exists(f"images/{one}/manifest")
    ]


def test_full_vault_allows_a_deletion():
    vault = new_vault()
    put_image(vault, 1)
    retire_images(make_faulty(vault, at_operation(1, "full", ("write",))), ["i1"])
    assert deleted_images(vault, ["i1"]) == ["i1"]


def test_old_tombstones_are_removed(monkeypatch):
    monkeypatch.setattr(tombstones, "MAX_TOMBSTONES", 2)
    vault, names = new_vault(), ["i1", "i2", "i3", "i4", "i5"]
    for name in names:
        retire_images(vault, [name])
    assert deleted_images(vault, names) == names[2:]


@pytest.mark.parametrize("operation", range(8))
def test_hold_during_a_deletion_keeps_the_backup_or_fails(operation):
    vault, operations, held = new_vault(), count(), []
    put_image(vault, 1)

    def hold_once(name):
        if next(operations) == operation:
            with suppress(UnfitArchive):
                held.append(hold(vault, "i1"))

    with suppress(StillRequired):
        retire_images(make_faulty(OfflineVault(vault.url), hold_once), ["i1"])
    assert bool(held) == vault.exists("images/i1/manifest") == vault.exists("holds/i1") != vault.exists("deleted/i1")
