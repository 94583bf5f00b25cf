"""The interface through which backup jobs deal with tables that this server replicates from another cluster.

A backup must wait until such replicas have caught up, and on a proxy a restore must write to the other cluster.
Replication is in a higher layer, so `migration/source_jobs` implements this interface, and explains its terms.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple, Protocol

from rewinddb.backup.service.restore.request import RestoreJob
from rewinddb.backup.service.undo.conflict_files import ConflictFile
from rewinddb.backup.service.undo.request import UndoJob
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.server.jobs.queue import Job, Work


class Proofs(NamedTuple):
    """The result of waiting for replicas to catch up.

    `table_ids` are those that have every write acknowledged before the wait. `incomplete` maps the name of each other
    one to the reason.
    """

    table_ids: Collection[int] = ()
    incomplete: dict[str, str] = {}

    def describe_incomplete(self) -> str:
        by_reason: dict[str, list[str]] = {}
        for name, reason in sorted(self.incomplete.items()):
            by_reason.setdefault(reason, []).append(name)
        return " ".join(f"{', '.join(names)}: {reason.rstrip('.')}." for reason, names in by_reason.items())


class Resumption(NamedTuple):
    """How a promotion resumes replication: the source's URL and the effects to commit, or warnings if it cannot."""

    url: str | None = None
    effects: Callable[[Catalog], Iterable[Effect]] = lambda catalog: ()
    warnings: Sequence[str] = ()


class ReplicatedSource(Protocol):
    """The cluster that this server replicates, if any. The methods raise RewindError."""

    @property
    def is_proxy(self) -> bool:
        """Whether applications read another cluster through this server."""

    async def prepare_resumption(self, job: Job[Any]) -> Resumption:
        """Checks whether a promotion can resume the replication that this cluster's predecessor ran."""

    async def prove(self, job: Job[Any], names: Sequence[str]) -> Proofs:
        """Waits until the replicas among these databases and tables, or all replicas, have caught up."""

    def backing_up(self, table_ids: Collection[int]) -> AbstractAsyncContextManager[None]:
        """Marks the states within the block as proved for these tables."""

    def gaps(self, since_ms: int) -> list[GapReport]:
        """Returns the gaps of the present replicas that reach beyond a time."""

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
