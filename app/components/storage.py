"""What a server keeps on disk: the log, the applied rows, their checkpoints, the log clock and the audit log."""

import asyncio
import secrets
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from rewinddb.app.storage_files import close_storage, open_storage, rocks_settings
from rewinddb.app.storage_startup import check_files
from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.lifecycle import create_checkpoint_manager
from rewinddb.conf.settings import Settings
from rewinddb.model.log.effect import encode
from rewinddb.model.log.stretches import ID_BYTES, Stretch, beginning_effects
from rewinddb.server.cluster.service import open_log
from rewinddb.server.data.cursor_files import release_disk_space
from rewinddb.server.data.disk_reads import DiskReads
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import CLOCK_FILE, LogTime
from rewinddb.server.integrity.service import suspect_log
from rewinddb.server.monitoring.audit_log import AuditLog
from rewinddb.storage.machine import Machine, MachineListeners

STAGING_POLL_S: Final = 0.01


class Storage:
    """Checks and opens a data directory. `listeners` get the applied changes of the catalog and `watched` tables."""

    def __init__(
        self,
        settings: Settings,
        directory: DataDirectory,
        *,
        loop: asyncio.AbstractEventLoop,
        cache_bytes: int,
        listeners: MachineListeners,
        watched: set[int],
        server_name: Callable[[], str],
        free_leftovers: Callable[[], bool],
        is_branch: bool,
    ) -> None:
        self.directory = directory
        self._loop = loop
        self._audit = None
        if settings.logging.audit_file:
            self._audit = AuditLog(
                settings.logging.audit_file,
                catalog=lambda: self.machine.staged_catalog,
                cluster_id=directory.identity.cluster_id,
                server=server_name,
                soon=lambda call: loop.call_soon(self._after_staging, call),
            )
            listeners = listeners._replace(before_catalog=self._audit.before_change)

        self.rocks = rocks_settings(directory, cache_bytes, settings.storage.compression)
        if is_branch:
            # Creating a branch flushes, which may make a compaction due. Without a higher threshold, the branch would
            # repeat the server's compaction at once, and replace the files that they share with its own.
            self.rocks = replace(self.rocks, level0_files=2 * self.rocks.level0_files)
        kept, segment_bytes = CheckpointDirectory(directory), settings.log.segment_bytes
        opening = partial(
            open_log, directory, segment_bytes=segment_bytes, loop=loop, older=kept, on_unreadable=suspect_log
        )
        self.files = files = check_files(directory, kept, opening)
        self.store = store = files.store

        # A compaction that meets damage stops all writes, and a single server needs one before it can serve reads.
        is_single = not is_branch and store.initial_state()[1].voters == (directory.identity.member_id,)
        rocks = replace(self.rocks, compacts=not files.record.damage and not (is_single and store.last_index()))
        self.machine: Machine = open_storage(files.rows, rocks, listeners, watched)
        self.entries_to_replay = store.last_index() - self.machine.applied_index

        self.disk = DiskReads(self.machine, loop.call_soon_threadsafe)
        self.log_time = LogTime(directory.path / CLOCK_FILE, store)
        self.disk_space = Disk(directory.path)
        self.disk_space.release_cursors = partial(release_disk_space, self.machine.store.states)
        self.checkpoints = create_checkpoint_manager(
            settings.checkpoints,
            data=directory,
            disk=self.disk_space,
            directory=kept,
            machine=self.machine,
            store=store,
            log_time=self.log_time,
            free_leftovers=free_leftovers,
            is_branch=is_branch,
        )

    def begin_stretch(self, log_index: int) -> bytes:
        """Returns this server's first entry as the leader."""
        self.log_time.leadership_changed()  # the entry must not be older than the previous leader's
        stretch = Stretch(cluster_id=self.directory.identity.cluster_id, first_index=log_index)
        first_index = min(self.store.first_index(), self.checkpoints.first_index())
        effects = beginning_effects(self.machine.catalog, secrets.token_hex(ID_BYTES), stretch, first_index)
        return encode(effects, self.log_time.now_ms())

    def close(self) -> None:
        if self._audit is not None:
            self._audit.close()
        close_storage(self.machine)

    def _after_staging(self, call: Callable[[], object]) -> None:
        """Postpones a call while a large change of the catalog is being prepared."""
        if self.machine.staged_catalog is self.machine.catalog:
            call()
        else:
            self._loop.call_later(STAGING_POLL_S, self._after_staging, call)
