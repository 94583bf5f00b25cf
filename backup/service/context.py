"""The services and settings that the components of the backup service share."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred

from rewinddb.model.succession import Succession, succession_of
from rewinddb.server.data.scratch_files import SCRATCH_DIR
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.sleeper import Sleeper


class BackupContext(Struct, frozen=True, kw_only=True):
    """Built once by `BackupService`.

    Attributes:
        in_thread: calls a blocking function in a thread.
        stall_s: the time after which a silent worker is killed.
        max_bytes_per_s: the default rate limit of base backups; 0 for none.
        max_incrementals: the most incremental backups in a chain.
    """

    documents: SystemDocuments
    launcher: WorkerLauncher
    sleeper: Sleeper
    in_thread: Callable[..., Deferred[Any]]
    data_dir: Path
    cluster_id: str
    server_version: str
    stall_s: float
    max_bytes_per_s: int
    max_incrementals: int = 0

    @property
    def succession(self) -> Succession:
        return succession_of(self.documents.catalog(), self.cluster_id)

    @property
    def work_dir(self) -> Path:
        """Holds scratch files and is emptied at startup. It is on the data's disk, so checkpoints can be hard links."""
        return self.data_dir / SCRATCH_DIR
