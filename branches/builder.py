"""Makes the data folder of a branch: the rows of a moment, then ids and a log of its own.

One rule: nothing is left of what could not be made.
"""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol

from twisted.internet.defer import Deferred

from rewinddb.backup.recovery.checkpoints import Checkpoint
from rewinddb.branches.initialization import initialize_branch
from rewinddb.branches.record import DATA_DIR, BranchRequest
from rewinddb.model.errors import Overloaded
from rewinddb.server.jobs.launcher import WorkerLauncher

MAX_LINK_RETRIES: Final = 100  # while the storage engine is behind
RETRY_S: Final = 0.1


class RowsSource(Protocol):
    """Who links rows of now: this server, or the process of another branch."""

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]: ...


class BuiltBranch(NamedTuple):
    """What the folder is as of, what became of the statements that prepared it, and the tables with a write hook."""

    checkpoint: Checkpoint
    prepared: list[dict[str, Any]]
    hooked_tables: list[str]


class BranchBuilder:
    """children: for jobs that take long. run_job: does one about the past, see `restores.past.Past`. in_thread: runs
    what blocks. pause: waits so many seconds. now_ms: the log's time."""

    def __init__(
        self,
        launcher: WorkerLauncher,
        run_job: Callable[[dict[str, Any]], Deferred[dict[str, Any]]],
        in_thread: Callable[..., Deferred[Any]],
        pause: Callable[[float], Awaitable[None]],
        now_ms: Callable[[], int],
    ) -> None:
        self._launcher = launcher
        self._run_job = run_job
        self._in_thread = in_thread
        self._pause = pause
        self._now_ms = now_ms

    async def make(self, request: BranchRequest, folder: Path, source: RowsSource) -> BuiltBranch:
        """`folder` must not exist. Raises RewindError."""
        data = folder / DATA_DIR
        try:
            data.mkdir(mode=0o700, parents=True)
            checkpoint = await (
                self._rebuild(request.at, data / "rows") if request.at else self._link(source, data / "rows")
            )
            prepared = await self._prepare(request, data / "rows") if request.prepare else []
            hooked = await self._in_thread(
                initialize_branch, data, checkpoint.raft_term, request.credential, self._now_ms()
            )
        except BaseException:
            await self._in_thread(shutil.rmtree, folder)
            raise
        return BuiltBranch(checkpoint, prepared, hooked)

    async def _prepare(self, request: BranchRequest, rows: Path) -> list[dict[str, Any]]:
        """Runs the statements in a child process. Raises ChildFailed."""
        asked = {"prepare": request.prepare, "credential": request.credential, "now_ms": self._now_ms()}
        job = {"job": "prepare_branch", "folder": str(rows), **asked}
        done: list[dict[str, Any]] = (await self._launcher.start(job, lambda event: None).done)["prepared"]
        return done

    async def _rebuild(self, moment: str, rows: Path) -> Checkpoint:
        """All rows of a past moment. Raises ChildFailed."""
        told = await self._run_job({"job": "rebuild_moment", "to": moment, "folder": str(rows)})
        return Checkpoint(told["log_index"], told["raft_term"], told["time_ms"])

    async def _link(self, source: RowsSource, rows: Path) -> Checkpoint:
        for _ in range(MAX_LINK_RETRIES):
            try:
                return await source.link_rows(rows)
            except Overloaded:
                await self._in_thread(shutil.rmtree, rows, True)
                await self._pause(RETRY_S)
        return await source.link_rows(rows)
