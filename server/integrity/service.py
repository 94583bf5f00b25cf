"""Makes a server check its storage for damage, record what it finds, and repair it."""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from twisted.internet.defer import Deferred

from rewinddb.model.documents import Row, to_datum
from rewinddb.model.errors import BadSetting, DiskFull, Overloaded, RewindError, StorageDamaged
from rewinddb.model.issue import Issue
from rewinddb.model.storage_findings import UNREADABLE
from rewinddb.reql.context.env import Env
from rewinddb.server.cluster.service import ClusterService
from rewinddb.server.context import ServerContext
from rewinddb.server.data.admission import WriteHold
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.integrity.check import CheckResult
from rewinddb.server.integrity.comparison import Comparisons
from rewinddb.server.integrity.condition import StorageCondition
from rewinddb.server.integrity.health import ANY_SEGMENT, StorageHealth
from rewinddb.server.integrity.history import Checkpoints, LocalHistory
from rewinddb.server.integrity.member_checks import MemberChecks
from rewinddb.server.integrity.refill import Refills
from rewinddb.server.integrity.reopening import reopen_rows
from rewinddb.server.system_tables import SystemTable
from rewinddb.server.system_tables.table import refuse_writes
from rewinddb.storage.compaction_sizes import Ranges
from rewinddb.storage.damage import SUSPICIONS
from rewinddb.storage.machine import Machine

log = logging.getLogger("rewinddb.storage")

TABLE: Final = "storage_checks"
DRAIN_S: Final = 5.0  # how long the writes in progress may delay reopening sound rows
REOPEN_RETRY_S: Final = 10.0


class IntegrityPorts(Struct, frozen=True, kw_only=True):
    """What the service needs from the packages above it.

    Attributes:
        vaults: Returns the settings of each vault.
        archived_index: Returns the last entry that all vaults are known to have, or None without a vault.
        open_rows: Opens a storage directory with compactions disabled.
        close_past_states: Closes the copies that were made from checkpoints.
    """

    checkpoints: Checkpoints
    vaults: Callable[[], list[Row]]
    archived_index: Callable[[], int | None]
    open_rows: Callable[[Path], Machine]
    close_past_states: Callable[[], None]
    stop_readers: Callable[[], None]
    on_fatal: Callable[[Exception], None]


def suspect_log() -> None:
    """Reports a failed read of the log, from any thread. The log is opened before the service exists."""
    SUSPICIONS.report(ANY_SEGMENT)


def suspect_rows(error: StorageDamaged) -> None:
    """Reports that the node has paused, because an entry could not be applied."""
    SUSPICIONS.report(error.file)


class IntegrityService:
    """Looks for damage on a running server and responds to it.

    It does nothing until `start`. A branch never calls that, since it has no source for a repair.
    """

    def __init__(
        self, server: ServerContext, cluster: ClusterService, condition: StorageCondition, ports: IntegrityPorts
    ) -> None:
        self._server = server
        self._cluster = cluster
        self._ports = ports
        self._condition = condition
        self._runner, self._schedule = condition.runner, condition.schedule
        condition.on_repaired.append(self._health_changed)
        history = LocalHistory(server, ports.checkpoints, ports.close_past_states)
        self._health = health = StorageHealth(server, condition.record, self._runner, history, self._health_changed)
        self._refills = Refills(server, cluster, history, ports.stop_readers, ports.on_fatal)
        self._checks = MemberChecks(server, health, self._runner, ports.checkpoints, self._scrub_now)
        self._comparisons = Comparisons(server, self._checks)
        self._scrubbing = BackgroundTask("the scrub", log)
        self._refilling = BackgroundTask("the refill", log)
        self._recovering = BackgroundTask("the wait for the disk", log)
        self._reopening = BackgroundTask("reopening the rows", log)
        self._reopened_index = -1
        self._background_errors = 0
        self._is_running = False

    def start(self, unreadable: StorageDamaged | None) -> None:
        """Starts watching for damage, and resumes the response to a recorded finding. Call it before Raft starts.

        `unreadable` is the error that kept the rows from opening, if the server runs on empty storage in their place.
        """
        server, health = self._server, self._health
        self._is_running = True
        SUSPICIONS.listener = partial(server.reactor.callFromThread, health.suspect)
        server.issues.add(self._comparisons.issues)
        server.system_tables.add(
            SystemTable(TABLE, lambda env, _: (), self._verify, refuse_writes(TABLE, "system table"), admin_only=True)
        )
        if unreadable is not None:
            server.node.storage_failed(unreadable)
        else:
            self.vaults_changed()
        if health.damage is not None:
            self._condition.record.try_save()
            self._health_changed()

    def stop(self) -> None:
        self._is_running = False
        SUSPICIONS.listener = lambda file: None
        for stop in (self._scrubbing.cancel, self._refilling.cancel, self._comparisons.stop, self._checks.cancel):
            stop()
        self._recovering.cancel()
        self._reopening.cancel()
        self._health.stop()

    def tick(self) -> None:
        if not self._is_running:
            return
        self._condition.record.try_save()
        self._ports.checkpoints.is_expendable = self._health.damage is not None and self._refills.source() is not None
        if self._schedule.is_due and not self._scrubbing.is_running and not self._server.node.is_paused:
            self._scrubbing.start(self._scrub)
        errors, known = self._condition.engine.sizes()["background_errors"], self._background_errors
        self._background_errors = errors
        if errors > known:
            self._condition.engine.report_background_error()
        if not self._reopening.is_running and self._should_reopen():
            self._reopening.start(self._reopen)
        self._checks.tick()
        self._comparisons.tick()

    def issues(self) -> Iterator[Issue]:
        if self._health.damage is not None:
            yield from self._health.issues(self._refills.remedy)
        else:
            yield from self._cluster.snapshots.issues()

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
        """Restarts the checks after a snapshot or a purge, so that none holds the old files or a key from them."""
        self._checks.cancel()
        self._scrubbing.cancel()
        self._schedule.restart()

    def update_compactions(self) -> None:
        """Allows compactions unless the rows are damaged: one that met the damage would stop all writes."""
        self._condition.engine.governor.allow_compactions(self._health.damage is None)

    def _health_changed(self) -> None:
        server, finding = self._server, self._health.damage
        self._ports.checkpoints.is_frozen = finding is not None
        self._cluster.snapshots.withhold(finding is not None)
        self.update_compactions()
        self._refilling.cancel()
        if finding is None:
            server.machine.checkpoint_refusal = ""
            server.replica.admission.set_damage("")
        else:
            self._refilling.start(self._refills.run, finding)
            self._recovering.cancel()
            self._recovering.start(self._health.await_recovery, finding)
        server.timers.callLater(0, server.cluster.fitness_changed)

    # -- a stopped storage engine

    def _should_reopen(self) -> bool:
        """Whether reopening the engine may let a failed log entry apply. It cannot if the entry needs a damaged row."""
        node, finding = self._server.node, self._health.damage
        if node.damage is None or node.is_refilling or node.flusher.in_progress is not None:
            return False
        if finding is None:
            return node.damage is self._health.passed_failure
        has_rows = finding.kind == UNREADABLE and self._condition.engine.directory == self._server.directory.rows
        return has_rows and node.applied_index > self._reopened_index and not self._refills.is_possible

    async def _reopen(self) -> None:
        server, health, node = self._server, self._health, self._server.node
        before, self._reopened_index = server.directory.rows, node.applied_index
        try:
            is_reopened = await reopen_rows(server, self._cluster.snapshots, self._ports.open_rows)
        except StorageDamaged as error:
            health.passed_failure = None
            health.suspect(error.file)
            raise
        except (DiskFull, OSError) as error:
            log.warning("could not reopen the rows yet: %s", error)
            self._reopened_index = -1
            await self._runner.sleep(REOPEN_RETRY_S)
        except RewindError as error:
            if health.damage is None and node.damage is not None:
                node.fail(error)  # the files are sound, so a restart can apply the log
            raise
        else:
            if is_reopened:
                health.rows_reopened(before)
                node.resume_applying()

    async def reopen_without(self, dropped: Ranges) -> None:
        """Reopens sound rows without the files within dropped ranges. Raises RewindError or OSError."""
        server, node = self._server, self._server.node
        replica, until_s = server.replica, server.reactor.seconds() + DRAIN_S
        # A paused node gives up the writes that wait for it, so their clients would get indeterminate errors.
        async with replica.admission.draining(WriteHold(), server.reactor, until_s, replica.has_unfinished_writes):
            if node.is_paused or node.is_installing or self._reopening.is_running or not self._is_running:
                raise Overloaded("The rows are being replaced.")
            node.pause_applying("This server is reopening its rows, to free the space of dropped tables.")
        before = server.directory.rows
        with self._reopening.running_here():
            try:
                await node.flusher.flush()
                if await reopen_rows(server, self._cluster.snapshots, self._ports.open_rows, dropped):
                    self._ports.stop_readers()  # their checkpoints link the dropped files
                    self._health.rows_reopened(before)
            finally:
                if self._health.damage is None:
                    node.resume_applying()

    # -- called by log retention

    def keep_from(self) -> int | None:
        """The first entry that a repair could use."""
        return None if self._health.damage is None else 0

    def required_from(self) -> int | None:
        """The first entry that must stay for a repair, however little space is left."""
        if self._health.damage is None:
            return None
        if (archived := self._ports.archived_index()) is not None:
            return archived + 1
        return 1 if self._refills.source() is None else None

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
