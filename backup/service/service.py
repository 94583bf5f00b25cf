"""The backup service, which coordinates vaults, jobs, schedules and issues.

It never blocks queries: slow work runs in worker processes or threads, and state is committed through the log. It runs
on the leader, which may delegate base backups to other members.

    rows in system tables ──► documents in the log ──► jobs ──► workers, also on other members ──► vaults
                                                   └─► archiver ──► one worker per vault ──► vault
"""

import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.service import archiver
from rewinddb.backup.service.checkpoints.key_filters import KeyFilterUpdater, LogExtent
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import BACKUPS, TASKS, VAULTS, BackupJob, VaultDocument
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.backup.service.images.backup_runner import BackupRunner, describe_backup
from rewinddb.backup.service.images.delegation import Delegation
from rewinddb.backup.service.images.local_capture import ServerData
from rewinddb.backup.service.images.remote_requests import ImageRequestHandler
from rewinddb.backup.service.issues import BackupIssues
from rewinddb.backup.service.last_checks import last_check, restore_problem
from rewinddb.backup.service.peer_log import PeerLog
from rewinddb.backup.service.peers import BackupPeers
from rewinddb.backup.service.recovery_window import RecoveryWindow, compute_recovery_window, recovery_window_issues
from rewinddb.backup.service.replicated_source import ReplicatedSource
from rewinddb.backup.service.scheduler import BackupScheduler
from rewinddb.backup.service.summary import BackupSummary, VaultSummary
from rewinddb.backup.service.vault_checks import VaultChecks
from rewinddb.backup.service.vault_inventory import VaultInventory, VaultStatus, listing_interval_s
from rewinddb.backup.service.vault_progress import VaultProgress
from rewinddb.backup.service.vault_tasks import VaultTaskRunner, describe_task
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.documents import Collection
from rewinddb.model.issue import Issue
from rewinddb.reql.context.env import Env
from rewinddb.server import VERSION
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.control_messages import Control
from rewinddb.server.cluster.shared_status import SharedStatus
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import LogEvent
from rewinddb.server.jobs.queue import Job, JobDocument, JobQueue, Work
from rewinddb.server.jobs.sleeper import Sleeper

LIST_RETRY_S: Final = 10.0
MISSING_RETRY_S: Final = 60.0
CHECKING: Final = "checking"


class BackupService:
    """The backup service. Call `tick` once per second on the reactor thread.

    Args:
        log_limit: returns how many bytes of log the disk has room for.
        in_thread: calls a blocking function in a thread.
    """

    def __init__(
        self,
        server: ServerContext,
        *,
        checkpoints: CheckpointManager,
        log_limit: Callable[[], int],
        in_thread: Callable[..., Deferred[Any]] = deferToThread,
    ) -> None:
        settings = server.settings.backup
        self.documents = documents = server.documents
        self.launcher = launcher = server.launcher
        self.context = context = BackupContext(
            documents=documents,
            launcher=launcher,
            sleeper=Sleeper(server.timers),
            in_thread=in_thread,
            data_dir=server.directory.path,
            cluster_id=server.directory.identity.cluster_id,
            server_version=VERSION,
            stall_s=settings.stall_timeout_ms / 1000,
            max_bytes_per_s=settings.max_bytes_per_second,
            max_incrementals=settings.max_incremental_backups,
        )
        shutil.rmtree(context.work_dir, ignore_errors=True)  # the scratch files of an earlier process
        self.state = archiver.LogState(server.node, server.log_store)
        self.peers = BackupPeers(context.data_dir)
        self.archiver = archiver.Archiver(
            context,
            self.state,
            log_limit=lambda: min(settings.max_log_bytes, log_limit()),
            on_token=self.peers.broadcast_token,
        )
        self.progress = VaultProgress(context, self.archiver, lambda: self._is_begun and not self._is_archiving_stopped)
        self.inventory = VaultInventory(documents)
        self.scheduler = BackupScheduler(documents)
        self.backup_issues = BackupIssues(
            documents,
            self.archiver,
            self.inventory,
            data_dir=context.data_dir,
            max_gap_s=settings.alarm_gap_ms / 1000,
            max_age_s=settings.alarm_age_ms / 1000,
            access_errors=self.peers.access_errors,
        )
        self._checkpoints = checkpoints
        self._source = ServerData(server.machine, server.log_store, in_thread, checkpoints.retained)
        self._backups = BackupRunner(context, self._source, self.archiver)
        self.tasks = VaultTaskRunner(context, self.inventory, self.archiver.statuses, server.log_time.retention_ms)
        self._log_store = server.log_store
        self.key_filters = KeyFilterUpdater(launcher)
        self._checks = VaultChecks(launcher, documents)
        # Read on the leader.
        self.issue_sources: list[Callable[[], Iterable[Issue]]] = [self.backup_issues.issues, self.scheduler.issues]
        self.check_resume: Callable[[Env, VaultDocument], None] | None = None  # raises if it may not be resumed
        self.replicated: ReplicatedSource | None = None
        self._is_begun = self._is_archiving_stopped = False
        self._image_requests: ImageRequestHandler | None = None
        self._listed: dict[str, tuple[float, object]] = {}  # vault ID -> (time of the last listing, state then)

        self.history = HistoryReader(
            documents=documents,
            launcher=launcher,
            archiver=self.archiver,
            state=self.state,
            checkpoints=checkpoints,
            sleeper=context.sleeper,
            scratch_dir=context.work_dir,
            check_time=server.log_time.check,
            is_branch=checkpoints.is_branch,
        )
        self.backup_queue = self._queue(BACKUPS, self._back_up, describe_backup, self._recover_backup)
        self.task_queue = self._queue(TASKS, self.tasks.run_task, describe_task, self.tasks.recover)

    def _queue[T: JobDocument](
        self, jobs: Collection[T], work: Work[T], describe: Callable[[T], LogEvent], recover: Work[T]
    ) -> JobQueue[T]:
        seconds = self.launcher.seconds
        return JobQueue(jobs, self.documents, seconds=seconds, work=work, describe=describe, recover=recover)

    # -- lifecycle

    def connect(self, cluster: Cluster, shared_status: SharedStatus) -> None:
        """Starts exchanging state and base backup requests with the other members."""
        seconds = self.launcher.seconds
        self.peers.connect(cluster, shared_status, self.local_summary, self._checks.results)
        self.archiver.peer_log = PeerLog(
            cluster, self._log_store, lambda: self.state.archivable_index, self.context.sleeper, seconds
        )
        self._backups.set_servers(lambda: cluster.name, Delegation(cluster, self.context.sleeper, seconds).servers)
        self._image_requests = ImageRequestHandler(self.context, self._source, cluster.send, lambda: cluster.leader_id)
        cluster.add_handler(Control.IMAGE_REQUEST, self._image_requests.on_message)

    def connect_source(self, replicated: ReplicatedSource) -> None:
        self.replicated = self._backups.replicated = replicated

    def begin(self) -> None:
        """Called when startup has written its entries. Nothing is archived before, since they may move the vaults."""
        self._is_begun = True

    def tick(self) -> None:
        self.peers.merge_tokens()
        summary = None if self.documents.is_leader() else self.peers.summary_of_leader()
        self.progress.record(() if summary is None else summary.vaults)
        if self.documents.is_leader():
            if not self._is_archiving_stopped:
                self.archiver.tick()
            if self.context.succession.is_current:
                self.scheduler.tick()
            self._list_vaults_if_due()
        else:
            self.archiver.stop()
            self.inventory.clear()  # another server writes to the vaults now
            self._listed.clear()
        self._update_key_filters()
        self._checks.tick(() if summary is None else summary.vaults)
        if self._image_requests is not None:
            self._image_requests.tick()

    def stop(self) -> None:
        """Called at shutdown or after a fatal error. Kills all workers of this server."""
        if self._image_requests is not None:
            self._image_requests.stop()
        self.archiver.stop()
        self.launcher.stop()

    @contextmanager
    def archiving_stopped(self) -> Iterator[None]:
        """Ends the archiver's workers, and starts new ones after the block. The WAL is retained meanwhile."""
        self.archiver.stop()
        self._is_archiving_stopped = True
        try:
            yield
        finally:
            self._is_archiving_stopped = False
            self.tick()

    def keep_from(self) -> int | None:
        """Returns the first log entry that archiving still needs, or None."""
        return self.archiver.keep_from()

    # -- status

    def summary(self) -> BackupSummary | None:
        """Returns the leader's backup summary, or None if there is no leader or it has not been received yet."""
        return self.local_summary() or self.peers.summary_of_leader()

    def local_summary(self) -> BackupSummary | None:
        """Computes the backup summary. Returns None unless this server leads."""
        if not self.documents.is_leader():
            return None
        vaults = [self._vault_summary(status) for status in self.archiver.statuses.values()]
        issues, window = [issue for source in self.issue_sources for issue in source()], self._local_recovery_window()
        if (desired_ms := self._checkpoints.desired_since_ms) is not None:
            issues += recovery_window_issues(
                window, self.documents.now_ms(), desired_ms, self._checkpoints.start_reason
            )
        return BackupSummary(issues, self.inventory.age_s(), vaults, window)

    def recovery_window(self) -> RecoveryWindow | None:
        """Returns None if there is no leader."""
        summary = self.summary()
        return None if summary is None else summary.reach

    def is_recoverable(self, name: str, time_ms: int) -> bool:
        """Whether the leader's history has a table or database at a time, or may have it."""
        catalog = self.documents.catalog()
        if any(name in (kept.name, kept.database_name) for kept in catalog.kept.values()):
            return True
        is_unknown = any(self.inventory.listing(vault) is None for vault in VAULTS.all(catalog).values())
        return is_unknown or self._log_store.first_index() == 1 or self._local_recovery_window().covers(name, time_ms)

    def replication_gaps(self, since_ms: int) -> list[GapReport]:
        return [] if self.replicated is None else self.replicated.gaps(since_ms)

    def issues(self) -> list[Issue]:
        """Returns the backup issues for `current_issues`, on any member."""
        summary = self.summary()
        return [] if summary is None else summary.issues

    def vault_status(self, vault_id: str) -> VaultStatus:
        status, errors = self.archiver.statuses.get(vault_id), self.peers.access_errors(vault_id)
        protection = self.inventory.protection(vault_id, self.context.data_dir)
        vault, tasks = self.documents.all(VAULTS)[vault_id], self.documents.all(TASKS).values()
        listing, now_ms = self.inventory.listing(vault), self.documents.now_ms()
        drill, verification = (last_check(kind, vault, listing, tasks, now_ms) for kind in ("drill", "verify"))
        return VaultStatus(
            last_drill=drill,
            last_verification=verification,
            restore_problem=restore_problem(listing, drill, verification),
            state=archiver.STARTING if status is None else self._shown_state(status),
            error=None if status is None else status.error or None,
            gap=None if status is None else round(self.archiver.gap_s(status), 3),
            shipped_index=None if status is None else status.shipped_index,
            inventory=self.inventory.of(vault_id),
            storage=protection.storage,
            storage_warning=protection.warning,
            servers={server: CHECKING if error is None else error or archiver.OK for server, error in errors.items()},
        )

    def _shown_state(self, status: archiver.ArchiveStatus) -> str:
        """A vault is `ok` only once it can restore."""
        if status.display_state != archiver.OK or not self.inventory.lacks_base(status.document):
            return status.display_state
        return archiver.STARTING if self.inventory.listing(status.document) is None else archiver.AWAITING_BACKUP

    def _local_recovery_window(self) -> RecoveryWindow:
        catalog = self.documents.catalog()
        vaults = [vault for vault in VAULTS.all(catalog).values() if self.archiver.is_contiguous(vault.id)]
        listings = filter(None, map(self.inventory.listing, vaults))
        tables = ((catalog.database_name(table), table.name) for table in catalog.tables.values())
        return compute_recovery_window(self._checkpoints.since_ms, listings, tables)

    def _vault_summary(self, status: archiver.ArchiveStatus) -> VaultSummary:
        vault, listing = status.document, self.inventory.listing(status.document)
        return VaultSummary(
            vault_id=vault.id,
            name=vault.name,
            url=vault.url,
            state=self._shown_state(status),
            is_up=status.state not in (archiver.UNAVAILABLE, archiver.REFUSED),
            gap_s=self.archiver.gap_s(status),
            shipped_index=status.shipped_index or 0,
            shipped_bytes=status.bytes,
            images=None if listing is None else sum(not image.selection for image in listing.images),
            newest_s=self.inventory.newest_s(vault),
            label=status.label,
        )

    # -- internals

    async def _back_up(self, job: Job[BackupJob]) -> BackupJob:
        return await self._with_retention(job, self._backups.back_up)

    async def _recover_backup(self, job: Job[BackupJob]) -> BackupJob:
        if self._image_requests is not None:
            self._image_requests.tick()  # abandons this backup, if this server was taking it for the former leader
        return await self._with_retention(job, self._backups.recover)

    async def _with_retention(self, job: Job[BackupJob], work: Work[BackupJob]) -> BackupJob:
        try:
            return await work(job)
        finally:  # apply retention to the vaults that succeeded, or they would fill up while another keeps failing
            locations = {(vault.name, vault.url) for vault in self.documents.all(VAULTS).values()}
            for image in job.row.images:
                if (image.vault, image.url) in locations:  # unless it was removed or moved meanwhile
                    self.tasks.after_new_image(image.vault)

    def _update_key_filters(self) -> None:
        oldest, segments = self._checkpoints.oldest, self._log_store.segments
        if segments:
            first = self.state.first_index if oldest is None else oldest.log_index
            extent = LogExtent(first, self.state.archivable_index, segments[-1].number, segments[-1].end)
            if self.key_filters.is_due(extent):
                self.key_filters.start(extent, self.history.current_log())

    def _list_vaults_if_due(self) -> None:
        """Lists each vault periodically, and immediately when its state or location changes or it gets a policy."""
        now_s = self.launcher.seconds()
        for status in self.archiver.statuses.values():
            vault = status.document
            if not vault.claimed or status.display_state == archiver.STARTING:
                continue
            listed_s, state = self._listed.get(vault.id, (0.0, ""))
            current = (status.state, bool(vault.retention), vault.url, vault.added_s)
            if state != current or now_s - listed_s >= self._listing_interval_s(status):
                self._listed[vault.id] = (now_s, current)
                self.tasks.list_in_background(vault)

    def _listing_interval_s(self, status: archiver.ArchiveStatus) -> float:
        if self.inventory.is_missing(status.document) and status.state != archiver.UNAVAILABLE:
            return MISSING_RETRY_S  # no archiver will report its return
        is_unlisted = status.state == archiver.OK and self.inventory.listing(status.document) is None
        if is_unlisted or self._is_listing_behind(status):
            return LIST_RETRY_S
        return listing_interval_s(self.inventory.listing(status.document))

    def _is_listing_behind(self, status: archiver.ArchiveStatus) -> bool:
        """Whether the last listing lacks the log up to the newest base backup, which has since been archived."""
        listing = self.inventory.listing(status.document)
        if listing is None or not listing.images:
            return False
        newest = max(image.log_index for image in listing.images)
        return (listing.log.last_index or 0) < newest <= (status.shipped_index or 0)
