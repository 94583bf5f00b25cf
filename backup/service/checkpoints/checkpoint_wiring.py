"""Connects the checkpoints to a server: its rows, its log, its disk and its settings."""

from __future__ import annotations

import time
from datetime import datetime
from functools import partial

from twisted.internet.threads import deferToThread

from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.manager import CheckpointClocks, CheckpointLimits, CheckpointManager
from rewinddb.conf.settings import Checkpoints as CheckpointSettings
from rewinddb.consensus.logstore import LogStore
from rewinddb.server.data.disk_space import disk_usage
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import LogTime, newest_timestamp_ms
from rewinddb.storage.machine import Machine


def wire_checkpoints(
    settings: CheckpointSettings,
    data: DataDirectory,
    folder: CheckpointDirectory,
    machine: Machine,
    store: LogStore,
    log_time: LogTime,
) -> CheckpointManager:
    """Builds the checkpoint keeper. Call its `tick` once per second."""
    began_ms = round(datetime.fromisoformat(data.identity.created).timestamp() * 1000)
    return CheckpointManager(
        folder,
        machine,
        store,
        CheckpointClocks(time.monotonic, log_time.retention_ms, partial(newest_timestamp_ms, store), began_ms),
        CheckpointLimits(settings.disk_percent, settings.keep_ms),
        lambda: disk_usage(data.path),
        deferToThread,
    )
