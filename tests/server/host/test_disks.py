"""The disks below a path, with a simulated mount table and block devices."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from rewinddb.server.host import disks
from rewinddb.server.host.disks import Lifetime, Storage

MOUNTS = [
    ("/dev/sdx1", "/", "ext4"),
    ("/dev/sdx2", "/partition", "xfs"),
    ("/dev/dm-90", "/volume", "ext4"),
    ("systemd-1", "/share", "autofs"),
    ("filer:/backups", "/share", "nfs4"),
    ("tmpfs", "/memory", "tmpfs"),
    ("tank/backups", "/pool", "zfs"),
    ("overlay", "/layers", "overlay"),
    ("/dev/zram0", "/compressed", "ext4"),
    ("shared", "/host", "virtiofs"),
    ("/dev/sdx1", "/private tmp", "ext4"),
    ("/dev/sdx1", "/scratch", "ext4"),
]
MOUNT_TABLE = r"""21 1 8:1 / / rw - ext4 /dev/sdx1 rw
22 21 8:1 /var/tmp/systemd-private-1-rewinddb.service-x/tmp /private\040tmp rw - ext4 /dev/sdx1 rw
23 21 8:1 /var/lib/kubelet/pods/1/volumes/kubernetes.io~empty-dir/scratch /scratch rw - ext4 /dev/sdx1 rw
"""


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/shared", Storage(["sdx"])),
        ("/partition/vault", Storage(["sdx"])),
        ("/volume/vault", Storage(["sdx", "sdy"])),
        ("/share/vault", Storage([])),
        ("/pool/vault", Storage(["tank"])),
        ("/memory", Storage(["/memory"], Lifetime.MEMORY)),
        ("/compressed", Storage(["zram0"], Lifetime.MEMORY)),
        ("/layers/vault", Storage(["/layers"], Lifetime.CONTAINER)),
        ("/host/vault", Storage(["/host"], Lifetime.UNKNOWN)),
        ("/private tmp/vault", Storage(["sdx"], Lifetime.SERVICE)),
        ("/scratch/vault", Storage(["sdx"], Lifetime.POD)),
    ],
)
def test_path_and_link_lead_to_the_whole_disks_and_their_lifetime(monkeypatch, tmp_path, path, expected):
    for name in ("sdx/sdx1/partition", "sdx/sdx2/partition", "dm-90/slaves/sdx2", "dm-90/slaves/sdy"):
        (tmp_path / name).mkdir(parents=True)
    for name, target in {"sdx1": "sdx/sdx1", "sdx2": "sdx/sdx2", "link": path}.items():
        (tmp_path / name).symlink_to(target)
    mounts = [SimpleNamespace(device=device, mountpoint=point, fstype=kind) for device, point, kind in MOUNTS]
    (tmp_path / "mountinfo").write_text(MOUNT_TABLE)
    monkeypatch.setattr(disks, "MOUNT_TABLE", tmp_path / "mountinfo")
    monkeypatch.setattr(disks, "BLOCK_DEVICES", tmp_path)
    monkeypatch.setattr(disks.psutil, "disk_partitions", lambda all: mounts)
    assert disks.storage_of(Path(path)) == disks.storage_of(tmp_path / "link") == expected
