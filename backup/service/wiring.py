"""Connects the backup service to a server: its log, its data and its settings."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.backup.service.service import BackupService, BackupSettings
from rewinddb.conf.settings import Backup
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import EntryKind
from rewinddb.consensus.node import Node
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, time_of
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.storage.compactions import COMPACTIONS
from rewinddb.storage.machine import Machine

WORK_DIR: Final = "backup"  # in the data directory, so that checkpoints can be hard links
SCAN_BYTES: Final = 4096  # bytes of log read at a time when searching for the first change


class ServerLog:
    """Implements `LogEnd` for this server's log."""

    def __init__(self, node: Node, store: LogStore) -> None:
        self._node = node
        self._store = store
        self.folder = str(store.directory)

    @property
    def first_index(self) -> int:
        return self._store.first_index()

    @property
    def archivable_index(self) -> int:
        return min(self._node.applied_index, self._store.synced_index)

    @property
    def is_idle(self) -> bool:
        return self._node.last_index == self.archivable_index

    def terms(self, low: int, high: int) -> list[tuple[int, int]]:
        return self._store.term_runs(low, high)

    def next_change_ms(self, after_index: int) -> int | None:
        low, end = max(after_index + 1, self._store.first_index()), self.archivable_index + 1
        while low < end:
            for entry in self._store.entries(low, end, SCAN_BYTES):
                if entry.kind == EntryKind.NORMAL and entry.data:  # otherwise a Raft entry that changes no data
                    return time_of(entry.data)
                low = entry.index + 1
        return None

    def bytes_from(self, index: int) -> int:
        segments = self._store.segments
        after = [segment.first_index for segment in segments[1:]] + [1 << 63]
        return sum(segment.end for segment, following in zip(segments, after, strict=True) if following > index)


class ServerData:
    """Implements `Source`, from which base backups are taken, for this server's data."""

    def __init__(self, machine: Machine, store: LogStore) -> None:
        self._machine = machine
        self._store = store

    @property
    def catalog(self) -> Catalog:
        return self._machine.catalog

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    def count(self, table_id: int) -> int:
        return self._machine.store.count(table_id)

    def checkpoint(self, folder: Path) -> Deferred[int]:
        return deferToThread(self._machine.checkpoint, folder)

    def term(self, log_index: int) -> int:
        return self._store.term(log_index)


def create_backup_service(
    settings: Backup,
    folder: DataDirectory,
    node: Node,
    store: LogStore,
    machine: Machine,
    propose: Callable[[list[Effect]], Deferred[None]],
    changed: Callable[[], None],
    loop: asyncio.AbstractEventLoop,
    reactor: Any,
    version: str,
    data: Replica,
    fibers: FiberPool,
    log_time: LogTime,
    kept: CheckpointManager,
    log_limit: Callable[[], int],
) -> BackupService:
    """Builds a server's backup service.

    Args:
        propose: commits effects through the log.
        changed: wakes changefeeds on system tables.
        log_limit: returns how many bytes of log the disk has room for.
    """
    return BackupService(
        BackupSettings(
            settings.max_log_bytes,
            settings.max_bytes_per_second,
            settings.stall_timeout_ms / 1000,
            settings.alarm_gap_ms / 1000,
            settings.alarm_age_ms / 1000,
        ),
        ServerData(machine, store),
        ServerLog(node, store),
        propose,
        data.catalog_lock,
        lambda: node.can_serve,
        changed,
        WorkerLauncher(loop, time.monotonic),
        reactor,
        log_time,
        folder.path / WORK_DIR,
        folder.identity.cluster_id,
        version,
        data,
        fibers,
        COMPACTIONS,
        kept,
        log_limit,
    )
