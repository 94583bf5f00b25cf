"""The leader's part of a purge: a new full backup, the deletion of older history in vaults, and the members' turn."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred

from rewinddb.backup.service.documents import BACKUPS, VAULTS, BackupJob, VaultDocument, new_backup
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.vault_tasks import mark_expired
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.history.erasure.member import PURGE_KEY, PURGES, MemberErasures, PurgeRequest
from rewinddb.history.erasure.queue_holds import holding
from rewinddb.history.erasure.request import ErasureJob
from rewinddb.history.erasure.vault_jobs import PurgeVault
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import ignore_logged_failure
from rewinddb.server.jobs.queue import SUCCESSFUL, Job

POLL_S: Final = 0.1


class PurgeRunner:
    """Call `tick` once per second. It completes a purge of which the job has ended, as after a failover."""

    def __init__(self, server: ServerContext, backups: BackupService, member: MemberErasures) -> None:
        self._documents = server.documents
        self._backups = backups
        self._member = member

    async def purge_vaults(
        self, job: Job[ErasureJob], predecessors: Mapping[str, list[str]], on_percent: Callable[[float], None]
    ) -> None:
        """Leaves only a new full backup and the log after it in every vault. Raises RewindError.

        `predecessors` has, by vault ID, the IDs of the earlier clusters that the preview has included.
        `on_percent` receives the progress of the backup.
        """
        backups, vaults = self._backups, list(self._documents.all(VAULTS).values())
        if not vaults:
            return
        # Tasks copy old backups.
        async with holding(backups.context, backups.task_queue, check=job.check_cancelled):
            job.row = replace(job.row, phase="taking a full backup")
            backup = await self._back_up(job, vaults, on_percent)
            job.row = replace(job.row, phase="deleting older history")
            for vault in vaults:
                await self._wait_for_archiving(job, vault, backup.log_index or 0)
                await self._purge(job, vault, backup, predecessors.get(vault.id, []))
            with backups.archiving_stopped():  # it may have merged deleted segments meanwhile
                for vault in vaults:
                    await self._purge(job, vault, backup, [])
        for vault in vaults:
            await job.wait_for(backups.tasks.refresh_listing(vault), keeps_running=True)

    async def request_of_members(self, log_index: int) -> None:
        request = PurgeRequest(log_index=log_index, members=sorted(self._member.names()))
        await self._documents.change(lambda catalog: [PURGES.put(catalog, PURGE_KEY, request)])

    def tick(self) -> None:
        if self._documents.is_leader() and self._documents.get(PURGES, PURGE_KEY) is not None:
            self._documents.change(self._progress_effects).addErrback(ignore_logged_failure)

    def _progress_effects(self, catalog: Catalog) -> Iterator[Effect]:
        """Records which members are done, and that the vaults have the log which the others want to delete."""
        request = PURGES.get(catalog, PURGE_KEY)
        if request is None:
            return
        states = {one: self._member.state_of(one) for one in request.members if one in self._member.names()}
        pending = [one for one, state in states.items() if state is None or state.purged_index < request.log_index]
        if not pending:
            yield PURGES.delete(PURGE_KEY)
        elif pending != request.members:
            yield PURGES.put(catalog, PURGE_KEY, replace(request, members=pending))
        needed = max((state.log_start - 1 for state in states.values() if state is not None), default=0)
        for key, vault in VAULTS.all(catalog).items():
            if vault.noted_index < needed <= (archived := self._archived_index(vault)):
                yield VAULTS.put(catalog, key, replace(vault, noted_index=archived))

    async def _back_up(
        self, job: Job[ErasureJob], vaults: Sequence[VaultDocument], on_percent: Callable[[float], None]
    ) -> BackupJob:
        queued = new_backup([vault.name for vault in vaults], self._documents.now_ms(), job.row.requested_by)
        await self._documents.change(lambda catalog: [BACKUPS.put(catalog, queued.id, queued)])
        ended: Deferred[BackupJob] = Deferred()
        self._backups.backup_queue.when_done(
            queued.id, lambda error, row=None: ended.errback(error) if error else ended.callback(row)
        )

        def report() -> None:
            if (running := self._backups.backup_queue.running) is not None and running.id == queued.id:
                on_percent(running.row.percent)
            if not ended.called:
                self._backups.launcher.call_later(POLL_S, report)

        report()
        backup = await job.wait_for(ended)
        if backup.state != SUCCESSFUL or len(backup.images) < len(vaults):
            raise RewindError(f"The new backup failed: {backup.error or '; '.join(backup.warnings or ())}")
        return backup

    async def _wait_for_archiving(self, job: Job[ErasureJob], vault: VaultDocument, log_index: int) -> None:
        """Waits for an entry after the backup, from which archiving can resume when the earlier ones are gone."""
        context, archived, until_s = self._backups.context, -1, 0.0
        while archived <= log_index:
            job.check_cancelled()
            if self._archived_index(vault) > archived:
                archived, until_s = self._archived_index(vault), context.launcher.seconds() + context.stall_s
            elif context.launcher.seconds() > until_s:
                status = self._backups.archiver.statuses.get(vault.id)
                raise RewindError(
                    f"The log is not being archived to vault {vault.name}.", status.error if status else ""
                )
            await context.sleeper.sleep(POLL_S)

    def _archived_index(self, vault: VaultDocument) -> int:
        status = self._backups.archiver.statuses.get(vault.id)
        return 0 if status is None else status.shipped_index or 0

    async def _purge(
        self, job: Job[ErasureJob], vault: VaultDocument, backup: BackupJob, predecessors: list[str]
    ) -> None:
        backups = self._backups
        ref = VaultRef(vault.access, is_known=True, cluster_id=backups.context.cluster_id)
        writer = ServerJob(backups.context.data_dir)
        request = PurgeVault(vault=ref, writer=writer, image=backup.images[0].image, predecessors=predecessors)
        deleted = await job.wait_for(backups.tasks.run(request))
        await self._documents.change(partial(mark_expired, vault.name, deleted))
