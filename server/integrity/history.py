"""Sets damaged checkpoints and log segments aside on a running server.

To set a file aside, or retire it, is to move it to `damaged/`. That loses only some history: the current rows never
need a checkpoint, and need the log only until they are flushed.
"""

import logging
from collections.abc import Awaitable, Callable, Collection
from itertools import zip_longest
from pathlib import Path
from typing import Final, Protocol

from twisted.internet.defer import DeferredLock

from rewinddb.model.storage_findings import CHECKPOINT, LOG, Finding
from rewinddb.server.context import ServerContext
from rewinddb.server.integrity.check import Damage
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.wal.segment import Segment, parse_name

log = logging.getLogger("rewinddb.storage")

POLL_S: Final = 0.1
ARCHIVE_GRACE_S: Final = 5.0  # for vaults to read the end of a damaged segment before it is released

Sleep = Callable[[float], Awaitable[None]]


class Checkpoints(Protocol):
    """What checks and repairs need from the server's checkpoints. `CheckpointManager` implements it."""

    is_frozen: bool
    is_expendable: bool

    @property
    def is_deleting(self) -> bool: ...
    def stored(self) -> tuple[tuple[Path, int], ...]: ...
    def stored_segments(self) -> list[Path]: ...
    def check_links(self, folder: Path) -> None: ...
    async def retire(self, paths: Collection[Path], sleep: Sleep) -> None: ...
    async def retire_sharing(self, finding: Finding, sleep: Sleep) -> None: ...
    async def retire_log(self, number: int, sleep: Sleep) -> int: ...


class LocalHistory:
    """Lists a server's checkpoints and log segments for checks, and takes the damaged ones out of use.

    `on_retired` closes whatever still reads the retired files.
    """

    def __init__(self, server: ServerContext, checkpoints: Checkpoints, on_retired: Callable[[], None]) -> None:
        self.checkpoints = checkpoints
        self._server = server
        self._on_retired = on_retired
        self._sleep = Sleeper(server.timers).sleep
        self._lock = DeferredLock()

    def segments(self) -> tuple[tuple[Path, int], ...]:
        """Returns the log segments to check, in the form of `CheckStorage.segments`."""
        retained = [(path, 0) for path in self.checkpoints.stored_segments()]
        return *retained, *((one.path, one.end) for one in self._unreleased() if one.end)

    async def still_present(self, damages: list[Damage]) -> list[Damage]:
        """Filters out the reports about files that the server itself has deleted during the check."""
        while damages and self.checkpoints.is_deleting:
            await self._sleep(POLL_S)
        present = {path for path, _ in (*self.checkpoints.stored(), *self.segments())}
        return [one for one in damages if one.path in present or one.path.parent in present]

    async def set_aside(self, damages: list[Damage]) -> None:
        """Moves damaged checkpoints and log segments to `damaged/`. Raises RewindError or OSError."""
        async with self._lock:
            damages = await self.still_present(damages)
            if paths := {path for one in damages if one.kind == CHECKPOINT for path in (one.path, one.path.parent)}:
                await self.checkpoints.retire(paths, self._sleep)
                self._on_retired()
            if names := [name for one in damages if one.kind == LOG and (name := parse_name(one.path.name))]:
                await self._discard_log(max(names)[0])

    async def retire_sharing(self, finding: Finding) -> None:
        """Sets aside the checkpoints that share a damaged file with the rows."""
        async with self._lock:
            await self.checkpoints.retire_sharing(finding, self._sleep)
            self._on_retired()

    async def _discard_log(self, number: int) -> None:
        """Sets aside the log up to the damaged segment `number`, once nothing depends on it.

        A new segment must first hold a copy of Raft's vote and membership, and the rows must be flushed past it.
        """
        store, node = self._server.log_store, self._server.node
        while store.segments[-1].number <= number:
            store.roll()
            await self._sleep(POLL_S)
        first_index = await self.checkpoints.retire_log(number, self._sleep)
        await self._sleep(ARCHIVE_GRACE_S)
        while not self.checkpoints.is_frozen:  # otherwise a repair of the rows may need all that is readable
            if min(node.flusher.policy.durable_index, node.applied_index) + 1 >= first_index:
                store.release_before(first_index)
                log.warning("set the damaged log aside; this server's log now begins at entry %d", first_index)
                return
            node.flusher.flush_early(node.applied_index)
            await self._sleep(POLL_S)

    def _unreleased(self) -> list[Segment]:
        segments, first_index = self._server.log_store.segments, self._server.log_store.first_index()
        pairs = zip_longest(segments, segments[1:])
        return [one for one, following in pairs if following is None or following.first_index > first_index]
