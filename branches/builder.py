"""Creates a branch's data directory from a checkpoint or a recovery target, and runs its `prepare` statements."""

import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from twisted.internet.defer import Deferred, TimeoutError, ensureDeferred

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.branches.accounts import Inheritance, ServerAccounts
from rewinddb.branches.initialization import initialize_branch
from rewinddb.branches.prepare.statements import PrepareBranch, StatementReport
from rewinddb.branches.provenance import Provenance, create_first_checkpoint, new_provenance, write_provenance
from rewinddb.branches.record import DATA_DIR, BranchRequest
from rewinddb.consensus.node import Node
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.launcher import WorkerLauncher

if TYPE_CHECKING:
    from rewinddb.history.time_travel.rebuild_jobs import RebuildAll

MAX_LINK_RETRIES: Final = 100  # while the storage engine is behind
RETRY_S: Final = 0.1


class RowsSource(Protocol):
    """A source of current rows: this server, or another branch's process."""

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]: ...


READ_INDEX_TIMEOUT_S: Final = 10.0


class LiveRows:
    """This server's current rows, including every write that any member has acknowledged."""

    def __init__(self, node: Node, checkpoints: CheckpointManager, reactor: Any) -> None:
        self._node = node
        self._checkpoints = checkpoints
        self._reactor = reactor

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Catches up with the leader, then links the files. Fails with Overloaded or RewindError."""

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
                "This server cannot reach a leader, so its data may be stale.",
                f"Use another member, or branch from the local state with `--at index:{self._node.applied_index}`.",
            ) from error


class BuiltBranch(NamedTuple):
    """The log position of the rows, and the results of the `prepare` statements."""

    checkpoint: Checkpoint
    prepared: list[StatementReport]


@dataclass(eq=False, repr=False, kw_only=True)
class BranchBuilder:
    """`in_thread` runs blocking calls, `pause` waits for a number of seconds, and `now_ms` is the log time."""

    launcher: WorkerLauncher
    history: HistoryReader
    in_thread: Callable[..., Deferred[Any]]
    pause: Callable[[float], Awaitable[None]]
    now_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._rebuild_all = LateImport("branches of the past", _import_rebuild, self.in_thread)

    async def make(
        self,
        request: BranchRequest,
        folder: Path,
        source: RowsSource,
        accounts: Callable[[], ServerAccounts],
        parent: Provenance | None = None,
    ) -> BuiltBranch:
        """Creates the directory, which must not exist, and removes it on failure. Raises RewindError.

        `parent` is the provenance of the branch `request.source`, if it has one.
        """
        data = folder / DATA_DIR
        try:
            data.mkdir(mode=0o700, parents=True)
            rows = data / "rows"
            if request.at:
                rebuild_all = await self._rebuild_all.load()
                checkpoint = await self.history.run(rebuild_all(to=request.at, folder=rows), request.at, user=None)
            else:
                checkpoint = await self.link(source, rows)
            copied = None if request.source else Inheritance(log_index=checkpoint.log_index, is_past=bool(request.at))
            prepared = []
            if request.prepare:
                job = PrepareBranch(
                    folder=rows, prepare=request.prepare, accounts=accounts(), start=copied, now_ms=self.now_ms()
                )
                prepared, copied = await self.launcher.start(job).done, None
            now_ms = self.now_ms()
            await self.in_thread(initialize_branch, data, checkpoint.raft_term, accounts(), copied, now_ms)
            start = await self.in_thread(create_first_checkpoint, rows, checkpoint.raft_term, now_ms)
            may_be_masked = bool(request.prepare or (request.source and parent is None))
            await self.in_thread(write_provenance, folder, new_provenance(start, checkpoint, parent, may_be_masked))
        except BaseException:
            await self.in_thread(shutil.rmtree, folder)
            raise
        return BuiltBranch(checkpoint, prepared)

    async def link(self, source: RowsSource, rows: Path) -> Checkpoint:
        """Hard-links the source's current rows into a new directory, and waits if its storage engine is behind."""
        for _ in range(MAX_LINK_RETRIES):
            try:
                return await source.link_rows(rows)
            except Overloaded:
                await self.in_thread(remove_tree, rows)
                await self.pause(RETRY_S)
        return await source.link_rows(rows)


def _import_rebuild() -> type[RebuildAll]:
    from rewinddb.history.time_travel.rebuild_jobs import RebuildAll

    return RebuildAll
