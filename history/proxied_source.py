"""The interface through which restores, undos and erasures reach the cluster for which this server is a proxy.

Replication is in a higher layer, so `migration/source_jobs` implements this interface, and explains its terms.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from rewinddb.history.restore.request import RestoreJob
from rewinddb.history.undo.conflict_files import ConflictFile
from rewinddb.history.undo.request import UndoJob
from rewinddb.server.jobs.queue import Job, Work


class ProxiedSource(Protocol):
    """The cluster that this server replicates, if any. The methods raise RewindError."""

    async def restore(self, job: Job[RestoreJob], locally: Work[RestoreJob]) -> RestoreJob:
        """Restores each table where applications read it."""

    async def undo(self, job: Job[UndoJob], conflicts: ConflictFile | None) -> None:
        """Reverts a period of one table at the source, and leaves the outcome in the job's row."""

    def proxied_tables(self) -> dict[int, str]:
        """Returns the source's URL by the ID of each replica, if applications read the source through this server."""

    async def catch_up(self, job: Job[Any], table: str) -> None:
        """Waits before an erasure until a proxied table has all acknowledged writes."""

    async def delete_rows(self, job: Job[Any], keys: Mapping[int, Sequence[bytes]]) -> None:
        """Deletes rows of the proxied tables among these at the source, and waits until that has replicated back."""
