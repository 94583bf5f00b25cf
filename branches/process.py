"""Starts a branch's process and exchanges (kind, value) messages with it.

All are forked from one fork server, which has imported the server's code and starts with the first branch.
"""

import asyncio
import logging
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from itertools import count
from multiprocessing import get_context
from multiprocessing.connection import Connection
from multiprocessing.forkserver import ensure_running
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.branches.accounts import ServerAccounts
from rewinddb.conf.settings import Settings
from rewinddb.model.erasure import Erasure
from rewinddb.model.errors import Overloaded, RewindError

log = logging.getLogger("rewinddb.branches")

# Commands from the server.
SPACE_LEFT: Final = "space left"  # bytes that branches may still use
REOPEN: Final = "reopen"  # log files and certificates
RELAY: Final = "relay"  # the client's address; followed by a socket (`http_relay`)
CALL: Final = "call"  # (number, name, argument); answered by (number, result or `CallFailed`)
# Names of calls.
LINK_ROWS: Final = "link rows"  # into this directory; returns their `Checkpoint`
DESCRIBE_LOG: Final = "describe log"  # once it can be read up to this index; returns a `LocalLogInfo`
ERASE: Final = "erase"  # applies those of these erasures that the branch lacks
ACCOUNTS: Final = "accounts"  # takes over these `ServerAccounts`
PURGE: Final = "purge"  # removes the bytes of erased rows

HAS_ENDED: Final = "The process of the branch has ended."

_forks: Final = get_context("forkserver")


def send_socket(channel: Connection, passed: socket.socket) -> None:
    """Passes a socket over a channel. `multiprocessing` would wait for an acknowledgement on some systems."""
    with _socket_of(channel) as carrier:
        socket.send_fds(carrier, [b"\0"], [passed.fileno()])


def receive_socket(channel: Connection) -> socket.socket | None:
    """Waits for the socket of `send_socket`. Returns None if the sender has ended, or too many files are open."""
    channel.poll(None)  # the channel is non-blocking
    with _socket_of(channel) as carrier:
        _, descriptors, _, _ = socket.recv_fds(carrier, 1, 1)
    return socket.socket(fileno=descriptors[0]) if descriptors else None


@contextmanager
def _socket_of(channel: Connection) -> Iterator[socket.socket]:
    carrier = socket.socket(fileno=channel.fileno())
    try:
        yield carrier
    finally:
        carrier.detach()


class CallFailed(Struct, frozen=True):
    message: str
    is_overloaded: bool


class BranchLaunch(Struct, frozen=True, kw_only=True):
    """The arguments of a branch's process.

    Attributes:
        log_file: receives its output.
        sockets: listening sockets for drivers.
        idle_s: it exits after this long without a connection.
        space_left: the bytes that branches may still use.
        refusal: if set, all writes fail with this message.
        erasures, accounts: those of the server, which apply to the branch too.
    """

    settings: Settings
    log_file: Path
    sockets: Sequence[socket.socket]
    idle_s: float
    space_left: int
    refusal: str
    erasures: Sequence[Erasure]
    accounts: ServerAccounts


class BranchEntryPoint(Struct, frozen=True):
    """The main module of a branch's process, as for `python -m`. The fork server imports it in advance."""

    module: str

    def serve(self, launch: BranchLaunch, channel: Connection) -> None:
        """Runs the module's `serve` function, in the fork."""
        import_module(self.module).serve(launch, channel)

    def start_fork_server(self) -> None:
        """Starts the fork server if necessary. Calling this early shortens the first connection to a branch."""
        _forks.set_forkserver_preload([self.module])
        ensure_running()


class BranchProcess:
    """A branch's process. `ended` always fires, with its exit code."""

    def __init__(self, loop: asyncio.AbstractEventLoop, entry_point: BranchEntryPoint, launch: BranchLaunch) -> None:
        self.ended: Deferred[int] = Deferred()
        self.pid: int | None = None
        self.accounts: ServerAccounts | None = launch.accounts  # the last that it was sent
        self._loop = loop
        self._numbers = count()
        self._pending: dict[int, Deferred[Any]] = {}
        self._channel, theirs = _forks.Pipe()
        self._process = _forks.Process(target=entry_point.serve, args=(launch, theirs), daemon=True)

        def start() -> None:
            entry_point.start_fork_server()
            self._process.start()  # the first start blocks until the fork server has imported its modules

        self._starting = deferToThread(start)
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

    # -- commands

    @property
    def has_ended(self) -> bool:
        return self._channel.closed

    def send(self, kind: str, value: Any = None) -> None:
        """Sends a command once the process has started. Does nothing if it has exited."""

        def send(started: Any) -> Any:
            if not self._channel.closed:
                try:
                    self._channel.send((kind, value))
                except OSError:
                    log.info("process %s of a branch has just ended", self.pid)
            return started

        self._starting.addCallback(send)

    def serve_relay(self, end: socket.socket, address: tuple[str, int]) -> None:
        """Passes one end of a socket pair to the process, and closes it here."""

        def send(started: Any) -> Any:
            with end, suppress(OSError):  # if the process has ended, the other end of the pair closes
                self._channel.send((RELAY, address))
                send_socket(self._channel, end)
            return started

        self._starting.addCallback(send)

    def call(self, name: str, argument: Any = None) -> Deferred[Any]:
        """Runs one of the calls of `app.branch_server` once the branch is serving. Fails with RewindError."""
        response: Deferred[Any] = Deferred()
        if self._channel.closed:
            response.errback(RewindError(HAS_ENDED))
        else:
            self._pending[number := next(self._numbers)] = response
            self.send(CALL, (number, name, argument))
        return response

    def link_rows(self, folder: Path) -> Deferred[Checkpoint]:
        """Has the process hard-link its current rows into a new directory."""
        return self.call(LINK_ROWS, folder)

    def stop(self) -> None:
        """Requests a clean shutdown."""
        self._starting.addCallback(lambda _: None if self.ended.called else self._process.terminate())

    def kill(self) -> None:
        self._starting.addCallback(lambda _: None if self.ended.called else self._process.kill())

    # -- responses

    def _on_message(self) -> None:
        try:
            number, result = self._channel.recv()
        except EOFError, OSError:
            self._loop.remove_reader(self._channel.fileno())
            return
        if isinstance(result, CallFailed):
            self._pending.pop(number).errback((Overloaded if result.is_overloaded else RewindError)(result.message))
        else:
            self._pending.pop(number).callback(result)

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
            self._pending.popitem()[1].errback(RewindError(HAS_ENDED))
        self.ended.callback(code)
