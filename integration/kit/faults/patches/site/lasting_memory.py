"""A file system in memory counts as a disk, so that /dev/shm can stand for a second one."""


def _make_permanent(disks):
    disks._BY_FILE_SYSTEM["tmpfs"] = disks.Lifetime.PERMANENT


CONSTANTS = {}
CHANGES = {"rewinddb.server.host.disks": _make_permanent}
