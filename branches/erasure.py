"""Passes a server's erasures and purges on to its branches (`history.erasure.member.Branches`).

A sleeping branch is not woken for an erasure: every branch gets the list when it starts, and applies it before it
serves anything.
"""

from collections.abc import Sequence
from typing import Final

from rewinddb.branches.process import ERASE, PURGE
from rewinddb.branches.service import BranchService
from rewinddb.model.erasure import Erasure
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.sleeper import Sleeper

POLL_S: Final = 0.1


class BranchErasures:
    def __init__(self, branches: BranchService, sleeper: Sleeper) -> None:
        self._branches = branches
        self._sleeper = sleeper

    def names(self) -> list[str]:
        return sorted(branch.record.name for branch in self._branches)

    def sizes(self) -> list[int]:
        return [branch.size.own + branch.size.shared for branch in self._branches]

    async def erase(self, erasures: Sequence[Erasure]) -> None:
        for branch in self._branches:
            if (process := branch.process) is not None:
                try:
                    await process.call(ERASE, erasures)
                except RewindError as error:
                    if not process.has_ended:
                        raise RewindError(f"In branch {branch.record.name}: {error}") from error

    async def purge(self) -> None:
        while self._branches.creating:  # they may link old files
            await self._sleeper.sleep(POLL_S)
        for name in self.names():
            try:
                await self._branches.awake(name).call(PURGE)
            except RewindError as error:
                if name in self.names():
                    raise RewindError(f"In branch {name}: {error}") from error
