"""The backup service, which coordinates vaults, jobs, schedules and issues.

It never blocks queries: slow work runs in child processes or threads, and state is committed through the log. It runs
on the leader, which may delegate base backups to other members.

    rows in system tables ──► documents in the log ──► jobs ──► child processes, also on other members ──► vaults
                                                   └─► archiver (log) ──► a child process per vault ──► vault
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.service.archiver import (
    OK,
    REFUSED,
    STARTING,
    UNAVAILABLE,
    Archiver,
    ArchiveStatus,
    LogState,
    vault_rows,
)
from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.backup.service.images.backup_runner import BackupRunner, describe_backup
from rewinddb.backup.service.images.local_capture import CaptureContext, CheckpointSource
from rewinddb.backup.service.issues import BackupIssues, IssueThresholds
from rewinddb.backup.service.lease_wait import wait_for_lease
from rewinddb.backup.service.peers import BackupPeers
from rewinddb.backup.service.recovery_window import RecoveryWindow, compute_recovery_window, recovery_window_issues
from rewinddb.backup.service.restore.restore_runner import RestoreRunner, restore_log_event
from rewinddb.backup.service.restore.row_receiver import RestorePorts
from rewinddb.backup.service.restore.writing import PipelinedData
from rewinddb.backup.service.scheduler import BackupScheduler
from rewinddb.backup.service.summary import BackupSummary, VaultSummary
from rewinddb.backup.service.undo.undo_runner import UndoRunner, undo_log_event
from rewinddb.backup.service.untyped_rows import BACKUPS, RESTORES, TASKS, UNDOS, VAULTS, Row, new_task
from rewinddb.backup.service.vault_checks import VaultChecks
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.service.vault_tasks import VaultTaskRunner, describe_task
from rewinddb.model.effect import Effect
from rewinddb.model.issue import Issue
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.jobs.documents import Lock, SystemDocuments, ignore_logged_failure, put_effect
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.server.jobs.untyped_queue import Job, JobQueue
from rewinddb.storage.compactions import Compactions

log = logging.getLogger("rewinddb.backup")

LIST_INTERVAL_S: Final = 900.0
LIST_RETRY_S: Final = 10.0
CHECKING: Final = "checking"
RETENTION_USER: Final = "retention"  # `requested_by` of the expiry task that follows a backup


@dataclass(frozen=True, slots=True)
class BackupSettings:
    """The values of the settings section `backup`."""

    max_log_bytes: int
    max_bytes_per_s: int
    stall_s: float
    alarm_gap_s: float
    alarm_age_s: float


class BackupService:
    """The backup service. Call `tick` once per second on the reactor thread.

    Args:
        data: the store that restores write to, in `fibers`, with `compactions` paused.
        log_limit: returns how many bytes of log the disk has room for.
    """

    def __init__(
        self,
        settings: BackupSettings,
        source: CheckpointSource,
        state: LogState,
        propose: Callable[[list[Effect]], Deferred[None]],
        lock: Lock,
        is_leader: Callable[[], bool],
        changed: Callable[[], None],
        launcher: WorkerLauncher,
        clock: LoopTimers,
        times: LogTime,
        folder: Path,
        cluster_id: str,
        version: str,
        data: PipelinedData,
        fibers: FiberPool,
        compactions: Compactions,
        kept: CheckpointManager,
        log_limit: Callable[[], int],
    ) -> None:
        self._clock = clock
        self._kept = kept
        self._source = source
        self.state = state
        self.data_dir = folder.parent
        self.in_thread = deferToThread
        self.launcher = launcher
        self.records = records = SystemDocuments(
            lambda: source.catalog, propose, is_leader, times.now_ms, changed, lock
        )
        self.peers = BackupPeers(self.data_dir)
        about = cluster_id, version, settings.stall_s
        self.vault_tasks = VaultTaskRunner(
            records, launcher, Sleeper(clock), deferToThread, folder, *about, times.retention_ms
        )
        self.archiver = Archiver(
            state,
            launcher,
            lambda: records.documents(VAULTS),
            self._amend_vault,
            cluster_id,
            times.now_ms,
            lambda: min(settings.max_log_bytes, log_limit()),
            settings.stall_s,
            self.peers.broadcast_token,
        )
        self.taker = CaptureContext(
            source,
            launcher,
            Sleeper(clock),
            deferToThread,
            folder,
            cluster_id,
            version,
            settings.stall_s,
            settings.max_bytes_per_s,
        )
        self.images = BackupRunner(self.taker, records, self.archiver, self.vault_tasks.vault)
        ports = RestorePorts(data, fibers, launcher, compactions, Sleeper(clock), settings.stall_s)
        self.restores = RestoreRunner(ports, records, self.archiver, state, kept, deferToThread, folder, times.check)
        self.undos = UndoRunner(ports, self.restores.past, deferToThread, folder)
        seconds = launcher.seconds
        self.job_queues = {
            BACKUPS: JobQueue(BACKUPS, records, seconds, self._back_up, describe_backup),
            TASKS: JobQueue(TASKS, records, seconds, self._do_task, describe_task),
            RESTORES: JobQueue(RESTORES, records, seconds, self.restores.restore, restore_log_event),
            UNDOS: JobQueue(UNDOS, records, seconds, self.undos.undo, undo_log_event, is_resumable=True),
        }
        self.schedules = BackupScheduler(records)
        self.vault_inventory = VaultInventory(records, self.vault_tasks.inventories)
        thresholds = IssueThresholds(settings.alarm_gap_s, settings.alarm_age_s)
        self.backup_issues = BackupIssues(
            self.archiver, records, self.vault_inventory, thresholds, self.peers.access_errors
        )
        self.checks = VaultChecks(launcher, lambda: records.documents(VAULTS))
        self._looked: dict[str, tuple[float, str]] = {}  # vault ID -> (time of the last listing, state then)
        self.vault_tasks.clean_up()

    # -- lifecycle

    def connect(self, cluster: Cluster, shared_status: SharedStatus) -> None:
        """Starts exchanging backup state with the other members. Must be called before the server runs."""
        self.peers.connect(cluster, shared_status, self.local_summary, self.checks.found)

    def tick(self) -> None:
        """Called once per second."""
        if not self.records.is_leader():
            self.archiver.stop()
            self.vault_tasks.inventories.clear()  # another server writes to the vaults now
            self._looked.clear()
        else:
            self.archiver.tick()
            self.schedules.tick()
            self._look_now_and_then()
        self.restores.tick()
        summary = None if self.records.is_leader() else self.peers.summary_of_leader()
        self.checks.tick(() if summary is None else summary.vaults)
        for job_queue in self.job_queues.values():
            job_queue.tick()

    def stop(self) -> None:
        """Called at shutdown or after a fatal error."""
        for job_queue in self.job_queues.values():
            job_queue.stop()
        self.archiver.stop()
        self.launcher.stop()

    def keep_from(self) -> int | None:
        """Returns the first log entry that archiving still needs, or None."""
        return self.archiver.keep_from()

    def local_summary(self) -> BackupSummary | None:
        """Computes the backup summary. Returns None unless this server leads."""
        if not self.records.is_leader():
            return None
        vaults = [self._vault_summary(status) for status in self.archiver.statuses.values()]
        reach, wanted_ms = self._own_reach(), self._kept.desired_since_ms
        short = () if wanted_ms is None else recovery_window_issues(reach, self.records.now_ms(), wanted_ms)
        return BackupSummary([*self.backup_issues.issues(), *short], self.vault_inventory.age_s(), vaults, reach)

    def _own_reach(self) -> RecoveryWindow:
        vaults = self.records.documents(VAULTS).items()
        known = [self.vault_inventory.inventory(vault) for key, vault in vaults if self.archiver.is_contiguous(key)]
        catalog = self._source.catalog
        tables = ((catalog.databases_by_uuid[one.database].name, one.name) for one in catalog.tables.values())
        return compute_recovery_window(
            self._kept.since_ms, [inventory for inventory in known if inventory is not None], tables
        )

    def reach(self) -> RecoveryWindow | None:
        """Returns the recovery window, or None if there is no leader."""
        summary = self.summary()
        return None if summary is None else summary.reach

    def summary(self) -> BackupSummary | None:
        """Returns the leader's backup summary, or None if there is no leader or it has not been received yet."""
        return self.local_summary() or self.peers.summary_of_leader()

    def issues(self) -> list[Issue]:
        """Returns the backup issues for `current_issues`, on any member."""
        summary = self.summary()
        return [] if summary is None else summary.issues

    def _vault_summary(self, status: ArchiveStatus) -> VaultSummary:
        inventory = self.vault_inventory.inventory(status.document)
        images = None if inventory is None else sum(not image["selection"] for image in inventory["images"])
        return VaultSummary(
            status.document["id"],
            status.name,
            status.document["url"],
            status.display_state,
            status.state not in (UNAVAILABLE, REFUSED),
            self.archiver.gap_s(status),
            status.shipped_index or 0,
            status.bytes,
            images,
            self.vault_inventory.newest_s(status.document),
            status.label,
        )

    def backup_rows(self) -> list[Row]:
        return list(self.vault_inventory.backup_rows(self.job_queues[BACKUPS].rows()))

    def vault_rows(self) -> list[Row]:
        rows = vault_rows(self.archiver, self.records.documents(VAULTS), self.vault_tasks.inventories)
        return [{**row, "servers": self._servers_of(row["id"])} for row in rows]

    def _servers_of(self, vault_id: str) -> Row:
        """Maps each other server's name to `ok`, `checking`, or the reason why it cannot write to a vault."""
        seen = self.peers.access_errors(vault_id).items()
        return {server: CHECKING if error is None else error or OK for server, error in seen}

    # -- internals

    def _amend_vault(self, vault_id: str, changes: Row) -> None:
        """Stores what the archiver learned about a location, unless the vault has been pointed elsewhere since."""
        status = self.archiver.statuses.get(vault_id)
        if status is not None:
            self.records.amend(VAULTS, vault_id, changes, expected={"url": status.document["url"]})

    async def _back_up(self, job: Job) -> Row:
        await wait_for_lease(
            self.archiver, self.taker.sleeper, [self.vault_tasks.vault(name)["id"] for name in job.row["vaults"]]
        )
        try:
            return await self.images.back_up(job)
        finally:  # apply retention to the vaults that succeeded, or they would fill up while another keeps failing
            for image in job.row["images"]:
                self._after_new_image(self.vault_tasks.vault(image["vault"]))

    async def _do_task(self, job: Job) -> Row:
        try:
            result = await self.vault_tasks.run_task(job)
        finally:  # record the deletions in each vault, even if another failed
            for name, outcome in (job.row["result"] or {}).items():
                if job.row["task"] in ("expire", "delete") and not outcome["dry_run"]:
                    self._note_expired(name, outcome["images"])
        if job.row["task"] == "synthesise":
            for name in job.row["vaults"]:
                self._after_new_image(self.vault_tasks.vault(name))
        return result

    def _after_new_image(self, vault: Row) -> None:
        """Queues an expiry task after a new base backup. A vault without a retention policy is only listed."""
        if not vault["retention"]:
            ensureDeferred(self.vault_tasks.look(vault)).addErrback(_log_failure)
            return
        document = new_task("expire", [vault["name"]], self.records.now_ms(), RETENTION_USER)
        self.records.put(TASKS, document["id"], document).addErrback(_log_failure)

    def _note_expired(self, name: str, deleted: list[str]) -> None:
        """Marks the deleted base backups as expired in the rows of `backups`."""
        self.records.change(lambda catalog: self._expiry_effects(name, deleted)).addErrback(ignore_logged_failure)

    def _expiry_effects(self, name: str, deleted: list[str]) -> Iterator[Effect]:
        for key, row in self.records.documents(BACKUPS).items():
            gone = [image["vault"] == name and image["image"] in deleted for image in row["images"]]
            if any(gone):
                images = [
                    {**image, "expired": True} if is_gone else image
                    for image, is_gone in zip(row["images"], gone, strict=True)
                ]
                yield put_effect(BACKUPS, key, {**row, "images": images})

    def _look_now_and_then(self) -> None:
        """Lists each vault periodically, immediately when its state changes, and sooner if `_is_half_seen`."""
        now_s = self.launcher.seconds()
        for vault_id, document in self.records.documents(VAULTS).items():
            status = self.archiver.statuses.get(vault_id)
            if status is None or not document["claimed"]:
                continue
            if status.state == STARTING and not document["pause"]:
                continue
            looked_s, state = self._looked.get(vault_id, (0.0, ""))
            rest_s = LIST_RETRY_S if self._is_half_seen(vault_id, status) else LIST_INTERVAL_S
            if state != status.state or now_s - looked_s >= rest_s:
                self._looked[vault_id] = (now_s, status.state)
                ensureDeferred(self.vault_tasks.look(document)).addErrback(_log_failure)

    def _is_half_seen(self, vault_id: str, status: ArchiveStatus) -> bool:
        """Whether the last listing lacks the log up to the newest base backup, which has since been archived."""
        seen = self.vault_tasks.inventories.get(vault_id)
        if seen is None or not seen["images"]:
            return False
        newest: int = max(image["log_index"] for image in seen["images"])
        return (seen["log"]["last_index"] or 0) < newest <= (status.shipped_index or 0)


def _log_failure(failure: Any) -> None:
    log.error("a chore of backups failed: %s", failure.getTraceback())
