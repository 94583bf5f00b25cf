"""The interface through which backup jobs deal with tables that this server replicates from another cluster.

A backup must wait until such replicas have caught up.
Replication is in a higher layer, so `migration/source_jobs` implements this interface, and explains its terms.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple, Protocol

from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect import Effect
from rewinddb.server.jobs.queue import Job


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
