"""Runs the jobs of the table `backups`: one base backup in each vault, taken by the first server that can.

The leader owns the job. If the server that takes the backup is lost, its work is discarded and the next one starts over
under a new name. The job commits the backup's log index before anything is written, so that a later leader can look for
it in the vaults.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Final

from msgspec import UNSET

from rewinddb.backup.images.index_entries import ENTRIES_PER_ROW, MIN_ROWS
from rewinddb.backup.service.archiver import REFUSED, STARTING, Archiver
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import VAULTS, BackupJob, StoredImage, VaultDocument, find_vault
from rewinddb.backup.service.images.image_servers import (
    MEMBER_TIMEOUT_S,
    ImageServer,
    ImageServerLost,
    LocalImageServer,
)
from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S, ServerData, image_outcome
from rewinddb.backup.service.images.messages import ImageDestination, ImageOutcome, ImageSpec
from rewinddb.backup.service.replicated_source import Proofs, ReplicatedSource
from rewinddb.backup.vault_requests import ConfirmImage
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.backup.vaults.format.manifest import FULL, INCREMENTAL, image_name
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import LogEvent, ignore_logged_failure
from rewinddb.server.jobs.launcher import WorkerFailed, wait_unless_stalled
from rewinddb.server.jobs.queue import INTERRUPTED, SUCCESSFUL, Interrupted, Job

log = logging.getLogger("rewinddb.backup")

LABEL_TIMEOUT_S: Final = 5.0  # how long to wait for the label of a new vault
LEASE_POLL_INTERVAL_S: Final = 0.2
LEASE_READ_TIMEOUT_S: Final = 15.0  # after that, the backup itself finds out what is wrong with the vault
CANCELLED_STALL_S: Final = 5.0  # a backup may have been cancelled because its vault does not answer
RECOVERED: Final = "the job was interrupted, but its base backup was complete"
INCOMPLETE: Final = "the base backup was not completed"


class BackupRunner:
    """Runs backup jobs. Until `set_servers` is called, all backups are taken locally."""

    def __init__(self, context: BackupContext, source: ServerData, archiver: Archiver) -> None:
        self.replicated: ReplicatedSource | None = None
        self._context = context
        self._source = source
        self._statuses = archiver.statuses
        self._own_name: Callable[[], str] = lambda: ""
        self._others: Callable[[], Sequence[ImageServer]] = list

    def set_servers(self, own_name: Callable[[], str], others: Callable[[], Sequence[ImageServer]]) -> None:
        """`others` returns the members to try before this server, best first."""
        self._own_name, self._others = own_name, others

    async def back_up(self, job: Job[BackupJob]) -> BackupJob:
        """Takes a base backup at the same log index into each of the job's vaults."""
        await self._wait_for_lease(self._vaults(job.row))
        selection = [*job.row.databases, *job.row.tables]
        proofs = Proofs() if self.replicated is None else await self.replicated.prove(job, selection)
        job.row = replace(job.row, incomplete=proofs.incomplete or UNSET)
        vaults = self._vaults(job.row)
        skipped: list[str] = []
        for server in await self._servers(vaults):
            job.row = replace(job.row, server=server.name, rows=0, bytes=0, percent=0, log_index=None)
            try:
                return await self._capture(job, server, vaults, skipped, proofs)
            except ImageServerLost as error:
                skipped.append(f"not taken by {server.name}: {error}")
                log.warning("backup %s was %s", job.row.name, skipped[-1])
            except RewindError:
                if job.is_deleted and job.row.log_index is not None:
                    await self._record_completed(job, vaults, job.row.log_index)
                raise
        raise RewindError("No server could take the backup: " + "; ".join(skipped))

    async def recover(self, job: Job[BackupJob]) -> BackupJob:
        """Gives an interrupted job the outcome that its vaults show."""
        if (log_index := job.row.log_index) is None:
            raise Interrupted(INTERRUPTED)
        vaults = self._vaults(job.row)
        found = await self._look_up(job, vaults, log_index)
        image = max(name for name, _ in found)
        outcomes = [(vault, outcome) for vault, (_, outcome) in zip(vaults, found, strict=True)]
        try:
            return self._record_outcomes(job, image, outcomes, [RECOVERED])
        except RewindError as error:
            raise Interrupted(f"{INTERRUPTED} Checked afterwards, {error}") from error

    # -- internals

    async def _record_completed(self, job: Job[BackupJob], vaults: Sequence[VaultDocument], log_index: int) -> None:
        """Names the base backups of a cancelled job whose workers had finished, but had not said so yet."""
        unknown = [vault for vault in vaults if all(image.vault != vault.name for image in job.row.images)]
        found = list(zip(unknown, await self._look_up(job, unknown, log_index), strict=True))
        completed = [_stored_image(vault, image, outcome) for vault, (image, outcome) in found if image]
        failed = ((vault, outcome.error) for vault, (image, outcome) in found if not image)
        warnings = [f"In vault {vault.name}, {error}" for vault, error in failed if error != INCOMPLETE]
        job.row = replace(job.row, images=[*job.row.images, *completed], warnings=warnings)

    async def _look_up(
        self, job: Job[BackupJob], vaults: Sequence[VaultDocument], log_index: int
    ) -> list[tuple[str, ImageOutcome]]:
        """`_confirm` for each vault, once no other server can still be writing the base backup."""
        found = [await self._confirm(job, vault, log_index) for vault in vaults]
        if job.row.server == self._own_name() or not any(outcome.error for _, outcome in found):
            return found
        for _ in range(round(MEMBER_TIMEOUT_S)):  # that server may not have noticed the end of the job yet
            _check_unless_deleted(job)
            await self._context.sleeper.sleep(1)
        return [await self._confirm(job, vault, log_index) for vault in vaults]

    async def _confirm(self, job: Job[BackupJob], vault: VaultDocument, log_index: int) -> tuple[str, ImageOutcome]:
        """Returns the name of the job's base backup in a vault, or "", and the outcome there."""
        context, status = self._context, self._statuses.get(vault.id)
        request = ConfirmImage(
            vault=VaultRef(vault.access, vault.claimed, context.cluster_id),
            writer=ServerJob(context.data_dir, "" if status is None else status.lease_token),
            log_index=log_index,
            selection=[*job.row.databases, *job.row.tables],
            hold=job.row.hold and not job.is_deleted,
        )
        _check_unless_deleted(job)
        stall_s = min(context.stall_s, CANCELLED_STALL_S) if job.is_deleted else context.stall_s
        worker = context.launcher.start(request)
        job.on_cancel = worker.kill
        try:
            captured = await wait_unless_stalled(context.launcher, worker, stall_s)
        except WorkerFailed as error:
            return "", ImageOutcome(f"the base backup could not be confirmed: {error}")
        finally:
            job.on_cancel = None
        return ("", ImageOutcome(INCOMPLETE)) if captured is None else (captured.summary.image, image_outcome(captured))

    def _vaults(self, job: BackupJob) -> list[VaultDocument]:
        return [find_vault(self._context.documents.catalog(), name) for name in job.vaults]

    def _label(self, vault: VaultDocument) -> Label | None:
        status = self._statuses.get(vault.id)
        return None if status is None else status.label

    def _is_being_created(self, vault: VaultDocument) -> bool:
        """Whether the archiver has yet to open a new vault. It would create it again if it vanished after a backup."""
        status = self._statuses.get(vault.id)
        return not (vault.claimed or vault.pause) and (status is None or status.state == STARTING)

    def _is_reading_lease(self, vault: VaultDocument) -> bool:
        if not vault.claimed or vault.pause:
            return False
        status = self._statuses.get(vault.id)
        return status is None or (status.display_state == STARTING and not status.is_leased_elsewhere)

    async def _wait_for_lease(self, vaults: Sequence[VaultDocument]) -> None:
        """Waits while all the vaults may be leased to another server. Raises RewindError once that is certain."""
        # Right after a start, the archiver has not read the leases yet. The backup of a server that was just moved
        # would then take the old machine's lease for that of a running rival, and fail.
        for _ in range(round(LEASE_READ_TIMEOUT_S / LEASE_POLL_INTERVAL_S)):
            if not all(map(self._is_reading_lease, vaults)):
                break
            await self._context.sleeper.sleep(LEASE_POLL_INTERVAL_S)
        while True:
            statuses = [self._statuses[vault.id] for vault in vaults if vault.id in self._statuses]
            if not statuses or not all(status.is_leased_elsewhere for status in statuses):
                return
            if all(status.state == REFUSED for status in statuses):
                raise RewindError("; ".join(f"in vault {status.name}: {status.error}" for status in statuses))
            await self._context.sleeper.sleep(LEASE_POLL_INTERVAL_S)

    async def _servers(self, vaults: Sequence[VaultDocument]) -> list[ImageServer]:
        """Returns the servers to try, this one last. Others qualify only if they can verify the vaults' labels."""
        others = list(self._others())
        for _ in range(round(LABEL_TIMEOUT_S / POLL_INTERVAL_S)):
            unlabelled = [vault for vault in vaults if self._label(vault) is None]
            may_delegate = others and not any(vault.pause for vault in vaults)
            if not any(may_delegate or self._is_being_created(vault) for vault in unlabelled):
                break
            await self._context.sleeper.sleep(POLL_INTERVAL_S)
        if any(self._label(vault) is None for vault in vaults):
            others.clear()
        return [*others, LocalImageServer(self._own_name(), self._context, self._source)]

    async def _capture(
        self,
        job: Job[BackupJob],
        server: ImageServer,
        vaults: Sequence[VaultDocument],
        warnings: Sequence[str],
        proofs: Proofs,
    ) -> BackupJob:
        all_rows, entries = self._count([*job.row.databases, *job.row.tables])
        with_entries = sum(vault.index_entries for vault in vaults)
        expected_rows = len(vaults) * all_rows + with_entries * entries // ENTRIES_PER_ROW

        def progress(total_rows: int, rows: int, size: int) -> None:
            job.progress(100 * total_rows / expected_rows if expected_rows else 0, rows, size)

        job.on_cancel = server.cancel
        try:
            async with nullcontext() if self.replicated is None else self.replicated.backing_up(proofs.table_ids):
                job.check_cancelled()
                log_index = await server.prepare(self._spec(job.row, vaults, isinstance(server, LocalImageServer)))
            # Use the leader's clock, which stamped the entries, so that the backup is not older than any of them.
            time_ms = self._context.documents.now_ms()
            job.row = replace(job.row, log_index=log_index)
            await self._context.documents.change(lambda catalog: job.record(job.row, catalog))
            image = image_name(time_ms, log_index)
            outcomes = await server.take_image(image, time_ms, progress)
        finally:
            job.on_cancel = None
            await server.end()
        if isinstance(server, LocalImageServer):
            for vault, label in zip(vaults, server.labels, strict=True):
                if label is not None and vault.id in self._statuses:
                    self._statuses[vault.id].label = label
        return self._record_outcomes(job, image, list(zip(vaults, outcomes, strict=True)), list(warnings))

    def _spec(self, job: BackupJob, vaults: Sequence[VaultDocument], is_local: bool) -> ImageSpec:
        destinations = [
            ImageDestination(
                vault.access.as_plain(),
                vault.claimed,
                None if is_local else self._label(vault),
                self._statuses[vault.id].lease_token if vault.id in self._statuses else "",
            )
            for vault in vaults
        ]
        selection = [*job.databases, *job.tables]
        limit = 0 if job.full else self._context.max_incrementals
        return ImageSpec(destinations, selection, job.max_bytes_per_s, job.hold, self._source.applied_index, limit)

    def _record_outcomes(
        self, job: Job[BackupJob], image: str, outcomes: list[tuple[VaultDocument, ImageOutcome]], warnings: list[str]
    ) -> BackupJob:
        """Returns the final row. Raises RewindError if a required vault failed, all did, or a table is incomplete."""
        complete = [(vault, outcome) for vault, outcome in outcomes if not outcome.error]
        failed = [(vault, f"in vault {vault.name}: {outcome.error}") for vault, outcome in outcomes if outcome.error]
        images = [_stored_image(vault, image, outcome) for vault, outcome in complete]
        job.row = replace(job.row, images=images)  # even if the job fails: these copies must expire eventually
        for vault, outcome in complete:
            self._record_in_vault_row(vault, 0 if outcome.selection else job.row.log_index or 0)
        errors = [error for vault, error in failed if vault.required]
        if errors or not complete:
            raise RewindError(job.row.describe_failure("; ".join(errors or [error for _, error in failed])))
        if job.row.incomplete:
            reasons = Proofs(incomplete=job.row.incomplete).describe_incomplete()
            raise RewindError(job.row.describe_failure(f"The backup may lack writes of replicated tables. {reasons}"))
        totals = complete[-1][1]
        warnings += [error for _, error in failed]
        return replace(job.row, rows=totals.rows, bytes=totals.bytes, warnings=warnings, tables_done=totals.tables)

    def _record_in_vault_row(self, seen: VaultDocument, complete_index: int) -> None:
        """Records that a vault exists, and clears a gap in its log that precedes a new whole-server backup.

        The gap may have been found while the backup was taken. `complete_index` is 0 for a partial backup.
        """

        def record(vault: VaultDocument) -> VaultDocument:
            if vault.url != seen.url:
                return vault
            is_bridged = vault.missing is not None and vault.missing[1] <= complete_index
            return replace(vault, claimed=True, missing=None if is_bridged else vault.missing)

        self._context.documents.update(VAULTS, seen.id, record).addErrback(ignore_logged_failure)

    def _count(self, selection: Sequence[str]) -> tuple[int, int]:
        """Estimates the numbers of rows and of index entries to read."""
        catalog, total, entries = self._source.catalog, 0, 0
        for table in catalog.stored_tables.values():
            database = catalog.database_name(table)
            if not selection or database in selection or f"{database}.{table.name}" in selection:
                total += (rows := self._source.count(table.table_id))
                if rows >= MIN_ROWS and table.table_id in catalog.tables:
                    entries += rows * len(table.indexes)
        return total, entries


def _check_unless_deleted(job: Job[BackupJob]) -> None:
    """A deleted job still has to report what it has left in the vaults."""
    if not job.is_deleted:
        job.check_cancelled()


def _stored_image(vault: VaultDocument, image: str, outcome: ImageOutcome) -> StoredImage:
    return StoredImage(
        vault=vault.name,
        url=vault.url,
        image=image,
        bytes=outcome.stored_bytes,
        manifest_sha256=outcome.manifest_sha256 or None,
        kind=FULL if outcome.depends_on is None else INCREMENTAL,
        depends_on=outcome.depends_on,
        full_because=outcome.full_because or None,
    )


_LOGGED_FIELDS: Final = ("name", "databases", "tables", "rows", "bytes", "log_index", "seconds", "error", "server")


def describe_backup(job: BackupJob) -> LogEvent:
    fields = {**{name: getattr(job, name) for name in _LOGGED_FIELDS}, "backup": job.id, "where": job.images}
    named = [*(f"database {name}" for name in job.databases), *(f"table {name}" for name in job.tables)]
    subject = f"{job.name} of {', '.join(named) or 'the whole server'}"
    by_server = f" by server {job.server}" if job.server else ""
    if job.state != SUCCESSFUL:
        reason = " ".join([str(job.error), *(job.warnings or ())])
        return LogEvent("backup failed", f"backup failed: {subject}{by_server}: {reason}", fields)
    locations = ", ".join(f"{image.vault} ({image.url})" for image in job.images)
    message = (
        f"backup successful: {subject}: {job.rows} rows, {job.bytes} bytes at log index {job.log_index} in "
        f"{job.seconds} s{by_server}, in {locations}"
    )
    return LogEvent("backup successful", message, fields)
