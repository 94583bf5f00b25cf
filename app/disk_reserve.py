"""Frees space on a full disk so that the server can start.

Checkpoints are deleted first, since only point-in-time recovery needs them. Then WAL segments that are durably applied
are deleted, oldest first and no more than startup needs. They were retained for vaults and other members: a vault that
lacks them needs a new base backup, and a member gets a snapshot.
"""

from __future__ import annotations

import logging
import shutil
from typing import Final

from rewinddb.backup.recovery.checkpoints import CHECKPOINTS_DIR as CHECKPOINTS
from rewinddb.server.data.disk_space import disk_usage, reserved_bytes
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.rocks import RocksReader
from rewinddb.wal.files import OsFiles
from rewinddb.wal.reader import list_segments
from rewinddb.wal.segment import is_spare

log = logging.getLogger("rewinddb.server")

RESERVE_MULTIPLE: Final = 2  # target free space, as a multiple of the reserve


def free_disk_space(folder: DataDirectory) -> None:
    """Deletes checkpoints and WAL segments while the disk is full. Raises OSError or RewindError."""
    free, disk_bytes = disk_usage(folder.path)
    if free >= reserved_bytes(disk_bytes):
        return
    if (folder.path / CHECKPOINTS).exists():
        shutil.rmtree(folder.path / CHECKPOINTS)
        log.error("the disk was full: deleted this server's checkpoints so that it can start")
    files = OsFiles()
    for name in files.names(folder.log):
        if is_spare(name):
            files.remove(folder.log / name)
    wanted = reserved_bytes(disk_bytes) * RESERVE_MULTIPLE
    if disk_usage(folder.path)[0] >= wanted or not (folder.rows / "CURRENT").exists():
        return
    reader = RocksReader(folder.rows)
    durable = reader.applied_index
    reader.close()
    segments = list_segments(files, folder.log)
    removed = 0
    while disk_usage(folder.path)[0] < wanted and len(segments) > 1 and segments[1].first_index <= durable + 1:
        files.remove(segments.pop(0).path)
        files.sync_directory(folder.log)
        removed += 1
    if removed:
        log.error(
            "the disk was full: deleted %d log segments before entry %d so that this server can start",
            removed,
            segments[0].first_index,
        )
