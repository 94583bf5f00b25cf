"""What each server does about erasures and purges in its own caches, files and branches, and reports to the leader."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol

import msgspec
from twisted.internet.defer import DeferredLock

from rewinddb.history.erasure.local_purge import LocalPurge
from rewinddb.model.documents import Collection, Document
from rewinddb.model.erasure import ERASURE_LIST, Erasure
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.backup")

SUBJECT: Final = "erasure"  # of `SharedStatus`
RETRY_S: Final = 10.0
PURGE_KEY: Final = "newest"


class PurgeRequest(Document, frozen=True, kw_only=True):
    """The members that have yet to purge their data directories after the erasure at `log_index`."""

    log_index: int
    members: list[int]


PURGES: Final = Collection("purges", PurgeRequest)


class MemberState(msgspec.Struct, frozen=True, kw_only=True):
    """A server's progress.

    Attributes:
        erased_index, purged_index: the last erasure that it has applied to all its branches, and purged.
        phase, percent, log_start: see `LocalPurge`.
        error: why its last attempt at the erasure `failed_index` failed.
        spare_bytes: the disk space that a purge may use.
        branch_bytes: the size of each branch, including the files that it shares.
        rethinkdb_directory: see `LocalPurge.rethinkdb_directory`.
    """

    erased_index: int = 0
    purged_index: int = 0
    phase: str = ""
    percent: float = 0
    log_start: int = 0
    failed_index: int = 0
    error: str = ""
    branches: list[str] = []
    spare_bytes: int | None = None
    branch_bytes: list[int] = []
    rethinkdb_directory: str = ""

    def purge_bytes(self, own_bytes: int) -> int:
        """Estimates the disk space for a purge, given that for the server's own files.

        Each branch rewrites the shared files for itself, and they are freed only when the last one has.
        """
        return own_bytes + sum(min(own_bytes, size) for size in self.branch_bytes)


class Branches(Protocol):
    """The branches of a server. The methods raise RewindError."""

    def names(self) -> list[str]: ...

    def sizes(self) -> list[int]: ...

    def erase(self, erasures: Sequence[Erasure]) -> Awaitable[None]:
        """Applies the erasures in the running branches. The others must apply them when they start."""

    def purge(self) -> Awaitable[None]: ...


class MemberErasures:
    """Call `tick` once per second. `close_snapshots` closes whatever serves rows from before an erasure."""

    def __init__(
        self, server: ServerContext, purge: LocalPurge, branches: Branches, close_snapshots: Callable[[], None]
    ) -> None:
        self._server = server
        self._purge = purge
        self._branches = branches
        self._close_snapshots = close_snapshots
        self._state = MemberState()
        self._listed = 0  # the length of the list when it was last read
        self._last_index = self._read_last_index()
        self._lock = DeferredLock()
        self._purge_lock = DeferredLock()
        self._erasing = BackgroundTask("an erasure", log, level=logging.ERROR, seconds=server.launcher.seconds)
        self._purging = BackgroundTask("a purge", log, level=logging.ERROR, seconds=server.launcher.seconds)
        server.shared_status.publish(SUBJECT, self.state)

    def state(self) -> MemberState:
        purge = self._purge
        return msgspec.structs.replace(
            self._state,
            phase=purge.phase,
            percent=purge.percent,
            log_start=purge.log_start,
            branches=self._branches.names(),
            spare_bytes=purge.spare_bytes(),
            branch_bytes=self._branches.sizes(),
            rethinkdb_directory=purge.rethinkdb_directory(),
        )

    def names(self) -> dict[int, str]:
        """Returns the names of the members by ID. A founder counts even before it has stored its document."""
        cluster = self._server.cluster
        return {cluster.member_id: cluster.name} | {one.member_id: one.name for one in cluster.members.values()}

    def state_of(self, member_id: int) -> MemberState | None:
        """Returns a member's recent state, or None if it is unreachable."""
        if member_id == self._server.cluster.member_id:
            return self.state()
        shared = self._server.shared_status.of(member_id, SUBJECT)
        return None if shared is None else msgspec.convert(shared, MemberState)

    def list_changed(self) -> None:
        """Must be called as soon as the catalog may have a new erasure, before the next query runs."""
        if len(self._server.documents.catalog().documents(ERASURE_LIST.name)) == self._listed:
            return  # the list only grows, and this is called for each of an entry's erasures
        last_index = self._read_last_index()
        if last_index > self._last_index:
            self._last_index = last_index
            self._erasing.make_due()
            self._purging.make_due()
            self._close_snapshots()

    def tick(self) -> None:
        self._purge.tick()
        request = self._server.documents.get(PURGES, PURGE_KEY)
        if self._state.erased_index < self._last_index and not self._lock.locked:
            if self._erasing.is_due:
                self._erasing.start(self._attempt, self.erase_in_branches, self._last_index)
        elif request is not None and self._is_requested(request) and self._purging.is_due:
            self._purging.start(self._attempt, partial(self.purge, request.log_index), request.log_index)

    async def erase_in_branches(self) -> None:
        async with self._lock:
            log_index = self._last_index
            await self._branches.erase(list(self._server.documents.all(ERASURE_LIST).values()))
            self._state = msgspec.structs.replace(self._state, erased_index=log_index)

    async def purge(self, log_index: int = 0) -> None:
        """Purges the data directory with all its branches."""
        async with self._purge_lock:
            await self._purge.run()
            self._purge.phase = "purging the branches"
            await self._branches.purge()
            self._purge.phase = ""
            self._state = msgspec.structs.replace(self._state, purged_index=log_index)

    def _is_requested(self, request: PurgeRequest) -> bool:
        return self._server.cluster.member_id in request.members and self._state.purged_index < request.log_index

    async def _attempt(self, work: Callable[[], Awaitable[None]], log_index: int) -> None:
        """Runs `work`. A failure stays in the state for RETRY_S, so that the leader sees it."""
        self._state = msgspec.structs.replace(self._state, failed_index=0, error="")
        try:
            await work()
        except Exception as error:
            self._state = msgspec.structs.replace(self._state, failed_index=log_index, error=str(error))
            self._erasing.postpone(RETRY_S)
            self._purging.postpone(RETRY_S)
            raise

    def _read_last_index(self) -> int:
        erasures = self._server.documents.all(ERASURE_LIST).values()
        self._listed = len(erasures)
        return max((one.log_index for one in erasures), default=0)
