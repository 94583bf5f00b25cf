"""The disks below a path, with a simulated mount table and block devices."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from rewinddb.server.host import disks

MOUNTS = [
    ("/dev/sdx1", "/", "ext4"),
    ("/dev/sdx2", "/partition", "xfs"),
    ("/dev/dm-90", "/volume", "ext4"),
    ("systemd-1", "/share", "autofs"),
    ("filer:/backups", "/share", "nfs4"),
    ("tmpfs", "/memory", "tmpfs"),
    ("tank/backups", "/pool", "zfs"),
]


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/shared", ["sdx"]),
        ("/partition/vault", ["sdx"]),
        ("/volume/vault", ["sdx", "sdy"]),
        ("/share/vault", []),
        ("/memory", ["/memory"]),
        ("/pool/vault", ["tank"]),
    ],
)
def test_path_and_link_lead_to_the_whole_disks(monkeypatch, tmp_path, path, expected):
    for name in ("sdx/sdx1/partition", "sdx/sdx2/partition", "dm-90/slaves/sdx2", "dm-90/slaves/sdy"):
        (tmp_path / name).mkdir(parents=True)
    for name, target in {"sdx1": "sdx/sdx1", "sdx2": "sdx/sdx2", "link": path}.items():
        (tmp_path / name).symlink_to(target)
    mounts = [SimpleNamespace(device=device, mountpoint=point, fstype=kind) for device, point, kind in MOUNTS]
    monkeypatch.setattr(disks, "BLOCK_DEVICES", tmp_path)
    monkeypatch.setattr(disks.psutil, "disk_partitions", lambda all: mounts)
    assert disks.disks_of(Path(path)) == disks.disks_of(tmp_path / "link") == expected
