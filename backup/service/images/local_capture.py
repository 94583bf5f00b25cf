"""Takes a base backup of this server's data: one checkpoint, and one worker per vault.

The checkpoint and the workers are removed when the work ends.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.backup.images.index_entries import ENTRIES_PER_ROW, ENTRIES_PHASE
from rewinddb.backup.service.checkpoints.lifecycle import RetainedHistory
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.images.messages import ImageOutcome, ImageSpec
from rewinddb.backup.vault_requests import CapturedImage, CaptureImage, IncrementalOptions, VaultOpened, WriteImage
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultRef, parse_access
from rewinddb.backup.vaults.format.manifest import CaptureRequest
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.launcher import WorkerLauncher, kill_stalled
from rewinddb.server.jobs.messages import Progress
from rewinddb.storage.machine import Machine
from rewinddb.wal.log_tail import Known

CHECKPOINT_ATTEMPTS: Final = 100
POLL_INTERVAL_S: Final = 0.05
OPEN_TIMEOUT_S: Final = 20.0  # timeout for opening the vaults on a follower
CATCH_UP_TIMEOUT_S: Final = 15.0


@dataclass(eq=False, repr=False)
class ServerData:
    """This server's data, of which base backups are taken."""

    machine: Machine
    store: LogStore
    in_thread: Callable[..., Deferred[Any]]
    retained: Callable[[], RetainedHistory]

    @property
    def catalog(self) -> Catalog:
        return self.machine.catalog

    @property
    def applied_index(self) -> int:
        return self.machine.applied_index

    @property
    def log_dir(self) -> Path:
        return Path(self.store.directory)

    def count(self, table_id: int) -> int:
        return self.machine.store.stored_count(table_id)

    def checkpoint(self, directory: Path) -> Deferred[int]:
        """Writes a checkpoint and returns its log index."""
        return self.in_thread(self.machine.checkpoint, directory)

    def term(self, log_index: int) -> int:
        return self.store.term(log_index)


def image_outcome(captured: CapturedImage) -> ImageOutcome:
    summary = captured.summary
    return ImageOutcome(
        rows=summary.rows,
        bytes=summary.bytes,
        stored_bytes=summary.stored_bytes,
        tables=[f"{table.db}.{table.table}" for table in summary.tables],
        selection=summary.selection,
        manifest_sha256=captured.manifest_sha256,
        depends_on=summary.depends_on,
        full_because=captured.full_because,
    )


class VaultCapture:
    """The worker that writes a backup to one vault, and what it has reported so far."""

    def __init__(self, launcher: WorkerLauncher, request: CaptureImage) -> None:
        self.name = request.vault.access.name
        self.is_open = False
        self.label: Label | None = None
        self.rows = self.bytes = self.entries = 0
        self.outcome: ImageOutcome | None = None
        self.worker = launcher.start(request, self._on_opened, on_progress=self._on_progress)
        self.worker.done.addCallbacks(self._on_captured, self._on_failed)

    def _on_opened(self, event: VaultOpened) -> None:
        self.is_open, self.label = True, event.label

    def _on_progress(self, report: Progress) -> None:
        if report.what == ENTRIES_PHASE:
            self.entries, self.bytes = report.rows, report.bytes
        else:
            self.rows, self.bytes = report.rows, report.bytes

    def _on_captured(self, captured: CapturedImage) -> None:
        self.outcome = image_outcome(captured)

    def _on_failed(self, failure: Failure) -> None:
        self.outcome = ImageOutcome(str(failure.value))


class LocalCapture:
    """A backup in progress. Its workers start at once, open their vaults and wait. `end` must always be called."""

    def __init__(self, context: BackupContext, source: ServerData, spec: ImageSpec) -> None:
        self.log_index = 0
        self._context = context
        self._source = source
        self._spec = spec
        self._checkpoint = context.work_dir / f"checkpoint-{secrets.token_hex(6)}"
        self._scratch = context.work_dir / f"scratch-{secrets.token_hex(6)}"
        self._raft_term = 0
        requests = [
            CaptureImage(
                vault=VaultRef(parse_access(vault.access), vault.is_known),
                cluster_id=context.cluster_id,
                writer=ServerJob(context.data_dir, vault.lease_token),
                label=vault.label,
                ancestry=context.succession.ancestry,
            )
            for vault in spec.vaults
        ]
        context.work_dir.mkdir(parents=True, exist_ok=True)
        self.vaults = [VaultCapture(context.launcher, request) for request in requests]

    @property
    def progress(self) -> tuple[int, int, int]:
        """The work of all vaults in rows, and the rows and bytes of the vault that is furthest ahead."""
        rows = [vault.rows for vault in self.vaults]
        work = sum(rows) + sum(vault.entries for vault in self.vaults) // ENTRIES_PER_ROW
        return work, max(rows), max(vault.bytes for vault in self.vaults)

    # -- steps, in order

    async def wait_until_open(self) -> None:
        """Waits until all vaults are open. Raises RewindError on failure or timeout."""
        began_s = self._context.launcher.seconds()
        while True:
            for vault in self.vaults:
                if vault.outcome is not None:
                    raise RewindError(f"vault {vault.name}: {vault.outcome.error}")
            if all(vault.is_open for vault in self.vaults):
                return
            if self._context.launcher.seconds() - began_s > OPEN_TIMEOUT_S:
                raise RewindError(f"A vault did not answer for {OPEN_TIMEOUT_S:.0f} seconds.")
            await self._context.sleeper.sleep(POLL_INTERVAL_S)

    async def checkpoint(self) -> int:
        """Takes the checkpoint once `from_index` has been applied, and returns its log index."""
        began_s = self._context.launcher.seconds()
        while (behind := self._spec.from_index - self._source.applied_index) > 0:
            if self._context.launcher.seconds() - began_s > CATCH_UP_TIMEOUT_S:
                raise RewindError(f"It is {behind} log entries behind and is not catching up.")
            await self._context.sleeper.sleep(POLL_INTERVAL_S)
        for attempt in range(1, CHECKPOINT_ATTEMPTS + 1):
            try:
                self.log_index = await self._source.checkpoint(self._checkpoint)
                break
            except Overloaded:
                if attempt == CHECKPOINT_ATTEMPTS:
                    raise
                await self._context.sleeper.sleep(POLL_INTERVAL_S)
        self._raft_term = self._source.term(self.log_index)
        return self.log_index

    async def capture(self, image: str, time_ms: int, on_progress: Callable[[], None]) -> list[ImageOutcome]:
        """Writes the backup to each vault, calling `on_progress` periodically."""
        context, workers = self._context, [vault.worker for vault in self.vaults]
        request = CaptureRequest(
            image=image,
            cluster_id=context.cluster_id,
            raft_term=self._raft_term,
            time_ms=time_ms,
            server_version=context.server_version,
            selection=tuple(self._spec.selection),
            max_bytes_per_s=self._spec.max_bytes_per_s or context.max_bytes_per_s,
        )
        command = WriteImage(self._checkpoint, request, self._spec.hold, self._incremental_options())
        for worker in workers:
            worker.last_output_s = context.launcher.seconds()  # until now it was waiting for this command
            worker.send(command)
        while len(outcomes := [vault.outcome for vault in self.vaults if vault.outcome is not None]) < len(workers):
            await context.sleeper.sleep(POLL_INTERVAL_S)
            kill_stalled(workers, context.launcher.seconds(), context.stall_s)
            on_progress()
        return outcomes

    def _incremental_options(self) -> IncrementalOptions | None:
        if not self._spec.max_incrementals:
            return None
        retained = self._source.retained()
        return IncrementalOptions(
            max_incrementals=self._spec.max_incrementals,
            log=Known(retained.first_index, self.log_index, retained.terms),
            log_dir=self._source.log_dir,
            checkpoints_dir=retained.directory,
            scratch=self._scratch,
        )

    # -- at any time

    def cancel(self, reason: str) -> None:
        """Kills the workers. Unfinished vaults fail with `reason`."""
        for vault in self.vaults:
            vault.worker.kill(reason)

    async def end(self) -> None:
        """Kills any remaining workers and deletes the checkpoint and their scratch files."""
        self.cancel("The backup has ended.")
        for directory in (self._checkpoint, self._scratch):
            await self._context.in_thread(remove_tree, directory)
