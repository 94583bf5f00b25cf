"""Compares two states of branches: links their files, finds the logs between them, and starts the worker."""

import secrets

from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.branches.diff.ancestry import Position, spans_between
from rewinddb.branches.diff.report import BranchDiff, DiffBranches, LogRange, Side
from rewinddb.branches.process import DESCRIBE_LOG
from rewinddb.branches.provenance import SERVER, Provenance, read_provenance
from rewinddb.branches.service import BranchService
from rewinddb.history.computed_tables import OnProgress
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.launcher import WorkerLauncher


class Comparison:
    """One diff. Its methods raise RewindError."""

    def __init__(
        self, branches: BranchService, history: HistoryReader, launcher: WorkerLauncher, on_progress: OnProgress
    ) -> None:
        self._on_progress = on_progress
        self._branches = branches
        self._history = history
        self._launcher = launcher
        self._scratch = history.scratch_dir / f"branch-diff-{secrets.token_hex(6)}"
        self._existing = {branch.record.name: branch for branch in branches}
        self._used: set[str] = set()  # the branches whose files are read

    async def run(self, name: str, other: str | None, samples: int) -> BranchDiff:
        for one in filter(None, (name, other)):
            self._branches.named(one)
        self._scratch.mkdir(mode=0o700, parents=True)
        try:
            if other is None:
                return await self._since_creation(name, samples)
            return await self._between(name, other, samples)
        finally:
            await deferToThread(remove_tree, self._scratch)
            self._check_unchanged()

    async def _since_creation(self, name: str, samples: int) -> BranchDiff:
        provenance = read_provenance(self._existing[name].folder)
        reset = f"`rewinddb branch reset {name}` starts it again with a history, and discards its changes."
        if provenance is None:
            raise RewindError(f"The branch `{name}` has no history: an earlier release created it.", reset)
        now = await self._link(name, "new")
        log = await self._log_of(name, now.log_index)
        if provenance.start not in log.checkpoints or log.checkpoints_folder is None:
            raise RewindError(
                f"The history of the branch `{name}` no longer reaches its creation: it was deleted for lack of disk "
                "space, or by `rewinddb erase --purge`.",
                reset,
            )
        request = DiffBranches(
            old=log.checkpoints_folder / provenance.start.name,
            old_history=log,
            new=self._scratch / "new",
            writes=[LogRange(log, provenance.start.log_index, now.log_index)],
            samples=samples,
            scratch=self._scratch,
        )
        first = Side(branch=name, log_index=provenance.start.log_index, is_at_creation=True)
        return await self._compare(request, first, Side(branch=name, log_index=now.log_index))

    async def _between(self, name: str, other: str, samples: int) -> BranchDiff:
        one, two = (read_provenance(self._existing[side].folder) for side in (name, other))
        old, new = await self._link(name, "old"), await self._link(other, "new")
        writes = None
        if one is not None and two is not None:
            writes = await self._writes_between(Position(one.history_id, old), Position(two.history_id, new))
        request = DiffBranches(
            old=self._scratch / "old",
            new=self._scratch / "new",
            writes=writes,
            samples=samples,
            shows_values=one is not None and two is not None and one.masking_id == two.masking_id,
            scratch=self._scratch,
        )
        sides = Side(branch=name, log_index=old.log_index), Side(branch=other, log_index=new.log_index)
        return await self._compare(request, *sides)

    async def _writes_between(self, one: Position, other: Position) -> list[LogRange] | None:
        """Returns None unless the logs that connect the two are all available."""
        provenances: dict[str, Provenance] = {}
        names: dict[str, str | None] = {SERVER: None}
        for name, branch in self._existing.items():
            if branch.has_port and (provenance := read_provenance(branch.folder)) is not None:
                provenances[provenance.history_id], names[provenance.history_id] = provenance, name
        spans = spans_between(one, other, provenances)
        if spans is None or any(span.history_id not in names for span in spans):
            return None
        ranges = []
        for span in spans:
            log = await self._log_of(names[span.history_id], span.end.log_index)
            if any(LocalLog(log).term(end.log_index) != end.raft_term for end in (span.start, span.end)):
                return None
            ranges.append(LogRange(log, span.start.log_index, span.end.log_index))
        return ranges

    async def _link(self, name: str, folder: str) -> Checkpoint:
        self._used.add(name)
        return await self._branches.link_rows(name, self._scratch / folder)

    async def _log_of(self, name: str | None, log_index: int) -> LocalLogInfo:
        """Describes the log of a branch, or of the server for None."""
        if name is None:
            return await self._history.describe_log(0)
        self._used.add(name)
        log: LocalLogInfo = await self._branches.awake(name).call(DESCRIBE_LOG, log_index)
        return log

    async def _compare(self, request: DiffBranches, first: Side, second: Side) -> BranchDiff:
        worker = self._launcher.start(request, on_progress=self._on_progress)
        try:
            found = await worker.done
        finally:
            worker.kill("The query was interrupted.")
        return BranchDiff(
            first=first,
            second=second,
            has_changes=bool(found.databases or found.tables),
            samples_withheld=not request.shows_values,
            databases=found.databases,
            tables=found.tables,
        )

    def _check_unchanged(self) -> None:
        """A reset puts other files at the same paths, so whatever was read meanwhile is invalid."""
        for name in self._used:
            if self._existing[name] not in self._branches:
                raise RewindError(f"The branch `{name}` was reset or dropped during the comparison.")
