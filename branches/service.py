"""Makes, resets and drops the branches of this server, and watches their age and size.

One rule: a branch is there as a whole or not at all. It is made in a folder of another name, which a start removes, and
its port is opened last.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import secrets
import shutil
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred

from rewinddb.backup.recovery.checkpoints import Checkpoint
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.branches.branch import Branch
from rewinddb.branches.builder import BranchBuilder, BuiltBranch, RowsSource
from rewinddb.branches.disk import disk_for_branch, disk_limit, measure_branches
from rewinddb.branches.process import REOPEN, SPACE_LEFT, BranchProcess, start_fork_server
from rewinddb.branches.record import (
    CREATING_SUFFIX,
    DATA_DIR,
    DROPPED_SUFFIX,
    LOG_FILE,
    REPLACED_SUFFIX,
    BranchRecord,
    BranchRequest,
    read_record,
    write_record,
)
from rewinddb.branches.settings import WRITE_HOOKS, branch_settings
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import Corrupt, DiskFull, RewindError
from rewinddb.model.suggestions import did_you_mean
from rewinddb.os_calls import sync_path
from rewinddb.proxy.listener import open_sockets
from rewinddb.server.data.disk_space import reserved_bytes
from rewinddb.server.host.ports import cannot_listen

log = logging.getLogger("rewinddb.branches")

BRANCHES_DIR: Final = "branches"  # in the data folder, so that rows are hard links
MAX_PORTS_TRIED: Final = 1000  # are tried
MEASURE_INTERVAL_S: Final = 10.0
STOP_TIMEOUT_S: Final = 20.0  # what the processes of branches may take to end with the server


@dataclass(frozen=True, slots=True)
class BranchHost:
    """What branches need of their server.

    now_ms: the log's time; aged_ms: by which something is old; seconds: a monotonic clock. kept: the folders with files
    that the server has in any case. in_thread: runs what blocks.
    """

    loop: asyncio.AbstractEventLoop
    now_ms: Callable[[], int]
    retention_ms: Callable[[], int]
    seconds: Callable[[], float]
    kept: Callable[[], Sequence[Path]]
    source: RowsSource
    in_thread: Callable[..., Deferred[Any]]


class BranchService:
    """All branches. `begin` when drivers can connect, `tick` each second, `stop` at the end."""

    def __init__(self, settings: Settings, data_dir: Path, server: BranchHost, maker: BranchBuilder) -> None:
        self._settings = settings
        self._data_dir = data_dir
        self._folder = data_dir / BRANCHES_DIR
        self._server = server
        self._builder = maker
        self._all: dict[str, Branch] = {}
        self._creating: dict[str, BranchRequest] = {}
        self.max_bytes = disk_limit(data_dir, settings.branches.max_bytes)
        self.used_bytes = 0
        self._measured_s = float("-inf")
        self._is_busy = self._is_stopped = False
        self._lock = DeferredLock()  # held while the folder, record or port of an existing branch changes

    def __iter__(self) -> Iterator[Branch]:
        return iter(list(self._all.values()))

    @property
    def creating(self) -> list[BranchRequest]:
        """Those that are not ready yet."""
        return list(self._creating.values())

    # -- life

    def begin(self) -> None:
        """Finds the branches that there are, and removes what was half done. Raises OSError."""
        for folder in sorted(self._folder.iterdir()) if self._folder.exists() else ():
            if folder.suffix == REPLACED_SUFFIX and not folder.with_suffix("").exists():  # a reset was interrupted
                folder = folder.rename(folder.with_suffix(""))
            if folder.suffix in (CREATING_SUFFIX, DROPPED_SUFFIX, REPLACED_SUFFIX):
                shutil.rmtree(folder)
            elif folder.is_dir():
                try:
                    self._add(folder, read_record(folder))
                except Corrupt as error:
                    log.error("%s", error)
        self.tick()

    def tick(self) -> None:
        """Each second."""
        if self._is_busy or self._is_stopped or not self._all:
            return
        self._is_busy = True

        def over(outcome: Any) -> None:
            self._is_busy = False
            if outcome is not None:
                log.error("branches could not be looked after: %s", outcome.value)

        ensureDeferred(self._maintain()).addBoth(over)

    async def _maintain(self) -> None:
        retention_ms = self._server.retention_ms()
        for branch in self:
            name, ends_ms = branch.record.name, branch.record.ends_ms
            if self._all.get(name) is not branch:  # dropped or reset while an earlier one was waited for
                continue
            if ends_ms and ends_ms <= retention_ms and name not in self._creating:
                log.info("the branch %s is dropped, since it has reached its age", name)
                await self.drop(name)
            elif not branch.has_port:
                await self._open_port(branch)
        if self._server.seconds() - self._measured_s >= MEASURE_INTERVAL_S:
            await self.measure()

    async def measure(self) -> None:
        """Looks at how much they take, and tells those that are used."""
        self._measured_s = self._server.seconds()
        folders = {branch.record.name: branch.folder for branch in self}
        self.used_bytes, sizes = await self._server.in_thread(measure_branches, self._server.kept(), folders)
        for branch in self:
            branch.size = sizes.get(branch.record.name, branch.size)
            if branch.process is not None:
                branch.process.send(SPACE_LEFT, self.space_left)

    def reopen(self) -> None:
        """Certificates may have been replaced."""
        for branch in self:
            if branch.process is not None:
                branch.process.send(REOPEN)

    async def stop(self) -> None:
        """Ends all processes. The branches are there again at the next start."""
        self._is_stopped = True
        branches, self._all = list(self), {}
        processes = [branch.process for branch in branches if branch.process is not None]
        killing = [self._server.loop.call_later(STOP_TIMEOUT_S, process.kill) for process in processes]
        for ending in [ensureDeferred(branch.end()) for branch in branches]:
            _close(await ending)
        for timer in killing:
            timer.cancel()

    # -- what users ask for. All raise RewindError

    async def create(self, request: BranchRequest) -> Branch:
        """If that fails, there is nothing of it."""
        if request.name in self._all:
            raise RewindError(f"There is a branch `{request.name}` already.")
        if (self._folder / request.name).exists():
            raise RewindError(
                f"The folder of a damaged branch `{request.name}` still exists.",
                f"Delete {self._folder / request.name}, or choose another name.",
            )
        self._check_limits()
        async with self._building(request) as (folder, made):
            sockets = await self._free_port()
            try:
                record = self._record(request, made.checkpoint, sockets[0].getsockname()[1])
                await self._server.in_thread(write_record, folder, record)
                self._check_running()
                folder.rename(self._folder / record.name)
                sync_path(self._folder)
            except BaseException:
                _close(sockets)
                raise
            branch = self._open(record, made, sockets)
        await self.measure()
        return branch

    async def reset(self, name: str) -> Branch:
        """Recreates a branch from its request, on the same port. If that fails, the branch is unchanged."""
        old = self.named(name)
        await self._open_port(old)
        if not old.has_port:
            raise RewindError(
                f"The branch `{name}` was not reset, because another program uses its port {old.record.port}.",
                "Stop that program, or drop the branch and create it again.",
            )
        request = old.record.request
        if request.at and parse_recovery_target(request.at, self._server.now_ms()).before_drop is not None:
            request = msgspec.structs.replace(request, at=f"index:{old.record.log_index}")  # not a later drop
        async with self._building(request) as (folder, made), self._lock:
            if self._all.get(name) is not old:
                raise RewindError(f"The branch `{name}` was dropped while it was being reset.")
            record = self._record(old.record.request, made.checkpoint, old.record.port)
            ends_ms = old.record.ends_ms and max(old.record.ends_ms, record.ends_ms)
            record = msgspec.structs.replace(record, ends_ms=ends_ms)
            await self._server.in_thread(write_record, folder, record)
            branch = await self._replace(old, folder, record, made)
        await self.measure()
        return branch

    async def _replace(self, old: Branch, folder: Path, record: BranchRecord, made: BuiltBranch) -> Branch:
        """Puts a complete folder in the place of a branch. The previous folder is deleted last."""
        self._check_running()
        del self._all[record.name]
        sockets = await old.end(at_once=True)
        previous = old.folder.with_suffix(REPLACED_SUFFIX)
        try:
            self._check_running()
            _swap(old.folder, folder, previous)
        except BaseException:
            if self._is_stopped:
                _close(sockets)
            else:
                self._add(old.folder, old.record).listen(sockets)
            raise
        branch = self._open(record, made, sockets)
        await self._server.in_thread(_remove, previous)
        return branch

    async def keep(self, name: str, keep_ms: int) -> Branch:
        """Sets the lifetime, counted from now and from each later reset; 0: until the branch is dropped."""
        async with self._lock:
            branch = self.named(name)
            record = msgspec.structs.replace(
                branch.record,
                request=msgspec.structs.replace(branch.record.request, keep_ms=keep_ms),
                ends_ms=self._server.now_ms() + keep_ms if keep_ms else 0,
            )
            await self._server.in_thread(write_record, branch.folder, record)
            branch.record = record
            return branch

    async def drop(self, name: str) -> None:
        """Returns when its port is free and its files are gone."""
        async with self._lock:
            branch = self.named(name)
            del self._all[name]
            _close(await branch.end(at_once=True))
            await self._server.in_thread(_remove, branch.folder)

    def named(self, name: str) -> Branch:
        """The branch of that name."""
        if name in self._creating and name not in self._all:
            raise RewindError(f"The branch `{name}` is being made. Try again when it is ready.")
        if name not in self._all:
            raise RewindError(f"There is no branch `{name}`.", did_you_mean(name, self._all))
        return self._all[name]

    # -- making one

    def _check_limits(self) -> None:
        most = self._settings.branches.limit
        if not most:
            raise RewindError("This server makes no branches: its setting `branches.limit` is 0, as in every branch.")
        if len(self._all) + len(self._creating) >= most:
            raise RewindError(f"There are {most} branches; `branches.limit` allows no more.", "Drop one first.")
        free, size = disk_for_branch(lambda: self.space_left)(self._data_dir)
        if free < reserved_bytes(size):  # nothing could be written in it
            raise DiskFull(
                f"Branches take {self.used_bytes >> 20} MB of the disk. They may take {self.max_bytes >> 20} MB, and "
                "have to leave some of it to the server.",
                "Drop one, or reset one that has become large: `rewinddb branch list` shows their sizes.",
            )

    @property
    def space_left(self) -> int:
        """How many more bytes they may take."""
        return max(0, self.max_bytes - self.used_bytes)

    @asynccontextmanager
    async def _building(self, request: BranchRequest) -> AsyncIterator[tuple[Path, BuiltBranch]]:
        """A new folder, which is removed at the end unless it has another name by then."""
        if request.name in self._creating:
            raise RewindError(f"The branch `{request.name}` is being made already.")
        source = self.named(request.source).wake() if request.source else self._server.source
        self._creating[request.name] = request
        folder = self._folder / f"{request.name}{CREATING_SUFFIX}"
        try:
            warm = self._server.in_thread(start_fork_server)
            made = await self._builder.make(request, folder, source)
            await warm
            yield folder, made
        finally:
            del self._creating[request.name]
            await self._server.in_thread(shutil.rmtree, folder, True)

    def _record(self, request: BranchRequest, checkpoint: Checkpoint, port: int) -> BranchRecord:
        now_ms = self._server.now_ms()
        asked_ms = parse_recovery_target(request.at, now_ms).time_ms if request.at else now_ms
        return BranchRecord(
            request=request,
            port=port,
            log_index=checkpoint.log_index,
            moment_ms=asked_ms or checkpoint.time_ms,
            made_ms=now_ms,
            ends_ms=now_ms + request.keep_ms if request.keep_ms else 0,
        )

    def _check_running(self) -> None:
        if self._is_stopped:
            raise RewindError("The server is being stopped.")

    def _open(self, record: BranchRecord, made: BuiltBranch, sockets: list[socket.socket]) -> Branch:
        """Registers a branch whose folder has its final name, and accepts connections for it."""
        branch = self._add(self._folder / record.name, record)
        branch.prepared = made.prepared
        if self._settings.writes.hooks and WRITE_HOOKS not in record.request.allow and not record.request.read_only:
            branch.disabled_hooks = made.hooked_tables
        branch.listen(sockets)
        return branch

    def _add(self, folder: Path, record: BranchRecord) -> Branch:
        branch = self._all[record.name] = Branch(folder, record, self._server.loop, self._start)
        return branch

    def _start(self, record: BranchRecord, folder: Path, sockets: list[socket.socket]) -> BranchProcess:
        own = self._settings
        settings = branch_settings(own, record.name, record.port, folder / DATA_DIR, record.request.allow)
        idle_s = own.branches.idle_ms / 1000
        refusal = f"The branch `{record.name}` cannot be written to." if record.request.read_only else ""
        return BranchProcess(self._server.loop, settings, folder / LOG_FILE, sockets, idle_s, self.space_left, refusal)

    # -- ports

    async def _free_port(self) -> list[socket.socket]:
        """Opens the first one that nobody has."""
        taken = {branch.record.port for branch in self}
        first = self._settings.branches.first_port
        for port in range(first, first + MAX_PORTS_TRIED):
            if port not in taken and (sockets := await self._listen(port)):
                return sockets
        raise RewindError(
            f"No port from {first} to {first + MAX_PORTS_TRIED - 1} is free.", "Set `branches.first_port`."
        )

    async def _open_port(self, branch: Branch) -> None:
        """After a start another program may have it, or a process of before that is about to end."""
        async with self._lock:
            if branch.has_port or self._all.get(branch.record.name) is not branch:
                return
            if sockets := await self._listen(branch.record.port):
                branch.listen(sockets)

    async def _listen(self, port: int) -> list[socket.socket]:
        """Sockets for a port; none if another program has it."""
        address, loop = self._settings.driver.address, self._server.loop
        try:
            return await Deferred.fromFuture(asyncio.ensure_future(open_sockets(loop, address, port), loop=loop))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return []
            raise cannot_listen("the drivers of a branch", "driver", address, port, error) from error


def _close(sockets: Iterable[socket.socket]) -> None:
    for one in sockets:
        one.close()


def _swap(current: Path, new: Path, previous: Path) -> None:
    """Renames `current` to `previous` and `new` to `current`, or does neither. Raises RewindError."""
    try:
        with ExitStack() as undo:
            undo.callback(current.rename(previous).rename, current)
            undo.callback(new.rename(current).rename, new)
            sync_path(current.parent)
            undo.pop_all()
    except OSError as error:
        raise RewindError(f"The branch `{current.name}` was not reset: {error}.") from error


def _remove(folder: Path) -> None:
    """Deletes a branch's folder; what a crash leaves of it does not look like a branch."""
    dropped = folder.with_name(f"{folder.name}-{secrets.token_hex(4)}{DROPPED_SUFFIX}")
    folder.rename(dropped)
    shutil.rmtree(dropped)
