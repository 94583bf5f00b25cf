"""One branch while the server runs: its port, and a process as long as somebody uses it.

    asleep ──somebody connects──► awake ──nobody connected for a while──► asleep

One rule: the server itself listens at the port, and never takes a connection. Who connects waits in the socket until
the process, which has the same socket, takes the connection. So nobody is turned away in between.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from rewinddb.branches.disk import BranchSize
from rewinddb.branches.process import BranchProcess
from rewinddb.branches.record import USED_FILE, BranchRecord

log = logging.getLogger("rewinddb.branches")

ASLEEP: Final = "asleep"
AWAKE: Final = "awake"
PORT_TAKEN: Final = "port taken"
FAILED: Final = "failed"
RESTART_DELAYS_S: Final = (1.0, 5.0, 30.0)  # after a process has failed once, twice, more often

StartProcess = Callable[[BranchRecord, Path, list[socket.socket]], BranchProcess]


class Branch:
    """folder: see `record`."""

    def __init__(
        self, folder: Path, record: BranchRecord, loop: asyncio.AbstractEventLoop, start: StartProcess
    ) -> None:
        self.folder = folder
        self.record = record
        self.size = BranchSize()
        self.prepared: list[dict[str, Any]] = []  # what its statements came to, as long as the server runs
        self.disabled_hooks: list[str] = []  # tables whose write hook runs on the server, but not here; likewise
        self.process: BranchProcess | None = None
        self._loop = loop
        self._start = start
        self._sockets: list[socket.socket] = []
        self._failures = 0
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
        return (self.folder / USED_FILE).exists()

    def listen(self, sockets: list[socket.socket]) -> None:
        """Wakes it when somebody connects. sockets: of `open_sockets`."""
        self._sockets = sockets
        self._watch()

    def _watch(self) -> None:
        for listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self.wake)

    def _unwatch(self) -> None:
        for listening in self._sockets:
            self._loop.remove_reader(listening.fileno())

    def wake(self) -> BranchProcess:
        """Its process, which is started if there is none."""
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
            rest_s = RESTART_DELAYS_S[min(self._failures, len(RESTART_DELAYS_S)) - 1]
            log.error("the process of the branch %s failed; see %s", self.record.name, self.folder / "server.log")
            self._loop.call_later(rest_s, lambda: None if self._is_ended or self.process else self._watch())
        else:
            self._watch()

    async def end(self, at_once: bool = False) -> list[socket.socket]:
        """Ends its process. Gives its sockets, which still listen. at_once: what it has not written is not needed."""
        sockets, self._sockets, self._is_ended = self._sockets, [], True
        process = self.process
        if process is None:
            for listening in sockets:
                self._loop.remove_reader(listening.fileno())
            return sockets
        if at_once:
            process.kill()
        else:
            process.stop()
        await process.ended
        return sockets
