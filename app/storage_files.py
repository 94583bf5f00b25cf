"""Opens the storage engine at startup, after freeing space on a full disk, and closes it at shutdown.

The file REPLACED_NAME next to the rows is only a cache. Without it, a changefeed that resumes from before the restart
(`resume_after`) reads its old rows from the history.
"""

import logging
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR as CHECKPOINTS
from rewinddb.backup.service.checkpoints.window_start import record_shortage
from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.operating_system.paths import exists
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.data.disk_space import compaction_room_bytes, measure
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.leftovers import delete_leftovers
from rewinddb.server.integrity.records import DamageRecord
from rewinddb.storage.checking import stored_index
from rewinddb.storage.machine import Machine, MachineListeners
from rewinddb.storage.replaced_rows import REPLACED_NAME
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.wal.files import OsFiles
from rewinddb.wal.reader import list_segments
from rewinddb.wal.segment import is_spare

log = logging.getLogger("rewinddb.server")

APPLY_TIME_SLICE_S: Final = 0.002  # time slice for applying packed rows before yielding to queries


def rocks_settings(directory: DataDirectory, cache_bytes: int, compression: str) -> RocksSettings:
    memtable, room = measure(directory.path).memtable_bytes, partial(compaction_room_bytes, directory.path)
    return RocksSettings(cache_bytes, memtable, compression=compression, is_main=True, room_bytes=room)


def open_storage(
    rows: Path, rocks: RocksSettings, listeners: MachineListeners | None = None, watched: set[int] | None = None
) -> Machine:
    """Opens the storage engine and its state machine. Raises RewindError."""
    engine = RocksEngine(rows, rocks)
    machine = Machine(engine, index_function, listeners=listeners, watched=watched, time_slice_s=APPLY_TIME_SLICE_S)
    try:
        machine.replaced.load(rows / REPLACED_NAME, machine.applied_index)
    except (OSError, msgspec.MsgspecError) as error:
        log.warning("could not read the cache file %s; continuing without it: %s", rows / REPLACED_NAME, error)
    return machine


def close_storage(machine: Machine) -> None:
    """Closes the storage engine, which must no longer be in use."""
    assert isinstance(machine.engine, RocksEngine)
    cache = machine.engine.directory / REPLACED_NAME
    try:
        machine.replaced.save(cache, machine.engine.applied_index)
    except OSError as error:
        log.warning("could not write the cache file %s: %s", cache, error)
    machine.engine.close()


def free_disk_space(directory: DataDirectory) -> None:
    """Frees space on a full disk so that the server can start. Raises OSError or RewindError.

    Leftovers are deleted first, and then checkpoints, since only point-in-time recovery needs them. Last come the WAL
    segments that are durably applied, oldest first and no more than startup needs. A vault that lacks them needs a new
    base backup, and a member gets a snapshot. Damaged rows keep checkpoints and log, since their repair may need both.
    """
    levels = measure(directory.path).levels
    if measure(directory.path).free_bytes >= levels.reserve:
        return
    for path in delete_leftovers(directory.path):
        log.warning("the disk was full: deleted %s", path)
    if measure(directory.path).free_bytes >= levels.reserve:
        return
    files = OsFiles()
    for name in files.names(directory.log):
        if is_spare(name):
            files.remove(directory.log / name)
    if _is_damaged(directory):
        return
    if exists(directory.path / CHECKPOINTS):
        shutil.rmtree(directory.path / CHECKPOINTS)
        log.error("the disk was full: deleted this server's checkpoints so that it can start")
        with suppress(OSError):  # the disk may still be full
            record_shortage(directory.path / CHECKPOINTS)
    target_bytes = 2 * levels.reserve
    if measure(directory.path).free_bytes >= target_bytes or not exists(directory.rows / "CURRENT"):
        return
    reader = RocksReader(directory.rows)
    durable = reader.applied_index
    reader.close()
    segments = list_segments(files, directory.log)
    removed = 0
    while (
        measure(directory.path).free_bytes < target_bytes
        and len(segments) > 1
        and segments[1].first_index <= durable + 1
    ):
        files.remove(segments.pop(0).path)
        files.sync_directory(directory.log)
        removed += 1
    if removed:
        message = "the disk was full: deleted %d log segments before entry %d so that this server can start"
        log.error(message, removed, segments[0].first_index)


def _is_damaged(directory: DataDirectory) -> bool:
    if DamageRecord(directory).damage is not None:
        return True
    try:
        applied_index = stored_index(directory.rows)
    except RewindError as error:  # even reading takes a little space
        return isinstance(error, StorageDamaged)
    return any(oldest.first_index > applied_index + 1 for oldest in list_segments(OsFiles(), directory.log)[:1])
