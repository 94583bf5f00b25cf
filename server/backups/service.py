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

from rewinddb.model.effect import Effect
from rewinddb.model.issue import Issue
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.backups.alarms import Alarms, Thresholds
from rewinddb.server.backups.archiver import (
    OK,
    REFUSED,
    STARTING,
    UNAVAILABLE,
    Archiver,
    LogState,
    Shipping,
    vault_rows,
)
from rewinddb.server.backups.checkpoints.keeper import Checkpoints
from rewinddb.server.backups.children import Children
from rewinddb.server.backups.images.image_work import ImageWork, told_backup
from rewinddb.server.backups.images.taker import ImageTaker, Source
from rewinddb.server.backups.job_queue import Job, JobQueue
from rewinddb.server.backups.pauses import Pauses
from rewinddb.server.backups.reach import Reach, issues_of, reach_of
from rewinddb.server.backups.records import BackupRecords, Lock, ignore_logged_failure, put_effect
from rewinddb.server.backups.restores.past_reader import RestorePorts
from rewinddb.server.backups.restores.restore_work import RestoreWork, told_restore
from rewinddb.server.backups.restores.writing import Store
from rewinddb.server.backups.rows import BACKUPS, RESTORES, TASKS, UNDOS, VAULTS, Row, new_task
from rewinddb.server.backups.schedules import Schedules
from rewinddb.server.backups.sharing import OtherServers
from rewinddb.server.backups.summary import Summary, VaultSummary
from rewinddb.server.backups.undo.undo_work import UndoWork, told_undo
from rewinddb.server.backups.vault_checks import VaultChecks
from rewinddb.server.backups.vault_inventory import VaultInventory
from rewinddb.server.backups.vault_work import BackupWork, told_task
from rewinddb.server.backups.writer_turn import wait_for_turn
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.shared_status import SharedStatus
from rewinddb.storage.compactions import Compactions

log = logging.getLogger("rewinddb.backup")

LOOK_EVERY_S: Final = 900.0
LOOK_AGAIN_S: Final = 10.0
CHECKING: Final = "checking"
AFTER_BACKUP: Final = "retention"  # `requested_by` of the expiry task that follows a backup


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
        source: Source,
        state: LogState,
        propose: Callable[[list[Effect]], Deferred[None]],
        lock: Lock,
        is_leader: Callable[[], bool],
        changed: Callable[[], None],
        children: Children,
        clock: LoopTimers,
        times: LogTime,
        folder: Path,
        cluster_id: str,
        version: str,
        data: Store,
        fibers: FiberPool,
        compactions: Compactions,
        kept: Checkpoints,
        log_limit: Callable[[], int],
    ) -> None:
        self._clock = clock
        self._kept = kept
        self._source = source
        self.state = state
        self.data_dir = folder.parent
        self.in_thread = deferToThread
        self.children = children
        self.records = records = BackupRecords(lambda: source.catalog, propose, is_leader, times.now_ms, changed, lock)
        self.others = OtherServers(self.data_dir)
        about = cluster_id, version, settings.stall_s
        self.work = BackupWork(records, children, Pauses(clock), deferToThread, folder, *about, times.aged_ms)
        self.archiver = Archiver(
            state,
            children,
            lambda: records.documents(VAULTS),
            self._amend_vault,
            cluster_id,
            times.now_ms,
            lambda: min(settings.max_log_bytes, log_limit()),
            settings.stall_s,
            self.others.tell_sign,
        )
        self.taker = ImageTaker(
            source,
            children,
            Pauses(clock),
            deferToThread,
            folder,
            cluster_id,
            version,
            settings.stall_s,
            settings.max_bytes_per_s,
        )
        self.images = ImageWork(self.taker, records, self.archiver, self.work.vault)
        ports = RestorePorts(data, fibers, children, compactions, Pauses(clock), settings.stall_s)
        self.restores = RestoreWork(ports, records, self.archiver, state, kept, deferToThread, folder, times.check)
        self.undos = UndoWork(ports, self.restores.past, deferToThread, folder)
        seconds = children.seconds
        self.job_queues = {
            BACKUPS: JobQueue(BACKUPS, records, seconds, self._back_up, told_backup),
            TASKS: JobQueue(TASKS, records, seconds, self._do_task, told_task),
            RESTORES: JobQueue(RESTORES, records, seconds, self.restores.restore, told_restore),
            UNDOS: JobQueue(UNDOS, records, seconds, self.undos.undo, told_undo, can_go_on=True),
        }
        self.schedules = Schedules(records)
        self.vault_inventory = VaultInventory(records, self.work.inventories)
        thresholds = Thresholds(settings.alarm_gap_s, settings.alarm_age_s)
        self.alarms = Alarms(self.archiver, records, self.vault_inventory, thresholds, self.others.seen_by)
        self.checks = VaultChecks(children, lambda: records.documents(VAULTS))
        self._looked: dict[str, tuple[float, str]] = {}  # vault ID -> (time of the last listing, state then)
        self.work.clean_up()

    # -- lifecycle

    def connect(self, cluster: Cluster, shared_status: SharedStatus) -> None:
        """Starts exchanging backup state with the other members. Must be called before the server runs."""
        self.others.connect(cluster, shared_status, self.own_summary, self.checks.found)

    def tick(self) -> None:
        """Called once per second."""
        if not self.records.is_leader():
            self.archiver.stop()
            self.work.inventories.clear()  # another server writes to the vaults now
            self._looked.clear()
        else:
            self.archiver.tick()
            self.schedules.tick()
            self._look_now_and_then()
        self.restores.tick()
        summary = None if self.records.is_leader() else self.others.summary_of_leader()
        self.checks.tick(() if summary is None else summary.vaults)
        for job_queue in self.job_queues.values():
            job_queue.tick()

    def stop(self) -> None:
        """Called at shutdown or after a fatal error."""
        for job_queue in self.job_queues.values():
            job_queue.stop()
        self.archiver.stop()
        self.children.stop()

    def keep_from(self) -> int | None:
        """Returns the first log entry that archiving still needs, or None."""
        return self.archiver.keep_from()

    def own_summary(self) -> Summary | None:
        """Computes the backup summary. Returns None unless this server leads."""
        if not self.records.is_leader():
            return None
        vaults = [self._vault_summary(shipping) for shipping in self.archiver.shippings.values()]
        reach, wanted_ms = self._own_reach(), self._kept.wanted_ms
        short = () if wanted_ms is None else issues_of(reach, self.records.now_ms(), wanted_ms)
        return Summary([*self.alarms.issues(), *short], self.vault_inventory.age_s(), vaults, reach)

    def _own_reach(self) -> Reach:
        vaults = self.records.documents(VAULTS).items()
        known = [self.vault_inventory.inventory(vault) for key, vault in vaults if self.archiver.is_followed(key)]
        catalog = self._source.catalog
        tables = ((catalog.databases_by_uuid[one.database].name, one.name) for one in catalog.tables.values())
        return reach_of(self._kept.since_ms, [inventory for inventory in known if inventory is not None], tables)

    def reach(self) -> Reach | None:
        """Returns the recovery window, or None if there is no leader."""
        summary = self.summary()
        return None if summary is None else summary.reach

    def summary(self) -> Summary | None:
        """Returns the leader's backup summary, or None if there is no leader or it has not been received yet."""
        return self.own_summary() or self.others.summary_of_leader()

    def issues(self) -> list[Issue]:
        """Returns the backup issues for `current_issues`, on any member."""
        summary = self.summary()
        return [] if summary is None else summary.issues

    def _vault_summary(self, shipping: Shipping) -> VaultSummary:
        inventory = self.vault_inventory.inventory(shipping.document)
        images = None if inventory is None else sum(not image["selection"] for image in inventory["images"])
        return VaultSummary(
            shipping.document["id"],
            shipping.name,
            shipping.document["url"],
            shipping.shown_state,
            shipping.state not in (UNAVAILABLE, REFUSED),
            self.archiver.gap_s(shipping),
            shipping.shipped_index or 0,
            shipping.bytes,
            images,
            self.vault_inventory.newest_s(shipping.document),
            shipping.label,
        )

    def backup_rows(self) -> list[Row]:
        return list(self.vault_inventory.backup_rows(self.job_queues[BACKUPS].rows()))

    def vault_rows(self) -> list[Row]:
        rows = vault_rows(self.archiver, self.records.documents(VAULTS), self.work.inventories)
        return [{**row, "servers": self._servers_of(row["id"])} for row in rows]

    def _servers_of(self, vault_id: str) -> Row:
        """Maps each other server's name to `ok`, `checking`, or the reason why it cannot write to a vault."""
        seen = self.others.seen_by(vault_id).items()
        return {server: CHECKING if error is None else error or OK for server, error in seen}

    # -- internals

    def _amend_vault(self, vault_id: str, changes: Row) -> None:
        """Stores what the archiver learned about a location, unless the vault has been pointed elsewhere since."""
        shipping = self.archiver.shippings.get(vault_id)
        if shipping is not None:
            self.records.amend(VAULTS, vault_id, changes, expected={"url": shipping.document["url"]})

    async def _back_up(self, job: Job) -> Row:
        await wait_for_turn(self.archiver, self.taker.pace, [self.work.vault(name)["id"] for name in job.row["vaults"]])
        try:
            return await self.images.back_up(job)
        finally:  # apply retention to the vaults that succeeded, or they would fill up while another keeps failing
            for image in job.row["images"]:
                self._after_new_image(self.work.vault(image["vault"]))

    async def _do_task(self, job: Job) -> Row:
        try:
            result = await self.work.do_task(job)
        finally:  # record the deletions in each vault, even if another failed
            for name, outcome in (job.row["result"] or {}).items():
                if job.row["task"] in ("expire", "delete") and not outcome["dry_run"]:
                    self._note_expired(name, outcome["images"])
        if job.row["task"] == "synthesise":
            for name in job.row["vaults"]:
                self._after_new_image(self.work.vault(name))
        return result

    def _after_new_image(self, vault: Row) -> None:
        """Queues an expiry task after a new base backup. A vault without a retention policy is only listed."""
        if not vault["retention"]:
            ensureDeferred(self.work.look(vault)).addErrback(_log_failure)
            return
        document = new_task("expire", [vault["name"]], self.records.now_ms(), AFTER_BACKUP)
        self.records.put(TASKS, document["id"], document).addErrback(_log_failure)

    def _note_expired(self, name: str, deleted: list[str]) -> None:
        """Marks the deleted base backups as expired in the rows of `backups`."""
        self.records.change(lambda: list(self._expiry_effects(name, deleted))).addErrback(ignore_logged_failure)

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
        now_s = self.children.seconds()
        for vault_id, document in self.records.documents(VAULTS).items():
            shipping = self.archiver.shippings.get(vault_id)
            if shipping is None or not document["claimed"]:
                continue
            if shipping.state == STARTING and not document["pause"]:
                continue
            looked_s, state = self._looked.get(vault_id, (0.0, ""))
            rest_s = LOOK_AGAIN_S if self._is_half_seen(vault_id, shipping) else LOOK_EVERY_S
            if state != shipping.state or now_s - looked_s >= rest_s:
                self._looked[vault_id] = (now_s, shipping.state)
                ensureDeferred(self.work.look(document)).addErrback(_log_failure)

    def _is_half_seen(self, vault_id: str, shipping: Shipping) -> bool:
        """Whether the last listing lacks the log up to the newest base backup, which has since been archived."""
        seen = self.work.inventories.get(vault_id)
        if seen is None or not seen["images"]:
            return False
        newest: int = max(image["log_index"] for image in seen["images"])
        return (seen["log"]["last_index"] or 0) < newest <= (shipping.shipped_index or 0)


def _log_failure(failure: Any) -> None:
    log.error("a chore of backups failed: %s", failure.getTraceback())
