"""A failed request is never taken to mean that an object is absent, so nothing is deleted or reported lost for it."""

import errno
import os
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from fsspec.implementations.local import LocalFileSystem
from msgspec import to_builtins

from rewinddb.backup.images.expire import expire
from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.recovery.checks.verify import FILES, verify
from rewinddb.backup.stores.fsspec_store import FsspecStore
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.manifest import ImageBlock, ImageManifest, TableImage, encode
from rewinddb.backup.vaults.format.vault import DamagedLabel, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy, StillRequired
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.packed_rows import encode_rows
from tests.backup.vault_kit import OfflineVault

NOW_MS = 1_800_000_000_000
KEEP_ONE = RetentionPolicy(keep_images=1)


def nothing(*_):
    pass


def stamped(days_ago):
    return f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(NOW_MS / 1000 - 86400 * days_ago))}-{100 - days_ago}-abcdef"


def add_image(vault, days_ago):
    name, then_ms = stamped(days_ago), NOW_MS - days_ago * DAY_MS
    sha256, size = vault.put(f"images/{name}/table/00000000", encode_rows([b"key"], [b"{}"]))
    table = TableImage(
        1, "table", "test", "t", 1, 4, "", (ImageBlock(f"images/{name}/table/00000000", 1, 4, size, sha256),)
    )
    manifest = ImageManifest(name, "c", 100 - days_ago, 1, then_ms, then_ms, then_ms, "1", (), (), (table,))
    vault.put(f"images/{name}/manifest", encode(manifest))
    return name


@pytest.fixture
def vault(tmp_path):
    """Three base backups, of which the oldest is held."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    vault.claim("c", 1)
    for days_ago in (5, 4, 3):
        add_image(vault, days_ago)
    hold(vault, stamped(5))
    return vault


@contextmanager
def failing(monkeypatch, name, ending, number=errno.EIO, times=1):
    """Makes the next calls of `os.<name>` fail for paths with that ending, as on a network file system."""
    call, failed = getattr(os, name), []

    def once(path, *rest, **more):
        if str(path).endswith(ending) and len(failed) < times:
            failed.append(path)
            raise OSError(number, os.strerror(number), path)
        return call(path, *rest, **more)

    with monkeypatch.context() as patched:
        patched.setattr(os, name, once)
        yield
    assert failed


@pytest.mark.parametrize("folder", ["/images", "/table", f"/{stamped(4)}", f"/{stamped(3)}", "/holds"])
def test_nothing_is_deleted_if_a_directory_cannot_be_listed(vault, monkeypatch, folder):
    with failing(monkeypatch, "scandir", folder), pytest.raises(VaultUnavailable, match="Input/output error"):
        expire(vault, KEEP_ONE, NOW_MS)
    assert [image.image for image in list_contents(vault).images] == [stamped(5), stamped(4), stamped(3)]
    assert expire(vault, KEEP_ONE, NOW_MS).expiry.images == (stamped(4),)
    assert [image.image for image in list_contents(vault).images] == [stamped(5), stamped(3)]


@pytest.mark.parametrize("name", ["scandir", "stat"])
def test_briefly_invisible_image_is_not_gone(vault, monkeypatch, name):
    """A network file system may wrongly report that a file does not exist."""
    with failing(monkeypatch, name, f"/{stamped(5)}", errno.ENOENT):
        assert len(list_contents(vault).images) == 3
    with (
        failing(monkeypatch, name, f"/{stamped(5)}", errno.ENOENT, 2),
        pytest.raises(VaultUnavailable, match="exists but cannot be opened"),
    ):
        expire(vault, KEEP_ONE, NOW_MS)


def test_nothing_is_deleted_if_an_existence_check_fails(vault, monkeypatch):
    with failing(monkeypatch, "stat", f"/holds/{stamped(4)}"), pytest.raises(VaultUnavailable):
        expire(vault, KEEP_ONE, NOW_MS)
    assert len(list_contents(vault).images) == 3


def test_hold_added_after_the_listing_is_honored(vault):
    class Late(OfflineVault):
        """A vault whose holds are missing from listings."""

        def names(self, folder):
            return [] if folder == "holds" else super().names(folder)

    done = expire(Late(vault.url), RetentionPolicy(keep_images=1), NOW_MS)
    assert done.expiry.images == (stamped(4),) and done.expiry.kept[stamped(5)] == "it is held"


def test_vault_that_disappears_meanwhile_is_not_empty(vault, tmp_path):
    class Unmounted(OfflineVault):
        def names(self, folder):
            found = super().names(folder)
            if folder == "images":
                (tmp_path / "vault").rename(tmp_path / "elsewhere")
            return found

    add_image(vault, 2)
    with pytest.raises(VaultMissing):
        expire(Unmounted(vault.url), KEEP_ONE, NOW_MS)
    (tmp_path / "elsewhere").rename(tmp_path / "vault")
    assert len(list_contents(vault).images) == 4


def test_image_with_missing_blocks_satisfies_no_rule(vault):
    vault.delete(f"images/{stamped(3)}/table/00000000")
    with pytest.raises(UnfitArchive, match=r"Nothing is deleted.*00000000 is missing"):
        expire(vault, KEEP_ONE, NOW_MS)
    with pytest.raises(StillRequired, match="newest backup"):
        delete_images(vault, [stamped(4)], RetentionPolicy(), NOW_MS)
    delete_images(vault, [stamped(3)], RetentionPolicy(), NOW_MS)
    assert expire(vault, KEEP_ONE, NOW_MS).expiry.images == ()
    assert [image.image for image in list_contents(vault).images] == [stamped(5), stamped(4)]


def test_dangling_link_is_not_absence(vault, tmp_path):
    """Base backups were moved to another disk, which is not mounted."""
    for where in (f"{stamped(5)}/manifest", stamped(4)):
        place, volume = tmp_path / "vault" / "images" / where, tmp_path / "volume"
        place.rename(volume)
        place.symlink_to(volume)
        assert len(list_contents(vault).images) == 3
        volume.rename(tmp_path / "away")
        with pytest.raises(VaultUnavailable, match="dangling"):
            expire(vault, KEEP_ONE, NOW_MS)
        place.unlink()
        (tmp_path / "away").rename(place)


def test_unreachable_objects_are_not_reported_as_damaged(vault, monkeypatch):

    def lost(path):
        raise OSError(errno.EIO, "Input/output error")

    class Leaving(OfflineVault):
        def names(self, folder):
            if folder == "log":
                monkeypatch.setattr(Path, "read_bytes", lost)
                monkeypatch.setattr(Path, "stat", lost)
            return super().names(folder)

    with pytest.raises(VaultUnavailable):
        verify(Leaving(vault.url), FILES, nothing)


def test_leftovers_expire_by_the_time_in_their_name(vault, tmp_path):
    images = tmp_path / "vault" / "images"
    vault.put(f"images/{stamped(9)}/table/00000000", b"rows")
    vault.put(f"images/{stamped(1)}/table/00000000", b"rows")
    (images / stamped(0) / "table").mkdir(parents=True)  # a backup that begins just now
    assert expire(vault, KEEP_ONE, NOW_MS, dry_run=True).leftovers == (stamped(9),)
    assert len(list(images.iterdir())) == 6
    assert expire(vault, KEEP_ONE, NOW_MS).leftovers == (stamped(9),)
    assert sorted(path.name for path in images.iterdir()) == [stamped(5), stamped(3), stamped(1), stamped(0)]


def test_long_running_backup_is_not_a_leftover(vault):
    vault.put(f"images/{stamped(9)}/table/00000000", b"rows")
    vault.put(f"images/{stamped(7)}/table/00000000", b"rows")
    began_ms = NOW_MS - 8 * DAY_MS
    assert expire(vault, KEEP_ONE, NOW_MS, running_since_ms=began_ms).leftovers == (stamped(9),)
    assert expire(vault, KEEP_ONE, NOW_MS).leftovers == (stamped(7),)


def test_recursive_listing_raises_on_any_failure(vault, tmp_path):
    """fsspec's default `find` and `exists` hide errors."""

    class Failing(LocalFileSystem):
        cachable = False

        def ls(self, path, detail=False, **more):
            if path.endswith(stamped(4)):
                raise OSError(errno.EIO, "Input/output error")
            return super().ls(path, detail, **more)

        def info(self, path, **more):
            if str(path).endswith("manifest"):
                raise OSError(errno.EIO, "Input/output error")
            return super().info(path, **more)

    images = f"{tmp_path}/vault/images"
    whole, store = FsspecStore(LocalFileSystem(), is_atomic=False), FsspecStore(Failing(), is_atomic=False)
    assert sorted(whole.files(images)) == [(f"{tmp_path}/vault/{name}", size) for name, size in vault.names("images")]
    assert whole.files(f"{tmp_path}/none") == store.files(f"{tmp_path}/none") == []
    with pytest.raises(OSError, match="Input/output"):
        store.files(images)
    with pytest.raises(OSError, match="Input/output"):
        store.size(f"{images}/{stamped(3)}/manifest")


def test_vault_with_a_damaged_label_can_be_listed(vault, tmp_path):
    (tmp_path / "vault" / "vault.json").write_text("")
    assert len(to_builtins(list_vault(vault))["images"]) == 3
    assert [text for text in verify(vault, FILES, nothing).problems if "vault.json" in text]
    with pytest.raises(DamagedLabel):
        expire(vault, KEEP_ONE, NOW_MS)


def test_leftover_without_a_time_in_its_name_is_kept(vault):
    vault.put("images/by-hand/table/00000000", b"rows")
    assert expire(vault, KEEP_ONE, NOW_MS).leftovers == ()
    assert vault.exists("images/by-hand/table/00000000")
