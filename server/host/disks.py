"""Finds the storage that holds a path, to detect a vault that would be lost with the data or does not last at all."""

from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from rewinddb.operating_system.paths import entries, exists

BLOCK_DEVICES: Final = Path("/sys/class/block")
MOUNT_TABLE: Final = Path("/proc/self/mountinfo")
CONTAINER_MARKERS: Final = (Path("/.dockerenv"), Path("/run/.containerenv"))
NETWORK_FILE_SYSTEMS: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "glusterfs", "lustre", "sshfs", "s3fs", "gcsfuse"}
    | {"beegfs", "ceph-fuse", "gpfs", "juicefs", "rclone"}
)


class Lifetime(StrEnum):
    """How long storage lasts, unless it fails."""

    PERMANENT = "permanent"
    UNKNOWN = "unknown"
    CONTAINER = "container"
    POD = "pod"
    SERVICE = "service"
    MEMORY = "memory"


_BY_FILE_SYSTEM: Final = {
    **dict.fromkeys(("overlay", "fuse-overlayfs", "aufs"), Lifetime.CONTAINER),
    **dict.fromkeys(("tmpfs", "ramfs", "devtmpfs"), Lifetime.MEMORY),
}
# These are directories of an ordinary disk. Only the path from which they are mounted shows that they will be deleted.
_BY_SOURCE: Final = {
    "/systemd-private-": Lifetime.SERVICE,
    "/kubernetes.io~empty-dir/": Lifetime.POD,
    "/vfs/dir/": Lifetime.CONTAINER,
}


class Storage(NamedTuple):
    """`disks` is empty for a network file system, and has the mount point of any other without a block device."""

    disks: list[str]
    lifetime: Lifetime = Lifetime.PERMANENT


def storage_of(path: Path) -> Storage:
    """Blocks if the file system does not respond."""
    path = path.resolve()
    mounts = [mount for mount in psutil.disk_partitions(all=True) if path.is_relative_to(mount.mountpoint)]
    if not mounts:  # as in a chroot
        return Storage([path.anchor], Lifetime.UNKNOWN)
    mount = max(reversed(mounts), key=lambda mount: len(mount.mountpoint))  # a later mount hides an earlier one
    kind = mount.fstype.removeprefix("fuse.")
    if kind in NETWORK_FILE_SYSTEMS:
        return Storage([])
    lifetime = _lifetime(mount.mountpoint, kind, mount.device)
    if kind == "zfs":
        return Storage([mount.device.partition("/")[0]], lifetime)  # the pool
    if not mount.device.startswith("/dev/"):
        return Storage([mount.mountpoint], lifetime)
    return Storage(sorted(_whole_disks(Path(mount.device).resolve().name)), lifetime)


def _lifetime(mount_point: str, kind: str, device: str) -> Lifetime:
    source = _source_directory(mount_point)
    for fragment, lifetime in _BY_SOURCE.items():
        if fragment in source:
            return lifetime
    if kind in _BY_FILE_SYSTEM:
        return _BY_FILE_SYSTEM[kind]
    if device.startswith(("/dev/zram", "/dev/ram")):
        return Lifetime.MEMORY
    if mount_point == "/" and kind in ("btrfs", "zfs") and any(exists(marker) for marker in CONTAINER_MARKERS):
        return Lifetime.CONTAINER  # a snapshot of the image
    return Lifetime.PERMANENT if kind == "zfs" or device.startswith("/dev/") else Lifetime.UNKNOWN


def _source_directory(mount_point: str) -> str:
    """Returns which directory of its file system is mounted, which psutil omits; "" on systems other than Linux."""
    source = ""
    with suppress(FileNotFoundError):
        for line in MOUNT_TABLE.read_text(errors="surrogateescape").split("\n")[:-1]:
            root, point = line.split(" ")[3:5]
            if point.replace(r"\040", " ") == mount_point:
                source = root
    return source


def _whole_disks(name: str) -> set[str]:
    """Follows partitions, logical volumes and RAID arrays down to their disks."""
    device = (BLOCK_DEVICES / name).resolve()
    if exists(device / "partition"):
        return _whole_disks(device.parent.name)
    return {disk for member in entries(device / "slaves") for disk in _whole_disks(member.name)} or {name}
