"""Runs vault tasks (verify, drill, expire, copy and others) in worker processes, and keeps the listings current.

A task runs on each of its vaults in three steps: its kind (`task_kinds`) names the work, a worker does it, and the
catalog is brought up to date with the result. The vault is then listed again.
"""

import logging
import secrets
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final, Never

from msgspec import UNSET
from twisted.internet.defer import ensureDeferred
from twisted.python.failure import Failure

from rewinddb.backup.service.archiver import OK, STARTING, ArchiveStatus
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import (
    BACKUPS,
    TASKS,
    VAULTS,
    BackupJob,
    StoredImage,
    TaskJob,
    VaultDocument,
    change_images,
    find_vault,
    new_task,
)
from rewinddb.backup.service.promised_images import change_holds, forget_images, promised_images
from rewinddb.backup.service.task_kinds import KINDS, RecoveryFile, TaskInput, TaskKind
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.service.vault_probe import kill_if_vault_hangs
from rewinddb.backup.vault_requests import (
    FindDeleted,
    ListVault,
    VaultRequest,
)
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultMissing, VaultRef
from rewinddb.backup.vaults.format.vault_contents import limit_advice, manifest_name
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.documents import LogEvent, ignore_logged_failure
from rewinddb.server.jobs.launcher import Worker, WorkerFailed, wait_unless_stalled
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import INTERRUPTED, RUNNING, SUCCESSFUL, Interrupted, Job

log = logging.getLogger("rewinddb.backup")

POLL_S: Final = 0.2
RETENTION_USER: Final = "retention"  # `requested_by` of the expiry task that follows a backup


@dataclass(eq=False, repr=False)
class VaultTaskRunner:
    """Runs the jobs of `backup_tasks`. `retention_ms` is the clock by which backups age."""

    context: BackupContext
    inventory: VaultInventory
    statuses: Mapping[str, ArchiveStatus]
    retention_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._documents = self.context.documents
        self.recovery_file: RecoveryFile | None = None

    async def recover(self, job: Job[TaskJob]) -> TaskJob:
        """Completes an interrupted task that may have changed a vault. A schedule starts its own tasks again."""
        if not job.row.changes_vaults or job.row.schedule:
            raise Interrupted(INTERRUPTED)
        try:
            return await self.run_task(job, is_repeated=True)
        except RewindError as error:
            raise Interrupted(f"{INTERRUPTED} Repeating it failed: {error}") from error

    async def run_task(self, job: Job[TaskJob], is_repeated: bool = False) -> TaskJob:
        """Runs a task on each of its vaults in turn. Failures are reported after all have been tried."""
        if (kind := KINDS.get(job.row.task)) is None:
            raise RewindError(f"The task `{job.row.task}` is unknown.")
        return await self._run_on_vaults(job, kind, is_repeated=is_repeated)

    def after_new_image(self, vault_name: str) -> None:
        """Queues an expiry task after a new base backup. A vault without a retention policy is only listed."""
        vault = self._vault(vault_name)
        if not vault.retention:
            self.list_in_background(vault)
            return
        task = new_task("expire", [vault.name], self._documents.now_ms(), RETENTION_USER)
        self._documents.change(lambda catalog: [TASKS.put(catalog, task.id, task)]).addErrback(ignore_logged_failure)

    def list_in_background(self, vault: VaultDocument) -> None:
        def log_failure(failure: Failure) -> None:
            log.error("could not list vault %s: %s", vault.name, failure.getTraceback())

        ensureDeferred(self.refresh_listing(vault)).addErrback(log_failure)

    # -- internals

    def _vault(self, name: str) -> VaultDocument:
        return find_vault(self._documents.catalog(), name)

    def _owned_ref(self, vault: VaultDocument) -> VaultRef:
        return VaultRef(vault.access, vault.claimed, self.context.cluster_id)

    async def _already_deleted(self, task: TaskJob, vault: VaultDocument) -> list[str]:
        """Returns the base backups that the first attempt deleted. A named one counts if it is gone."""
        written = [
            image.image
            for backup in self._documents.all(BACKUPS).values()
            for image in backup.images
            if (image.vault, image.url) == (vault.name, vault.url)
            and (image.image in task.images if task.images else not image.expired)
        ]
        if not task.images:
            return await self.run(FindDeleted(vault=self._owned_ref(vault), images=written))
        listing = await self.run(ListVault(vault=self._owned_ref(vault)))
        stored = {manifest_name(image.image) for image in listing.images} | {one.name for one in listing.damaged}
        return [image for image in written if manifest_name(image) not in stored]

    async def _run_on_vaults[ResultT](
        self, job: Job[TaskJob], kind: TaskKind[ResultT], *, is_repeated: bool
    ) -> TaskJob:
        results: dict[str, ResultT] = {}
        failures: list[str] = []
        for name in job.row.vaults:
            where = f"from vault {name} to vault {job.row.to}" if kind.has_destination else f"in vault {name}"
            try:
                vault = self._vault(name)
                may_have_deleted = is_repeated and kind.deletes
                deleted = await job.wait_for(self._already_deleted(job.row, vault)) if may_have_deleted else []
                result = await self._run_on_vault(job, kind, vault, deleted)
            except RewindError as error:
                job.check_cancelled()
                failures.append(f"{where}: {error}")
                continue
            results[name], problems = result, kind.problems(result)
            problems[:] = [limit_advice(problem, name) for problem in problems]  # this changes the result too
            job.row = replace(job.row, result=to_datum(results))
            if problems:
                count = f"{len(problems)} problems, the first" if problems[1:] else "1 problem"
                failures.append(f"{where}: {count}: {problems[0]}")
            elif problem := kind.broken_promise(vault, self.inventory):
                failures.append(f"{where}: {problem}")
        if kind.proves_recovery and self.recovery_file is not None:
            failures += filter(None, [await job.wait_for(self.recovery_file.find_problem(job.row.vaults))])
        if failures:
            raise RewindError("; ".join(failures))
        _check_images_found(job.row, {image for one in results.values() for image in kind.found_images(one)})
        for name, result in results.items():
            if kind.has_new_image(result):
                self.after_new_image(name)
        return replace(job.row, phase=None, rows=sum(map(kind.row_count, results.values())))

    async def _run_on_vault[ResultT](
        self, job: Job[TaskJob], kind: TaskKind[ResultT], vault: VaultDocument, deleted: list[str]
    ) -> ResultT:
        def on_progress(report: Progress) -> None:
            if report.phase is not None:
                job.row = replace(job.row, phase=f"{report.phase} of {vault.name}")
            job.progress(report.percent or 0.0, report.rows, report.bytes)

        target = self._vault(job.row.to) if kind.has_destination and job.row.to else None
        if target is not None:
            await self._wait_for_archivers(job, vault, target)
        job.check_cancelled()
        began_ms, scratch = self._documents.now_ms(), self.context.work_dir / f"scratch-{secrets.token_hex(6)}"
        self.context.work_dir.mkdir(parents=True, exist_ok=True)
        lost = [
            one.image for one in self.inventory.vanished(vault) if one.image in job.row.images and kind.gives_up(one)
        ]
        given = TaskInput(
            task=job.row,
            vault=vault,
            ref=self._owned_ref(vault),
            destination=None if target is None else self._owned_ref(self._vault(target.name)),  # it may be claimed now
            writer=ServerJob(self.context.data_dir),
            scratch=scratch,
            images=[image for image in job.row.images if image not in deleted],
            skip_missing=len(job.row.vaults) > 1 or bool(lost),
            now_ms=self.retention_ms(),
            running_since_ms=self._running_since_ms(),
            server_version=self.context.server_version,
            recovery_file=self.recovery_file,
        )
        worker = self.context.launcher.start(kind.request(given), on_progress=on_progress)
        job.on_cancel = worker.kill
        try:
            result = kind.with_unreported(await self.wait_for(worker), deleted, lost)
        finally:
            job.on_cancel = None
            await self.context.in_thread(remove_tree, scratch)
        await self._mark_expired(vault, kind.expired_images(result))
        if (holds := kind.holds(result)) is not None:
            await self._record_holds(vault, holds)
        if target is not None:
            await job.wait_for(self.refresh_listing(target), keeps_running=True)
        elif (listing := kind.listing(result)) is not None:
            await job.wait_for(self._record_listing(vault, listing, began_ms), keeps_running=True)
        elif kind.marks_damage or not kind.problems(result):
            await job.wait_for(self.refresh_listing(vault), keeps_running=True)
        return result

    async def _wait_for_archivers(self, job: Job[TaskJob], source: VaultDocument, target: VaultDocument) -> None:
        """Delays a copy into a vault that was just added, for as long as the archivers are working towards it.

        Without its lease, the target's archiver would take the copy for another server's writes. And the source needs
        the entries up to the one after which that archiver starts, or the copy would have a gap.
        """

        def is_behind(vault: VaultDocument, log_index: int) -> bool:
            if vault.pause or (status := self.statuses.get(vault.id)) is None:
                return not vault.pause
            return status.state == STARTING or (status.state == OK and (status.shipped_index or 0) < log_index)

        seconds = self.context.launcher.seconds
        until_s = seconds() + self.context.stall_s
        while (is_behind(target, 0) or is_behind(source, target.since_index)) and seconds() < until_s:
            job.check_cancelled()
            await self.context.sleeper.sleep(POLL_S)

    def _running_since_ms(self) -> int | None:
        """Returns the start time of the oldest running backup, if any."""
        backups = self._documents.all(BACKUPS).values()
        running = [job.started.epoch_time for job in backups if job.state == RUNNING and job.started]
        return int(1000 * min(running)) if running else None

    async def refresh_listing(self, vault: VaultDocument) -> None:
        """Lists a vault. The last listing is kept if it is unreachable, and emptied if it is gone from its location."""
        began_ms, status = self._documents.now_ms(), self.statuses.get(vault.id)
        try:
            known_mark = None if status is None else status.deletions.mark
            listing = await self.run(ListVault(vault=self._owned_ref(vault), known_mark=known_mark))
            await self._record_listing(vault, listing, began_ms)
        except RewindError as error:
            log.warning("could not list vault %s: %s", vault.name, error)
            if isinstance(error, WorkerFailed) and error.kind == VaultMissing.__name__:
                self.inventory.record(vault, None, began_ms)
        self._documents.changed()

    async def compare_listing(self, name: str, listing: VaultListing) -> None:
        """Refreshes the inventory unless it equals a listing for a client, so that the issues agree with both."""

        def contents(one: VaultListing) -> object:
            return {(image.image, image.damage) for image in one.outlines()}, one.log.missing, one.damaged

        for vault in self._documents.all(VAULTS).values():
            known = self.inventory.listing(vault)
            if vault.name == name and (known is None or contents(known) != contents(listing)):
                await self.refresh_listing(vault)

    async def _record_listing(self, vault: VaultDocument, listing: VaultListing, began_ms: int) -> None:
        """Records a listing, after the deliberate deletions in it, so that those never appear as losses."""
        held = {one.outline.image for one in promised_images(vault, self._documents.catalog()) if one.outline.held}
        if any(one.image in held and not one.held for one in listing.images):
            # A listing is not atomic. Only a second one tells a released hold from a loss of both hold and backup.
            began_ms = self._documents.now_ms()
            listing = await self.run(ListVault(vault=self._owned_ref(vault)))
        recorded = self.inventory.unlisted(vault, listing) if self.context.succession.is_current else ()
        unlisted = [one.outline for one in recorded if not one.is_lost]
        absent = {one.image for one in unlisted}
        absent |= {image.image for _, image in self.inventory.absent(vault, listing, began_ms)}
        if absent:
            inherited = {one.image: one.url for one in unlisted if one.url}
            request = FindDeleted(vault=self._owned_ref(vault), images=sorted(absent), inherited=inherited)
            await self._mark_expired(vault, await self.run(request))
        self.inventory.record(vault, listing, began_ms)
        if self.inventory.listing(vault) is listing and self.context.succession.is_current:
            await self._record_holds(vault, {one.image: one.held for one in listing.images})
            await self._change_if_current(partial(self.inventory.promise_effects, vault.id, listing, absent))

    async def _change_if_current(self, effects: Callable[[Catalog], Iterable[Effect]]) -> None:
        """Commits the effects, if there are any. The log of a demoted cluster must end with its demotion."""
        if any(effects(self._documents.catalog())):
            await self._documents.change(lambda catalog: effects(catalog) if self.context.succession.is_current else ())

    async def _record_holds(self, vault: VaultDocument, held: Mapping[str, bool]) -> None:
        """Records holds in the catalog, since whatever deletes a backup may delete its hold too."""

        def change(job: BackupJob, image: StoredImage) -> StoredImage:
            is_held = held.get(image.image, job.holds(image))
            return replace(image, held=UNSET if is_held == job.hold else is_held) if job.finished else image

        await self._change_if_current(
            lambda catalog: [*change_images(vault.name, change, catalog), *change_holds(vault, held, catalog)]
        )

    async def _mark_expired(self, vault: VaultDocument, images: list[str]) -> None:
        if images:
            await self._documents.change(partial(mark_expired, vault.name, images))

    async def run[ResultT](self, request: VaultRequest[ResultT]) -> ResultT:
        """Runs a request in a worker. Raises WorkerFailed, also if the vault hangs."""
        worker = self.context.launcher.start(request)
        kill_if_vault_hangs(self.context.launcher, worker, request.vault)
        return await self.wait_for(worker)

    async def wait_for[ResultT](self, worker: Worker[ResultT, Never]) -> ResultT:
        """Waits for a worker's result, killing the worker if it stalls."""
        return await wait_unless_stalled(self.context.launcher, worker, self.context.stall_s)


def _check_images_found(task: TaskJob, found: Collection[str]) -> None:
    """Raises RewindError if the task names a base backup that none of its vaults has."""
    if missing := [image for image in task.images if image not in found]:
        raise RewindError(
            f"There is no base backup {', '.join(missing)} in any of the vaults {', '.join(task.vaults)}."
        )


def mark_expired(vault_name: str, deleted: list[str], catalog: Catalog) -> Iterator[Effect]:
    """Yields the effects that mark deleted base backups as expired in the rows of `backups`, and forget them."""
    for vault in VAULTS.all(catalog).values():
        if vault.name == vault_name:
            yield from forget_images(vault, deleted, catalog)
    yield from change_images(
        vault_name, lambda _, one: replace(one, expired=True) if one.image in deleted else one, catalog
    )


def describe_task(job: TaskJob) -> LogEvent:
    fields = {name: getattr(job, name) for name in ("name", "task", "vaults", "seconds", "result", "error")}
    event = f"{job.task} {'successful' if job.state == SUCCESSFUL else 'failed'}"
    reason = "" if job.error is None else f": {job.error}"
    return LogEvent(event, f"{event}: {job.name} in {', '.join(job.vaults)}, {job.seconds} s{reason}", fields)
