"""Connects the checkpoints to a server: its rows, its log, its disk and its settings."""

from __future__ import annotations

import time
from datetime import datetime
from functools import partial

from twisted.internet.threads import deferToThread

from rewinddb.conf.settings import Checkpoints as CheckpointSettings
from rewinddb.consensus.logstore import LogStore
from rewinddb.server.backups.checkpoints.folder import CheckpointFolder
from rewinddb.server.backups.checkpoints.keeper import Checkpoints, Clocks, Limits
from rewinddb.server.data.disk_space import disk_of
from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.host.log_time import LogTime, written_ms
from rewinddb.storage.machine import Machine


def wire_checkpoints(
    settings: CheckpointSettings,
    data: DataFolder,
    folder: CheckpointFolder,
    machine: Machine,
    store: LogStore,
    log_time: LogTime,
) -> Checkpoints:
    """Builds the checkpoint keeper. Call its `tick` once per second."""
    began_ms = round(datetime.fromisoformat(data.identity.created).timestamp() * 1000)
    return Checkpoints(
        folder,
        machine,
        store,
        Clocks(time.monotonic, log_time.aged_ms, partial(written_ms, store), began_ms),
        Limits(settings.disk_percent, settings.keep_ms),
        lambda: disk_of(data.path),
        deferToThread,
    )
