"""Purging a vault leaves one full backup and the log after it."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from rewinddb.backup.images.purge import purge_before
from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.lifecycle.retention import StillRequired
from rewinddb.model.errors import UnfitArchive
from tests.backup.random_history import History
from tests.backup.vault_kit import OfflineVault, corrupt_object, no_progress

Backups = tuple[Vault, History, list[str]]


@pytest.fixture
def backups(tmp_path: Path) -> Iterator[Backups]:
    """Three backups. The last entry before the second is in the middle of a segment."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    with closing(History(tmp_path, random.Random(2))) as history:
        history.write(*history.create_database())
        history.write(*history.create_table())
        names = []
        for _ in range(3):
            for _ in range(11):
                history.write(*history.rows())
            names.append(history.image(vault))
        history.ship(vault)
        assert any(one.first_index <= 24 < one.last_index for one in list_contents(vault).segments)
        yield vault, history, names


def test_only_later_history_is_left(backups: Backups) -> None:
    vault, history, (old, kept, newer) = backups
    vault.put("images/20260101T000000Z-7-abcdef/table/00000000", b"unfinished")
    assert purge_before(vault, kept, no_progress) == ["20260101T000000Z-7-abcdef", old]
    left = vault_history(vault)
    assert [image.image for image in left.contents.images] == [kept, newer]
    assert left.contents.segments[0].first_index == 25
    entries = left.source(left.plan(StopPoint(index=34))).entries()
    assert [entry[3] for entry in entries] == [entry[3] for entry in history.log[24:34]]
    assert purge_before(vault, kept, no_progress) == []


def test_nothing_is_deleted_despite_hold_or_damaged_backup(backups: Backups) -> None:
    vault, _, (old, kept, newer) = backups
    hold(vault, old)
    corrupt_object(vault, next(name for name, _ in vault.names(f"images/{kept}") if name.count("/") > 2))
    before = {*vault.names("images"), *vault.names("log")}
    with pytest.raises(UnfitArchive, match="damaged"):
        purge_before(vault, kept, no_progress)
    with pytest.raises(StillRequired):
        purge_before(vault, newer, no_progress)
    assert {*vault.names("images"), *vault.names("log")} >= before
