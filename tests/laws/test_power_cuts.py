"""After a power loss, a new directory is complete or absent, and complete once its creator has returned.

A directory keeps the entries that it had at its last sync. All code that fills a directory and then renames it belongs
here. RocksDB syncs its own directories, which this test cannot observe.
"""

import os
import random
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.restore.restore_directory import restore_to_directory
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.consensus.messages import Snapshot
from rewinddb.model.catalog import Catalog
from rewinddb.operating_system import os_calls
from rewinddb.server.cluster.snapshot_files import IncomingSnapshot, OutgoingSnapshot, list_files
from rewinddb.storage.bulk_load import BulkLoad
from tests.backup.random_history import History
from tests.backup.vault_kit import OfflineVault

Names = dict[int, dict[str, int]]
"""Directory entries with their inodes, by the directory's inode."""


class PowerCuts:
    """Observes directory syncs below `top`, and records what a power loss after each would leave."""

    def __init__(self, top: Path, patches: pytest.MonkeyPatch) -> None:
        self.top = top
        self.synced: Names = {}
        self.moments: list[set[str]] = []
        sync = os_calls.sync_file

        def watched(handle: int) -> None:
            sync(handle)
            if stat.S_ISDIR(os.fstat(handle).st_mode):
                self.synced[os.fstat(handle).st_ino] = {entry.name: entry.inode() for entry in os.scandir(handle)}
                self.moments.append(self.left())

        patches.setattr(os_calls, "sync_file", watched)

    def left(self) -> set[str]:
        """The names below `top` that would survive a power loss now."""
        return self._below(self.top.stat().st_ino, "")

    def _below(self, inode: int, path: str) -> set[str]:
        found = set()
        for name, inner in self.synced.get(inode, {}).items():
            found |= {path + name, *self._below(inner, f"{path}{name}/")}
        return found


def bulk_load(top: Path, work: Path) -> None:
    loading = BulkLoad(top / "new")
    loading.add(1, [b"a"], [b"{}"])
    loading.finish(Catalog(), 5)


def snapshot_of_another_server(top: Path, work: Path) -> None:
    (work / "rows").write_bytes(b"rows" * 1000)
    outgoing = OutgoingSnapshot(work, list_files(work))
    source = outgoing.open()
    incoming = IncomingSnapshot(top / "in", Snapshot(5, 1, data=outgoing.data), outgoing.size)
    while incoming.offset < outgoing.size:
        incoming.write(source.read(incoming.offset, 1 << 20))
    incoming.seal(top / "new")


def restore(top: Path, work: Path) -> None:
    vault = OfflineVault(f"file://{work}/vault")
    history = History(work, random.Random(1))
    history.write(*history.create_database())
    history.write(*history.create_table())
    history.image(vault)
    history.write(*history.rows())
    history.ship(vault)
    history.close()
    restore_to_directory(
        plan_from_vault(vault, parse_recovery_target("latest", 0)), top / "new", lambda *_: None, lambda: 0
    )


def is_of_rocksdb(directory: Path, top: Path) -> bool:
    return directory.parent != top and (directory / "CURRENT").exists()


@pytest.mark.parametrize("make", [bulk_load, snapshot_of_another_server, restore])
def test_new_directory_is_complete_or_absent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, make: Callable[[Path, Path], None]
) -> None:
    top, work = tmp_path / "top", tmp_path / "work"
    top.mkdir()
    work.mkdir()
    cuts = PowerCuts(top, monkeypatch)
    make(top, work)
    whole = {str(path.relative_to(top)) for path in (top / "new").rglob("*") if not is_of_rocksdb(path.parent, top)}
    assert len(whole) > 1
    for left in cuts.moments:
        assert "new" not in left or left >= whole
    assert "new" in cuts.left()
