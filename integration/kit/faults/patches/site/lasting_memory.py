"""A file system in memory counts as a disk, so that /dev/shm can stand for a second one."""

CONSTANTS = {"rewinddb.server.host.disks": {"_BY_FILE_SYSTEM": {}}}
