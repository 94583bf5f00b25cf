"""The process that serves a branch: an ordinary server on a port that its parent opened.

It never outlives its parent server: it exits when the channel between them closes.
"""

import asyncio
import logging
import os
import signal
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from multiprocessing import current_process
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.defer import ensureDeferred
from twisted.internet.task import LoopingCall, deferLater

from rewinddb.app.daemon import Daemon, init_process
from rewinddb.app.inherited import Inherited
from rewinddb.app.lifecycle import inherit_accounts
from rewinddb.app.upgrades.runner import migrate
from rewinddb.app.worker import INTERACTIVE_NICENESS
from rewinddb.branches import process
from rewinddb.branches.disk import disk_for_branch
from rewinddb.branches.http_relay import RelayServer
from rewinddb.branches.record import LOGIN_REFUSED_FILE, USED_FILE
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.server.host import log_output
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.event_loop import install_reactor

if TYPE_CHECKING:
    from rewinddb.app.assembly import Assembly

log = logging.getLogger("rewinddb.branches")

EXIT_PARENT_GONE: Final = 3  # exit code: the server is gone
USE_INTERVAL_S: Final = 1.0
POLL_INTERVAL_S: Final = 0.02
DISK_NAME: Final = "The disk space available to branches"
IDLE_CHECKS: Final = 10  # checks for connections per idle timeout
OOM_SCORE_ADJ: Final = "500"  # of 1000; makes the Linux OOM killer choose this process before the server
OOM_FILE: Final = Path("/proc/self/oom_score_adj")


def serve(launch: process.BranchLaunch, channel: Connection) -> None:
    """Serves a branch until it is idle or stopped, then exits the process."""
    settings, log_file = launch.settings, launch.log_file
    code = 1
    try:
        _init_branch_process(log_file)
        init_process(settings)
        directory = DataDirectory(Path(settings.server.data_dir))
        migrate(directory)
        loop = install_reactor()
        parent = ParentChannel(channel, launch.space_left)
        inherited = Inherited(
            erasures=launch.erasures,
            accounts=launch.accounts,
            sockets=launch.sockets,
            disk=disk_for_branch(lambda: parent.room),
            disk_name=DISK_NAME,
            is_branch=True,
        )
        daemon = Daemon(settings, directory, loop, inherited)
        if launch.refusal:
            daemon.refuse_writes(launch.refusal)
        uses = LoopingCall(_record_use, daemon.assembly, log_file.with_name(USED_FILE))
        uses.clock = daemon.assembly.reactor
        uses.start(USE_INTERVAL_S)
        daemon.assembly.clients.login.on_next_failure = partial(_record_login, log_file.with_name(LOGIN_REFUSED_FILE))
        parent.follow(daemon, loop, launch.idle_s)
        code = daemon.run()
        directory.close()
    except BaseException:
        logging.getLogger("rewinddb.server").critical("the branch cannot be served", exc_info=True)
    finally:
        log_output.shut_down()
        os._exit(code)  # blocked threads would delay a normal exit


def _record_use(assembly: Assembly, marker: Path) -> None:
    """Touches the marker for the clients that are logged in, and for one that comes and goes before the next call."""
    users = assembly.clients.users
    users.on_next_login = partial(_record_login, marker)
    if any(users.counts.values()):
        _record_login(marker)


def _record_login(marker: Path) -> None:
    try:
        marker.touch()
    except OSError as error:  # a full disk must not prevent the login
        log.warning("a login could not be recorded in %s: %s", marker, error)


def _init_branch_process(log_file: Path) -> None:
    """Resets signal handlers, redirects output to the branch's log, and lowers the priority below the server's."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
    output = os.open(log_file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for stream in (1, 2):
        os.dup2(output, stream)
    os.close(output)
    current_process().daemon = False  # or it could not start the processes that serve its past states
    os.nice(INTERACTIVE_NICENESS)
    with suppress(OSError):  # only Linux has such a file
        OOM_FILE.write_text(OOM_SCORE_ADJ)


_CALLS: Final[dict[str, Callable[[Assembly, Any], Awaitable[Any]]]] = {
    process.LINK_ROWS: lambda assembly, folder: assembly.storage.checkpoints.link_rows(folder),
    process.DESCRIBE_LOG: lambda assembly, log_index: assembly.features.backups.history.describe_log(log_index),
    process.ERASE: lambda assembly, erasures: assembly.features.erasures.inherit(erasures),
    process.ACCOUNTS: inherit_accounts,
    process.PURGE: lambda assembly, _: assembly.features.erasures.member.purge(),
}
"""What the parent server can request with `BranchProcess.call`."""


class ParentChannel:
    """The channel to the parent server. `room` is the disk space in bytes that branches may still use."""

    def __init__(self, channel: Connection, room: int) -> None:
        self.room = room
        self._channel = channel
        self._daemon: Daemon
        self._idle_checks = self._running_calls = 0

    def follow(self, daemon: Daemon, loop: asyncio.AbstractEventLoop, idle_s: float) -> None:
        """Handles the parent's commands, and stops the process after `idle_s` without a connection."""
        self._daemon = daemon
        loop.add_reader(self._channel.fileno(), self._on_command)
        idle_checks = LoopingCall(self._check_idle, idle_s)
        idle_checks.clock = daemon.assembly.reactor
        idle_checks.start(idle_s / IDLE_CHECKS, now=False)

    def _check_idle(self, idle_s: float) -> None:
        assembly = self._daemon.assembly
        is_used = assembly.clients.connections or assembly.listener.adopting or not assembly.is_started
        self._idle_checks = 0 if is_used or self._running_calls else self._idle_checks + 1
        if self._idle_checks == IDLE_CHECKS:
            assembly.listener.stop()  # later connections wait for the next process
            self._daemon.stop(f"no connection for {idle_s:.0f} s")

    def _on_command(self) -> None:
        try:
            command, value = self._channel.recv()
        except EOFError, OSError:
            os._exit(EXIT_PARENT_GONE)
        if command == process.SPACE_LEFT:
            self.room = value
        elif command == process.REOPEN:
            self._daemon.reopen()
        elif command == process.CALL:
            ensureDeferred(self._answer(*value))
        elif command == process.RELAY:
            if (end := process.receive_socket(self._channel)) is None:
                log.error("lost a connection of the console: the server has ended, or too many files are open")
            else:
                self._serve_relay(end, value)

    def _serve_relay(self, end: socket.socket, address: tuple[str, int]) -> None:
        assembly = self._daemon.assembly
        if assembly.is_started:
            RelayServer(assembly.clients, address).attach(assembly.reactor, end)
        else:
            assembly.reactor.callLater(POLL_INTERVAL_S, self._serve_relay, end, address)

    async def _answer(self, number: int, name: str, argument: Any) -> None:
        assembly = self._daemon.assembly
        self._running_calls, self._idle_checks = self._running_calls + 1, 0
        try:
            while not assembly.is_started:  # the log has not been replayed yet
                await deferLater(assembly.reactor, POLL_INTERVAL_S)
            result = await _CALLS[name](assembly, argument)
        except Exception as error:
            if not isinstance(error, RewindError):
                log.exception("the call `%s` failed", name)
            result = process.CallFailed(str(error), isinstance(error, Overloaded))
        self._running_calls -= 1
        self._channel.send((number, result))
