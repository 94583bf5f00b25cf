"""The runtime state of one branch: its port, and a process while clients use it.

    asleep ──a client connects──► awake ──idle timeout──► asleep

The server listens on the port but never accepts. A client waits in the backlog until the branch's process, which
inherits the socket, accepts it, so no connection is refused while the process starts.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rewinddb.branches.disk import BranchSize
from rewinddb.branches.prepare.statements import StatementReport
from rewinddb.branches.process import BranchProcess
from rewinddb.branches.record import LOG_FILE, LOGIN_REFUSED_FILE, USED_FILE, BranchRecord
from rewinddb.operating_system.paths import exists

log = logging.getLogger("rewinddb.branches")

ASLEEP: Final = "asleep"
AWAKE: Final = "awake"
PORT_TAKEN: Final = "port taken"
FAILED: Final = "failed"
RESTART_DELAYS_S: Final = (1.0, 5.0, 30.0)  # after the first, second and any later failure

StartProcess = Callable[[BranchRecord, Path, list[socket.socket]], BranchProcess]


class Branch:
    """One branch. See `record` for the contents of its directory."""

    def __init__(
        self, folder: Path, record: BranchRecord, loop: asyncio.AbstractEventLoop, start: StartProcess
    ) -> None:
        self.folder = folder
        self.record = record
        self.size = BranchSize()
        self.prepared: list[StatementReport] = []  # results of the `prepare` statements; not stored
        self.process: BranchProcess | None = None
        self._loop = loop
        self._start = start
        self._sockets: list[socket.socket] = []
        self._failures = 0
        self._seen_use_ns = self._last_use_ns()
        self._is_ended = False

    @property
    def state(self) -> str:
        if self.process is not None:
            return AWAKE
        if not self._sockets:
            return PORT_TAKEN
        return FAILED if self._failures else ASLEEP

    @property
    def has_port(self) -> bool:
        return bool(self._sockets)

    @property
    def is_used(self) -> bool:
        """Whether a client has logged in since the branch was created or reset."""
        return exists(self.folder / USED_FILE)

    def take_use(self) -> bool:
        """Whether a client has been logged in since the last call."""
        seen_ns, self._seen_use_ns = self._seen_use_ns, self._last_use_ns()
        return seen_ns != self._seen_use_ns

    def _last_use_ns(self) -> int:
        try:
            return (self.folder / USED_FILE).stat().st_mtime_ns
        except FileNotFoundError:
            return 0

    @property
    def has_refused_login(self) -> bool:
        return exists(self.folder / LOGIN_REFUSED_FILE)

    def listen(self, sockets: list[socket.socket]) -> None:
        """Starts the branch's process when a client connects to one of these listening sockets."""
        self._sockets = sockets
        self._watch()

    def _watch(self) -> None:
        for listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self.wake)

    def _unwatch(self) -> None:
        for listening in self._sockets:
            self._loop.remove_reader(listening.fileno())

    def wake(self) -> BranchProcess:
        """Returns the branch's process, starting it if necessary."""
        if self.process is None:
            self._unwatch()
            self.process = self._start(self.record, self.folder, self._sockets)
            self.process.ended.addCallback(self._ended)
        return self.process

    def _ended(self, code: int) -> None:
        self.process = None
        self._failures = self._failures + 1 if code else 0
        if self._is_ended:
            return
        if code:
            delay_s = RESTART_DELAYS_S[min(self._failures, len(RESTART_DELAYS_S)) - 1]
            log.error("the process of branch %s failed; see %s", self.record.name, self.folder / LOG_FILE)
            self._loop.call_later(delay_s, lambda: None if self._is_ended or self.process else self._watch())
        else:
            self._watch()

    async def end(self, at_once: bool = False) -> list[socket.socket]:
        """Stops the process, or kills it if `at_once`. Returns the sockets, which are still listening."""
        if (process := self.process) is None:
            self._unwatch()
        sockets, self._sockets, self._is_ended = self._sockets, [], True
        if process is None:
            return sockets
        if at_once:
            process.kill()
        else:
            process.stop()
        await process.ended
        return sockets
