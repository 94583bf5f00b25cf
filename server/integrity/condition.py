"""Provides what the cluster needs to know about a server's storage: its status, and whether a snapshot is sound.

It depends on neither the Raft node nor the links, so it is built before them. `IntegrityService`, which needs both to
respond to damage, is built on top of it.
"""

import logging
import shutil
from collections.abc import Callable
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.model.errors import Corrupt
from rewinddb.model.storage_findings import StorageStatus
from rewinddb.server.cluster.snapshot_files import DAMAGED_SNAPSHOT
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity.check import CheckStorage
from rewinddb.server.integrity.comparison import newest_comparison
from rewinddb.server.integrity.records import PLACEHOLDER_DIR, DamageRecord, set_rows_aside
from rewinddb.server.integrity.runner import CheckRunner
from rewinddb.server.integrity.scrub import ScrubSchedule
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.storage.engine import Engine
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine

log = logging.getLogger("rewinddb.storage")


class StorageCondition:
    """Holds the results of the storage checks, and implements `SnapshotChecks`.

    Attributes:
        on_repaired: Called when a snapshot has replaced damaged rows.
    """

    def __init__(
        self,
        directory: DataDirectory,
        machine: Machine,
        record: DamageRecord,
        *,
        launcher: WorkerLauncher,
        sleeper: Sleeper,
        scrub_bytes_per_s: int,
    ) -> None:
        self._directory = directory
        self._machine = machine
        self.record = record
        self.runner = CheckRunner(launcher, sleeper, lambda: self.engine.latency.is_slow)
        self.schedule = ScrubSchedule(directory.path, scrub_bytes_per_s, launcher.seconds)
        self.on_repaired: list[Callable[[], None]] = []

    @property
    def engine(self) -> RocksEngine:
        engine = self._machine.engine
        assert isinstance(engine, RocksEngine)
        return engine

    def status(self) -> StorageStatus:
        return StorageStatus(
            is_damaged=self.record.damage is not None,
            finding=self.record.finding,
            scrubbed_ms=self.schedule.completed_ms,
            compared_ms=newest_comparison(self._machine.catalog).completed_ms,
        )

    def check_snapshot(self, rows: Path, log_index: int) -> Deferred[None]:
        """Reads a received snapshot before it is installed, so that damage does not spread. Fails with Corrupt."""
        return Deferred.fromCoroutine(self._check_snapshot(rows, log_index))

    async def _check_snapshot(self, rows: Path, log_index: int) -> None:
        result = await self.runner.run(CheckStorage(rows=rows, log_index=log_index, scratch=self._directory.scratch()))
        if result.rows is not None:
            raise Corrupt(f"{DAMAGED_SNAPSHOT}: {result.rows}")

    def take_replaced(self, engine: Engine, rows: Path) -> bool:
        """Sets aside the `rows` that a snapshot has replaced if they are damaged, and returns whether they are."""
        finding, data_dir = self.record.damage_of(rows), self._directory.path
        if finding is None:
            return False

        def move() -> None:
            engine.close()
            shutil.rmtree(data_dir / PLACEHOLDER_DIR, ignore_errors=True)
            set_rows_aside(data_dir, rows)

        async def finish(moved: Deferred[None]) -> None:
            await moved
            log.warning("replaced the damaged rows by those of a sound member; the old files are in damaged/rows")
            self.record.close(finding)
            self.record.try_save()

        BackgroundTask("setting the damaged rows aside", log).start(finish, deferToThread(move))
        for listener in self.on_repaired:
            listener()
        return True
