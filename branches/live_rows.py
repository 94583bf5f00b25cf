"""The rows of this server as they are now, for a branch.

One rule: they have every write that was acknowledged before, also where another member of the cluster leads.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError, ensureDeferred

from rewinddb.backup.recovery.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.consensus.node import Node
from rewinddb.model.errors import RewindError

READ_INDEX_TIMEOUT_S: Final = 10.0


class LiveRows:
    """See `making.RowsSource`."""

    def __init__(self, node: Node, checkpoints: CheckpointManager, reactor: Any) -> None:
        self._node = node
        self._checkpoints = checkpoints
        self._reactor = reactor

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Makes `folder` hold them. Fails with Overloaded, RewindError."""

        async def link() -> Checkpoint:
            await self._catch_up()
            return await self._checkpoints.link_rows(folder)

        return ensureDeferred(link())

    async def _catch_up(self) -> None:
        caught_up: Deferred[None] = Deferred()

        def done(error: BaseException | None = None, value: Any = None) -> None:
            if not caught_up.called:
                caught_up.callback(None) if error is None else caught_up.errback(error)

        self._node.read_index(done)
        try:
            await caught_up.addTimeout(READ_INDEX_TIMEOUT_S, self._reactor)
        except TimeoutError as error:
            raise RewindError(
                "This server hears of no leader, so it may lack the newest data.",
                f"Ask another member, or take what this one has: `--at index:{self._node.applied_index}`.",
            ) from error
