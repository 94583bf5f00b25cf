"""Connects the checks, the findings and the repairs of storage to a server."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred

from rewinddb.model.documents import Row, to_datum
from rewinddb.model.errors import BadSetting, Corrupt, StorageDamaged
from rewinddb.model.issue import Issue
from rewinddb.model.storage_findings import StorageStatus
from rewinddb.reql.context.env import Env
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.cluster.snapshot_files import DAMAGED_SNAPSHOT, suggests_damage
from rewinddb.server.context import ServerContext
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.integrity.check import CheckResult, CheckStorage
from rewinddb.server.integrity.comparison import Comparisons
from rewinddb.server.integrity.health import ANY_FILE, ANY_SEGMENT, StorageHealth
from rewinddb.server.integrity.history import Checkpoints, LocalHistory
from rewinddb.server.integrity.member_checks import MemberChecks
from rewinddb.server.integrity.records import DamageRecord
from rewinddb.server.integrity.refill import Refills
from rewinddb.server.integrity.runner import CheckRunner
from rewinddb.server.integrity.scrub import ScrubSchedule
from rewinddb.server.integrity.tasks import Task
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.server.system_tables import SystemTable
from rewinddb.server.system_tables.table import refuse_writes
from rewinddb.storage.damage import SUSPICIONS, named_file
from rewinddb.storage.rocks import RocksEngine

log = logging.getLogger("rewinddb.storage")

TABLE: Final = "storage_checks"


@dataclass(frozen=True, slots=True, kw_only=True)
class IntegrityPorts:
    """What the service needs from the packages above it.

    Attributes:
        vaults: Returns the settings of each vault.
        archived_index: Returns the last entry that all vaults are known to have, or 0 without a vault.
        close_past_states: Closes the copies that were made from checkpoints.
    """

    checkpoints: Checkpoints
    retention: LogRetention
    vaults: Callable[[], list[Row]]
    archived_index: Callable[[], int]
    close_past_states: Callable[[], None]
    stop_readers: Callable[[], None]
    on_fatal: Callable[[Exception], None]


class IntegrityService:
    """Does nothing until `start`. A branch never calls that, since it has no source for a repair."""

    def __init__(
        self, server: ServerContext, cluster: ClusterService, record: DamageRecord, ports: IntegrityPorts
    ) -> None:
        self._server = server
        self._cluster = cluster
        self._ports = ports
        self._runner = CheckRunner(server.launcher, Sleeper(server.timers), lambda: self._engine.latency.is_slow)
        history = LocalHistory(server, ports.checkpoints, ports.close_past_states)
        self._health = health = StorageHealth(server, record, self._runner, history, self._health_changed)
        self._refills = Refills(server, cluster, health, history, ports.stop_readers, ports.on_fatal)
        self._checks = MemberChecks(server, health, self._runner, ports.checkpoints, self._scrub_now)
        self._comparisons = Comparisons(server, self._checks)
        rate = server.settings.storage.scrub_bytes_per_second
        self._schedule = ScrubSchedule(server.directory.path, rate, server.launcher.seconds)
        self._scrubbing, self._refilling = Task("the scrub"), Task("the refill")
        self._background_errors = 0
        self._is_running = False

    def start(self, unreadable: StorageDamaged | None) -> None:
        """Call before the Raft node starts. `unreadable` is why the server runs on a placeholder, if it does."""
        server, health, snapshots = self._server, self._health, self._cluster.snapshots
        self._is_running = True
        SUSPICIONS.listener = partial(server.reactor.callFromThread, health.suspect)
        server.log_store.on_unreadable = partial(SUSPICIONS.report, ANY_SEGMENT)
        server.node.on_damage = lambda error: health.suspect(error.file)
        server.cluster.storage_status = self.status
        snapshots.check_rows = lambda rows, log_index: Deferred.fromCoroutine(self._check_snapshot(rows, log_index))
        snapshots.take_replaced = health.take_replaced
        self._cluster.links.on_snapshot_rejected = self._snapshot_rejected
        self._ports.retention.needs.append(lambda: None if health.damage is None else 0)
        self._ports.retention.required = self._first_unarchived
        server.issues.add(self._comparisons.issues)
        server.system_tables.add(
            SystemTable(TABLE, lambda env, _: (), self._verify, refuse_writes(TABLE, "system table"), admin_only=True)
        )
        if unreadable is not None:
            server.node.storage_failed(unreadable)
        else:
            self.vaults_changed()
        if health.damage is not None:
            health.save()
            self._health_changed()

    def stop(self) -> None:
        self._is_running = False
        SUSPICIONS.listener = lambda file: None
        for stop in (self._scrubbing.cancel, self._refilling.cancel, self._comparisons.stop, self._checks.cancel):
            stop()
        self._health.stop()

    def tick(self) -> None:
        if not self._is_running:
            return
        self._health.save()
        if self._schedule.is_due and not self._scrubbing.is_running and not self._server.node.is_paused:
            self._scrubbing.start(self._scrub())
        errors, known = self._engine.sizes()["background_errors"], self._background_errors
        self._background_errors = errors
        if errors > known:
            self._engine.report_background_error()
        self._checks.tick()
        self._comparisons.tick()

    def status(self) -> StorageStatus:
        return StorageStatus(
            is_damaged=self._health.damage is not None,
            finding=self._health.last_finding,
            scrubbed_ms=self._schedule.completed_ms,
            compared_ms=self._comparisons.document.completed_ms,
        )

    def issues(self) -> Iterator[Issue]:
        if self._health.damage is not None:
            yield from self._health.issues(self._refills.source() is not None)

    # -- events

    def comparison_changed(self) -> None:
        self._checks.on_entry(self._comparisons.document.id)

    def vaults_changed(self) -> None:
        if self._is_running:
            try:
                self._health.remember_vaults(self._ports.vaults())
            except BadSetting as error:
                log.warning("could not record the vaults for a repair: %s", error)

    def files_replaced(self) -> None:
        """Called after a snapshot or a purge. Nothing may hold the old files, or a key from them."""
        self._checks.cancel()
        self._scrubbing.cancel()
        self._schedule.restart()
        self.vaults_changed()

    def update_compactions(self) -> None:
        """Allows them unless the rows are damaged: one that met the damage would stop all writes."""
        self._engine.allow_compactions(self._health.damage is None)

    def _health_changed(self) -> None:
        server, finding = self._server, self._health.damage
        self._ports.checkpoints.is_frozen = finding is not None
        self._cluster.snapshots.withhold(finding is not None)
        self.update_compactions()
        if finding is None:
            self._refilling.cancel()
            server.machine.checkpoint_refusal = server.replica.damage = ""
        else:
            self._refilling.start(self._refills.run(finding))
        server.timers.callLater(0, server.cluster.fitness_changed)

    def _first_unarchived(self) -> int | None:
        """A repair needs the log from there on, however little space is left."""
        return None if self._health.damage is None else self._ports.archived_index() + 1

    # -- checks

    async def _scrub(self) -> None:
        schedule = self._schedule
        start, rate = schedule.begin(), schedule.bytes_per_s
        schedule.ended(await self._health.check(bytes_per_s=rate, start=start, on_position=schedule.reached))

    async def _scrub_now(self) -> CheckResult:
        self._scrubbing.cancel()
        self._schedule.begin()
        self._schedule.ended(result := await self._health.check())
        return result

    def _verify(self, env: Env, key: Any, identifier_format: str) -> Row | None:
        if key != "now":
            return None
        return {"id": key, **to_datum(self._server.fibers.wait(Deferred.fromCoroutine(self._verify_on_loop())))}

    async def _verify_on_loop(self) -> object:
        await self._runner.sleep(0)  # leaves the query's fiber
        return await self._comparisons.verify()

    async def _check_snapshot(self, rows: Path, log_index: int) -> None:
        result = await self._runner.run(CheckStorage(rows=rows, log_index=log_index, scratch=self._health.scratch))
        if result.rows is not None:
            raise Corrupt(f"{DAMAGED_SNAPSHOT}: {result.rows}")

    def _snapshot_rejected(self, reason: str) -> None:
        if suggests_damage(reason):
            self._cluster.snapshots.release()
            self._health.suspect(named_file(reason) or ANY_FILE)

    @property
    def _engine(self) -> RocksEngine:
        engine = self._server.machine.engine
        assert isinstance(engine, RocksEngine)
        return engine
