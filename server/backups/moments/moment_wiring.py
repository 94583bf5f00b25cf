"""Connects time-travel queries to a server."""

from __future__ import annotations

import time
from collections.abc import Callable

from twisted.internet.threads import deferToThread

from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.backups.backup_wiring import WORK_FOLDER
from rewinddb.server.backups.moments.moments import Moments
from rewinddb.server.backups.restores.restore_work import RestoreWork
from rewinddb.server.host.data_folder import DataFolder


def wire_moments(restores: RestoreWork, fibers: FiberPool, folder: DataFolder, now_ms: Callable[[], int]) -> Moments:
    """Builds the cache of recovery targets. Call its `tick` once per second."""
    return Moments(restores.past, folder.path / WORK_FOLDER, fibers, deferToThread, time.monotonic, now_ms)
