"""Opens the storage engine at startup and closes it at shutdown.

The file REPLACED_NAME next to the rows is only a cache. Without it, a changefeed that resumes from before the restart
(`resume_after`) reads more of the log.
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from rewinddb.reql.index_functions import index_function
from rewinddb.server.data.disk_space import memtable_bytes
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.machine import Machine, MachineListeners
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

log = logging.getLogger("rewinddb.server")

APPLY_TIME_SLICE_S: Final = 0.002  # time slice for applying packed rows before yielding to queries
REPLACED_NAME: Final = "replaced.msgpack"  # see `storage.replaced`


def rocks_settings(folder: DataDirectory, cache_bytes: int, compression: str) -> RocksSettings:
    """Returns the storage engine's settings for a data directory."""
    return RocksSettings(cache_bytes, memtable_bytes(folder.path), compression=compression, is_main=True)


def open_storage(
    folder: DataDirectory,
    rocks: RocksSettings,
    listeners: MachineListeners | None = None,
    watched: set[int] | None = None,
) -> Machine:
    """Opens the storage engine and its state machine. Raises RewindError."""
    engine = RocksEngine(folder.rows, rocks)
    machine = Machine(engine, index_function, listeners=listeners, watched=watched, time_slice_s=APPLY_TIME_SLICE_S)
    try:
        machine.replaced.load(folder.rows / REPLACED_NAME, machine.applied_index)
    except (OSError, msgspec.MsgspecError) as error:
        log.warning("could not read the cache file %s; continuing without it: %s", folder.rows / REPLACED_NAME, error)
    return machine


def close_storage(folder: DataDirectory, machine: Machine) -> None:
    """Closes the storage engine, which must no longer be in use."""
    try:
        machine.replaced.save(folder.rows / REPLACED_NAME, machine.engine.applied_index)
    except OSError as error:
        log.warning("could not write the cache file %s: %s", folder.rows / REPLACED_NAME, error)
    machine.engine.close()
