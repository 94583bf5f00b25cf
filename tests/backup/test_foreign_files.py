"""What other programs and other OS users do in a vault's directory does not disturb its server."""

import os

import pytest

from rewinddb.backup.images.expire import expire
from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.backup.vaults.planning.inventory import list_vault
from tests.backup.vault_kit import CLUSTER, FOLDERS, OfflineVault, no_progress, put_image, put_segment

SERVICE = 65534
as_root = pytest.mark.needs("root")


@pytest.fixture
def root(tmp_path):
    return tmp_path / "vault"


@pytest.fixture
def vault(root):
    vault = OfflineVault(f"file://{root}")
    vault.claim(CLUSTER, 1)
    for index in (2, 4):
        put_image(vault, index)
        put_segment(vault, index + 1, index + 2)
    return vault


@pytest.mark.parametrize(
    "name", [".DS_Store", "._manifest", "Thumbs.db", "README", "Icon\r", "@eaDir/x", ".snapshot/manifest", ".#link"]
)
def test_stray_file_in_every_directory_changes_nothing(vault, root, tmp_path, name):
    before = list_vault(vault)
    for directory in (*FOLDERS, "erasures", "damaged", "deleted", "filters", "clusters", "images/i2", "images/i4/t"):
        (path := root / directory / name).parent.mkdir(parents=True, exist_ok=True)
        (path.symlink_to if name == ".#link" else path.write_text)("nothing")
    assert list_vault(vault) == before
    assert expire(vault, RetentionPolicy(keep_images=1), 9000).expiry.images == ("i2",)
    assert not vault.files("images/i2") and os.path.lexists(root / "images" / name)  # noqa: TID251
    assert verify(vault, "files", no_progress).problems == []
    assert copy_vault(vault, OfflineVault(f"file://{tmp_path}/copy"), no_progress).problems == ()


def give_away(root):
    """The top directory stays root's, like a mount point."""
    for path in root.rglob("*"):
        os.chown(path, SERVICE, SERVICE)


@as_root
def test_what_root_writes_belongs_to_the_owner_of_the_vault(vault, root):
    give_away(root)
    hold(vault, put_image(vault, 6).image)
    assert expire(vault, RetentionPolicy(keep_images=2), 9000).expiry.images == ("i2",)
    assert {(path.stat().st_uid, path.stat().st_gid) for path in root.rglob("*")} == {(SERVICE, SERVICE)}


@as_root
@pytest.mark.parametrize("name", ["holds/i2", "images/i2/finished"])
def test_root_leaves_nothing_that_it_cannot_give_away(vault, root, monkeypatch, name):
    def refuse(*arguments, **options):
        raise PermissionError

    give_away(root)
    before = set(root.rglob("*"))
    monkeypatch.setattr(os, "chown", refuse)
    with pytest.raises(VaultUnavailable):
        vault.put(name, b"")
    assert set(root.rglob("*")) == before
