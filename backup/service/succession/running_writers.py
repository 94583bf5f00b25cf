"""Lets the queries and jobs that have begun to write finish before a demotion, so that none is applied in part."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import WRITABLE_COLLECTIONS
from rewinddb.model.errors import RewindError
from rewinddb.server.context import ServerContext
from rewinddb.server.data.admission import DRAIN_POLL_S, WriteHold
from rewinddb.server.jobs.queue import JobQueue

DRAIN_TIMEOUT_S: Final = 60.0


class RunningWriters:
    """Finds and waits for the queries, restores and undos that are writing on this server.

    `queues` has those of the jobs that write rows, by the name of their kind.
    """

    def __init__(self, server: ServerContext, backups: BackupService, queues: Mapping[str, JobQueue[Any]]) -> None:
        self._server = server
        self._sleeper = backups.context.sleeper
        self._queues = queues

    def hold_jobs(self, change: int) -> None:
        """Keeps restores and undos from starting if `change` is 1, and releases that hold if it is -1."""
        for queue in self._queues.values():
            queue.holds += change

    @asynccontextmanager
    async def finished(self, check: Callable[[], None]) -> AsyncIterator[None]:
        """Waits until all writers have finished, and admits no new one during the block.

        `check` is called while waiting, and may raise to give up. Raises RewindError after DRAIN_TIMEOUT_S.
        """
        server = self._server
        until_s = server.reactor.seconds() + DRAIN_TIMEOUT_S

        def has_queries() -> bool:
            check()
            return bool(self._queries())

        self.hold_jobs(1)
        try:
            while self._jobs() and server.reactor.seconds() < until_s:  # first, since a hold would fail their next step
                check()
                await self._sleeper.sleep(DRAIN_POLL_S)
            _refuse(self._jobs())
            hold = WriteHold(WRITABLE_COLLECTIONS)
            async with server.replica.admission.draining(hold, server.reactor, until_s, has_queries):
                _refuse([self._describe(item) for item in self._queries()])
                yield
        finally:
            self.hold_jobs(-1)

    def _jobs(self) -> list[str]:
        return [f"the {kind} {queue.running.row.name}" for kind, queue in self._queues.items() if queue.running]

    def _queries(self) -> list[Any]:
        """Returns the running queries that the demotion must wait for.

        This omits live replication, which never finishes, and queries that wait for a job, which may be this demotion.
        """
        replica, waiting = self._server.replica, self._server.documents.job_waiters
        fibers = (one for one in replica.writers if one is not replica.admission.exempt_fiber)
        return [fiber.item for fiber in fibers if fiber.item is not None and fiber not in waiting]

    def _describe(self, item: Any) -> str:
        clients = self._server.clients
        if hasattr(item, "as_running_query"):  # another member or process has forwarded it
            query = item.as_running_query()
            return f"the query {clients.query_log.name(query.user, query.address, query.body)}"
        return "a task of the server" if (name := clients.describe_item(item)) is None else f"the query {name}"


def _refuse(writers: list[str]) -> None:
    if writers:
        raise RewindError(
            f"The cluster is not demoted, because {writers[0]} is still writing after {DRAIN_TIMEOUT_S:.0f} seconds.",
            "Wait until it has finished, or cancel it, and repeat `rewinddb demote`.",
        )
