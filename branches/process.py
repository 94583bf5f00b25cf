"""The processes of branches, as the server sees them.

All are forks of one process that has loaded the code (`preloaded`). It starts with the first of them.

One rule: what a process is told, or says, is a pair: a word and a value. See `serving`.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections import deque
from collections.abc import Sequence
from importlib import import_module
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.forkserver import ensure_running
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.checkpoints import Checkpoint
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.branches")

SERVING: Final = "rewinddb.app.branch_server"  # by name: it needs the whole server, and so this file

# What the server says.
SPACE_LEFT: Final = "room"  # bytes that branches may still take
LINK_ROWS: Final = "link rows"  # into this folder; answered by ROWS or FAILED
REOPEN: Final = "reopen"  # log files and certificates
# What a process says.
ROWS: Final = "rows"  # the `Checkpoint` of rows that were linked
FAILED: Final = "failed"  # why they were not

_forks: Final = get_context("forkserver")
_forks.set_forkserver_preload(["rewinddb.app.branch_preload"])


def start_fork_server() -> None:
    """Starts the process that loads it, so that the first to connect to a branch waits less."""
    ensure_running()


def _serve(*given: Any) -> None:
    import_module(SERVING).serve(*given)


class BranchProcess:
    """One process. `ended` fires with its exit code, whatever happens.

    settings: of a whole server. log_file: for what it prints. sockets: that drivers connect to. idle_s: it ends when
    nobody was connected for so long. room: bytes that branches may still take of the disk. refusal: of all writes, if
    it is given.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: Settings,
        log_file: Path,
        sockets: Sequence[socket.socket],
        idle_s: float,
        room: int,
        refusal: str = "",
    ) -> None:
        self.ended: Deferred[int] = Deferred()
        self.pid: int | None = None
        self._loop = loop
        self._pending: deque[Deferred[Any]] = deque()
        self._channel, theirs = _forks.Pipe()
        self._process = _forks.Process(
            target=_serve, args=(settings, log_file, tuple(sockets), theirs, idle_s, room, refusal), daemon=True
        )
        self._starting = deferToThread(self._process.start)  # the first one waits until the code is loaded
        self._starting.addBoth(self._started, theirs)

    def _started(self, failure: Any, theirs: Connection) -> None:
        theirs.close()
        if failure is not None:
            log.error("the process of a branch could not be started: %s", failure.value)
            self._loop.call_soon(self._end, 1)
            return
        self.pid = self._process.pid
        self._loop.add_reader(self._channel.fileno(), self._on_message)
        self._loop.add_reader(self._process.sentinel, self._on_exit)

    # -- what it is told

    def send(self, word: str, value: Any = None) -> None:
        """Says something, once it has started. No effect if it has ended."""

        def send(started: Any) -> Any:
            if not self._channel.closed:
                try:
                    self._channel.send((word, value))
                except OSError:
                    log.info("process %s of a branch has just ended", self.pid)
            return started

        self._starting.addCallback(send)

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Has it make `folder` hold its rows as they are."""
        asked: Deferred[Checkpoint] = Deferred()
        self._pending.append(asked)
        self.send(LINK_ROWS, str(folder))
        return asked

    def stop(self) -> None:
        """Has it end in good order."""
        self._starting.addCallback(lambda _: None if self.ended.called else self._process.terminate())

    def kill(self) -> None:
        self._starting.addCallback(lambda _: None if self.ended.called else self._process.kill())

    # -- what it says

    def _on_message(self) -> None:
        try:
            word, value = self._channel.recv()
        except (EOFError, OSError):
            self._loop.remove_reader(self._channel.fileno())
            return
        if word == ROWS:
            self._pending.popleft().callback(value)
        else:
            self._pending.popleft().errback(RewindError(value))

    def _on_exit(self) -> None:
        self._loop.remove_reader(self._process.sentinel)
        self._loop.remove_reader(self._channel.fileno())
        self._process.join()
        code = self._process.exitcode
        self._process.close()
        self._end(1 if code is None else code)

    def _end(self, code: int) -> None:
        self._channel.close()
        while self._pending:
            self._pending.popleft().errback(RewindError("The process of the branch has ended."))
        self.ended.callback(code)
