"""Finds the disks of this machine that hold a path, to detect a vault that would be lost together with the data."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import psutil

BLOCK_DEVICES: Final = Path("/sys/class/block")
NETWORK_FILE_SYSTEMS: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "glusterfs", "lustre", "sshfs", "s3fs", "gcsfuse"}
)


def disks_of(path: Path) -> list[str]:
    """Returns no disk for a network file system, and the mount point of any other that has no block device.

    It blocks if the file system does not respond.
    """
    path = path.resolve()
    mounts = [mount for mount in psutil.disk_partitions(all=True) if path.is_relative_to(mount.mountpoint)]
    if not mounts:  # as in a chroot
        return [path.anchor]
    mount = max(reversed(mounts), key=lambda mount: len(mount.mountpoint))  # a later mount hides an earlier one
    if mount.fstype.removeprefix("fuse.") in NETWORK_FILE_SYSTEMS:
        return []
    if mount.fstype == "zfs":
        return [mount.device.partition("/")[0]]  # the pool
    if not mount.device.startswith("/dev/"):
        return [mount.mountpoint]
    return sorted(_whole_disks(Path(mount.device).resolve().name))


def _whole_disks(name: str) -> set[str]:
    """Follows partitions, logical volumes and RAID arrays down to their disks."""
    device = (BLOCK_DEVICES / name).resolve()
    if (device / "partition").exists():
        return _whole_disks(device.parent.name)
    return {disk for member in device.glob("slaves/*") for disk in _whole_disks(member.name)} or {name}
