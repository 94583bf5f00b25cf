"""Creates, resets and drops this server's branches, and enforces their lifetime and disk limit.

Invariant: a branch exists completely or not at all. It is built in a directory with a suffix, which is removed at
startup, and accepts connections last.
"""

import asyncio
import errno
import logging
import secrets
import shutil
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread
from twisted.python.failure import Failure

from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, Checkpoint
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.branches.accounts import ServerAccounts
from rewinddb.branches.branch import FAILED, PORT_TAKEN, Branch
from rewinddb.branches.builder import BranchBuilder, BuiltBranch, LiveRows, RowsSource
from rewinddb.branches.disk import disk_for_branch, disk_limit, measure_branches
from rewinddb.branches.process import ACCOUNTS, REOPEN, SPACE_LEFT, BranchEntryPoint, BranchLaunch, BranchProcess
from rewinddb.branches.provenance import read_provenance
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
from rewinddb.branches.settings import branch_settings
from rewinddb.conf.settings import Settings
from rewinddb.history.table_successors import access_catalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.erasure import ERASURE_LIST, Erasure
from rewinddb.model.errors import Corrupt, DiskFull, RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.text.formatting import format_size
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.model.users import USERS
from rewinddb.operating_system.os_calls import monotonic_seconds, remove_tree, sync_path
from rewinddb.operating_system.paths import exists, is_dir
from rewinddb.proxy.sockets import open_sockets
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.host.ports import cannot_listen

log = logging.getLogger("rewinddb.branches")

BRANCHES_DIR: Final = "branches"  # in the data directory, so that files can be hard-linked
MAX_PORTS_TRIED: Final = 1000
MAX_PAST_STATES: Final = 8  # that a branch serves at once, for `rewinddb at`
RENEWALS: Final = 100  # per lifetime
MEASURE_INTERVAL_S: Final = 10.0
STOP_TIMEOUT_S: Final = 20.0  # at shutdown, branch processes are killed after this time


class BranchHost(msgspec.Struct, frozen=True, kw_only=True):
    """What branches need from their server.

    Attributes:
        now_ms: the log time.
        retention_ms: the time used for expiry.
        seconds: a monotonic clock.
        kept: returns the server's directories whose files branches may share.
        source: links the server's current rows.
        in_thread: runs blocking calls.
        is_branch: whether the server is itself a branch.
        erasures: returns the server's erasure list.
        catalog: returns the server's catalog.
    """

    loop: asyncio.AbstractEventLoop
    now_ms: Callable[[], int]
    retention_ms: Callable[[], int]
    seconds: MonotonicClock
    kept: Callable[[], Sequence[Path]]
    source: RowsSource
    in_thread: Callable[..., Deferred[Any]]
    entry_point: BranchEntryPoint
    erasures: Callable[[], Sequence[Erasure]]
    catalog: Callable[[], Catalog]
    is_branch: bool = False


class BranchService:
    """The branches of one server. Call `begin` at startup, `tick` once per second, and `stop` at shutdown."""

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
        self._maintenance = BackgroundTask("branch maintenance", log, level=logging.ERROR)
        self._is_stopped = False
        self._access: tuple[tuple[int, int], bytes] = ((0, -1), b"")  # by the catalog's identity and revision
        self._lock = DeferredLock()  # held while the directory, record or port of an existing branch changes

    def __iter__(self) -> Iterator[Branch]:
        return iter(list(self._all.values()))

    @property
    def creating(self) -> list[BranchRequest]:
        """The requests of branches that are not ready yet."""
        return list(self._creating.values())

    # -- lifecycle

    async def begin(self) -> None:
        """Loads the existing branches, opens their ports and removes incomplete ones. Raises OSError."""
        for folder in sorted(self._folder.iterdir()) if exists(self._folder) else ():
            if folder.suffix == REPLACED_SUFFIX and not exists(folder.with_suffix("")):  # a reset was interrupted
                folder = folder.rename(folder.with_suffix(""))
            if folder.suffix in (CREATING_SUFFIX, DROPPED_SUFFIX, REPLACED_SUFFIX):
                shutil.rmtree(folder)
            elif is_dir(folder):
                try:
                    self._add(folder, read_record(folder))
                except Corrupt as error:
                    log.error("%s", error)
        for branch in self:
            try:
                if not self._has_expired(branch):
                    await self._open_port(branch)
            except RewindError as error:
                log.error("%s", error)
        self.tick()

    def _has_expired(self, branch: Branch) -> bool:
        return 0 < branch.record.ends_ms <= self._server.retention_ms()

    def tick(self) -> None:
        """Drops expired branches, retries ports that were taken, and measures disk usage."""
        if self._all and not self._is_stopped:
            self._send_accounts()
            self._maintenance.start(self._maintain)

    def _accounts(self, request: BranchRequest) -> ServerAccounts:
        catalog = self._server.catalog()
        if self._access[0] != (version := (id(catalog), catalog.revision)):
            self._access = version, access_catalog(catalog, USERS.all(catalog))
        return ServerAccounts(self._access[1], request.credential)

    def _send_accounts(self) -> None:
        """A sleeping branch gets the accounts when it starts."""

        def resend(failure: Failure, process: BranchProcess) -> None:
            process.accounts = None
            if not process.has_ended:
                log.warning("a branch could not take over the server's users: %s", failure.value)

        for branch in self:
            process = branch.process
            if process is not None and process.accounts != (accounts := self._accounts(branch.record.request)):
                process.accounts = accounts
                process.call(ACCOUNTS, accounts).addErrback(resend, process)

    async def _renew(self, branch: Branch) -> None:
        """Restarts the lifetime of a branch that is in use. It is stored once it has moved by a hundredth."""
        keep_ms, now_ms = branch.record.request.keep_ms, self._server.now_ms()
        if branch.take_use() and keep_ms and now_ms + keep_ms - branch.record.ends_ms > keep_ms // RENEWALS:
            await self.keep(branch.record.name, None)

    async def _maintain(self) -> None:
        for branch in self:
            name = branch.record.name
            if self._all.get(name) is not branch:  # dropped or reset during an earlier await
                continue
            await self._renew(branch)
            if self._has_expired(branch) and name not in self._creating:
                log.info("dropping expired branch %s", name)
                await self.drop(name)
            elif not branch.has_port:
                await self._open_port(branch)
        if self._server.seconds() - self._measured_s >= MEASURE_INTERVAL_S:
            await self.measure()

    async def measure(self) -> None:
        """Measures disk usage and sends the remaining space to the running processes."""
        self._measured_s = self._server.seconds()
        folders = {branch.record.name: branch.folder for branch in self}
        self.used_bytes, sizes = await self._server.in_thread(measure_branches, self._server.kept(), folders)
        for branch in self:
            branch.size = sizes.get(branch.record.name, branch.size)
            if branch.process is not None:
                branch.process.send(SPACE_LEFT, self.space_left)

    def reopen(self) -> None:
        """Makes the running processes reload their log files and certificates."""
        for branch in self:
            if branch.process is not None:
                branch.process.send(REOPEN)

    async def stop(self) -> None:
        """Stops all processes. The branches stay on disk."""
        self._is_stopped = True
        branches, self._all = list(self), {}
        processes = [branch.process for branch in branches if branch.process is not None]
        killing = [self._server.loop.call_later(STOP_TIMEOUT_S, process.kill) for process in processes]
        for ending in [ensureDeferred(branch.end()) for branch in branches]:
            _close(await ending)
        for timer in killing:
            timer.cancel()

    # -- user operations; all raise RewindError

    async def create(self, request: BranchRequest) -> Branch:
        """Creates a branch. Nothing is left on failure."""
        if request.name in self._all:
            raise RewindError(f"Branch `{request.name}` already exists.")
        if exists(self._folder / request.name):
            raise RewindError(
                f"The directory of a damaged branch `{request.name}` still exists.",
                f"Delete {self._folder / request.name}, or choose another name.",
            )
        self._check_limits(request)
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

    async def reset(self, name: str, keep_ms: int | None = None) -> Branch:
        """Recreates a branch from its request, on the same port. If that fails, the branch is unchanged.

        `keep_ms` sets a new lifetime, as `keep` does.
        """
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
            if keep_ms is not None:
                record = record.with_lifetime(keep_ms, record.made_ms)
            await self._server.in_thread(write_record, folder, record)
            branch = await self._replace(old, folder, record, made)
        await self.measure()
        return branch

    async def _replace(self, old: Branch, folder: Path, record: BranchRecord, made: BuiltBranch) -> Branch:
        """Replaces a branch's directory with a complete new one. The previous one is deleted last."""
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

    async def keep(self, name: str, keep_ms: int | None) -> Branch:
        """Sets the lifetime, counted from now and from each later use or reset. 0: unlimited; None: the same."""
        async with self._lock:
            branch = self.named(name)
            keep_ms = branch.record.request.keep_ms if keep_ms is None else keep_ms
            record = branch.record.with_lifetime(keep_ms, self._server.now_ms())
            await self._server.in_thread(write_record, branch.folder, record)
            branch.record = record
            return branch

    async def drop(self, name: str) -> None:
        """Drops a branch. Returns when its port is free and its files are deleted."""
        async with self._lock:
            branch = self.named(name)
            del self._all[name]
            _close(await branch.end(at_once=True))
            await self._server.in_thread(_remove, branch.folder)

    def named(self, name: str) -> Branch:
        if name in self._creating and name not in self._all:
            raise RewindError(f"The branch `{name}` is being created. Try again when it is ready.")
        if name not in self._all:
            raise RewindError(f"There is no branch `{name}`.", did_you_mean(name, self._all))
        return self._all[name]

    def awake(self, name: str) -> BranchProcess:
        """Returns a branch's process, and starts it if necessary."""
        branch = self.named(name)
        if not branch.has_port:
            raise RewindError(
                f"The branch `{name}` cannot be started, because another program uses its port {branch.record.port}.",
                "Stop that program.",
            )
        return branch.wake()

    async def link_rows(self, name: str, folder: Path) -> Checkpoint:
        """Hard-links a branch's current rows into a new directory."""
        return await self._builder.link(self.awake(name), folder)

    # -- creation

    def _check_limits(self, request: BranchRequest) -> None:
        maximum = self._settings.branches.limit
        if self._server.is_branch and request.read_only and not request.prepare:
            maximum = MAX_PAST_STATES
        if not maximum:
            raise RewindError(
                "Branches are disabled on this server: `branches.limit` is 0, as in every branch.",
                "Use `rewinddb branch create --from` on its server." if self._server.is_branch else "",
            )
        if len(self._all) + len(self._creating) >= maximum:
            raise RewindError(f"There are {maximum} branches; `branches.limit` allows no more.", "Drop one first.")
        space = disk_for_branch(lambda: self.space_left)(self._data_dir)
        if space.free_bytes < space.levels.reserve:  # the new branch would refuse all writes
            raise DiskFull(
                f"Not enough disk space for a branch: branches use {format_size(self.used_bytes)} of their limit "
                f"of {format_size(self.max_bytes)}, and part of the disk is reserved for the server.",
                "Drop a branch, or reset a large one: `rewinddb branch list` shows their sizes.",
            )

    @property
    def space_left(self) -> int:
        """The number of bytes that branches may still use."""
        return max(0, self.max_bytes - self.used_bytes)

    @asynccontextmanager
    async def _building(self, request: BranchRequest) -> AsyncIterator[tuple[Path, BuiltBranch]]:
        """Builds a branch in a temporary directory, which is removed afterwards unless it was renamed."""
        if request.name in self._creating:
            raise RewindError(f"The branch `{request.name}` is already being created.")
        source, parent = self._server.source, None
        if request.source:
            source, parent = self.awake(request.source), read_provenance(self.named(request.source).folder)
        self._creating[request.name] = request
        folder = self._folder / f"{request.name}{CREATING_SUFFIX}"
        try:
            warm = self._server.in_thread(self._server.entry_point.start_fork_server)
            made = await self._builder.make(request, folder, source, partial(self._accounts, request), parent)
            await warm
            yield folder, made
        finally:
            del self._creating[request.name]
            await self._server.in_thread(remove_tree, folder)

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
            raise RewindError("The server is shutting down.")

    def _open(self, record: BranchRecord, made: BuiltBranch, sockets: list[socket.socket]) -> Branch:
        """Registers a branch whose directory has its final name, and accepts connections for it."""
        branch = self._add(self._folder / record.name, record)
        branch.prepared = made.prepared
        branch.listen(sockets)
        return branch

    def _add(self, folder: Path, record: BranchRecord) -> Branch:
        branch = self._all[record.name] = Branch(folder, record, self._server.loop, self._start)
        return branch

    def _start(self, record: BranchRecord, folder: Path, sockets: list[socket.socket]) -> BranchProcess:
        launch = BranchLaunch(
            settings=branch_settings(self._settings, record.name, record.port, folder / DATA_DIR, record.request.allow),
            log_file=folder / LOG_FILE,
            sockets=tuple(sockets),
            idle_s=self._settings.branches.idle_ms / 1000,
            space_left=self.space_left,
            refusal=f"The branch `{record.name}` cannot be written to." if record.request.read_only else "",
            erasures=self._server.erasures(),
            accounts=self._accounts(record.request),
        )
        return BranchProcess(self._server.loop, self._server.entry_point, launch)

    # -- ports

    async def _free_port(self) -> list[socket.socket]:
        taken = {branch.record.port for branch in self}
        first = self._settings.branches.first_port
        for port in range(first, first + MAX_PORTS_TRIED):
            if port not in taken and (sockets := await self._listen(port)):
                return sockets
        raise RewindError(
            f"No port from {first} to {first + MAX_PORTS_TRIED - 1} is free.", "Set `branches.first_port`."
        )

    async def _open_port(self, branch: Branch) -> None:
        """Tries to listen on a branch's port, which another program or an exiting process may hold."""
        async with self._lock:
            if branch.has_port or self._all.get(branch.record.name) is not branch:
                return
            if sockets := await self._listen(branch.record.port):
                branch.listen(sockets)

    async def _listen(self, port: int) -> list[socket.socket]:
        """Returns listening sockets for a port, or [] if it is in use."""
        driver, loop = self._settings.driver, self._server.loop
        try:
            return await Deferred.fromFuture(loop.run_in_executor(None, open_sockets, driver.addresses, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return []
            raise cannot_listen("the drivers of a branch", "driver", driver.address, port, error) from error


def create_branch_service(
    context: ServerContext, checkpoints: CheckpointManager, history: HistoryReader, entry_point: BranchEntryPoint
) -> BranchService:
    directory, now_ms = context.directory, context.log_time.now_ms
    host = BranchHost(
        loop=context.loop,
        now_ms=now_ms,
        retention_ms=context.log_time.retention_ms,
        seconds=monotonic_seconds,
        kept=lambda: (directory.rows, directory.path / CHECKPOINTS_DIR),
        source=LiveRows(context.node, checkpoints, context.reactor),
        in_thread=deferToThread,
        entry_point=entry_point,
        is_branch=checkpoints.is_branch,
        catalog=lambda: context.machine.catalog,
        erasures=lambda: tuple(context.documents.all(ERASURE_LIST).values()),
    )
    launcher, pause = context.launcher, partial(deferLater, context.reactor)
    builder = BranchBuilder(launcher=launcher, history=history, in_thread=deferToThread, pause=pause, now_ms=now_ms)
    return BranchService(context.settings, directory.path, host, builder)


def branch_issues(branches: BranchService) -> Iterator[Issue]:
    """Yields the rows of `current_issues` about branches."""
    for branch in branches:
        record, own = branch.record, format_size(branch.size.own)
        name, info = record.name, {"branch": record.name, "port": record.port}
        if branch.size.is_mostly_unshared:
            text = (
                f"Branch {name} uses {own} of disk space, nearly as much as a full copy, because it shares few "
                f"files with the server. `rewinddb branch drop {name}` frees that space."
            )
            yield Issue.warning("branch_is_a_copy", name, text, {**info, "own_bytes": branch.size.own})
        if branch.state == PORT_TAKEN:
            text = f"Branch {name} is unreachable: another program uses its port {record.port}. Stop that program."
            yield Issue.warning("branch_port_taken", name, text, info)
        elif branch.state == FAILED:
            text = f"The process of branch {name} has failed. The reason is in {branch.folder / LOG_FILE}."
            yield Issue.warning("branch_failed", name, text, info)
    if branches.space_left <= 0:
        text = (
            f"Branches use {format_size(branches.used_bytes)} of disk space, which is their limit "
            "(`branches.max_bytes`): they refuse writes. Drop a branch, or reset a large one."
        )
        yield Issue.warning("branches_full", "", text, {"limit_bytes": branches.max_bytes})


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
    """Deletes a branch's directory. It is renamed first, so that a crash leaves no partial branch."""
    dropped = folder.with_name(f"{folder.name}-{secrets.token_hex(4)}{DROPPED_SUFFIX}")
    folder.rename(dropped)
    shutil.rmtree(dropped)
