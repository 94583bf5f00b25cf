"""The server's handles for its reader processes.

If a process exits or its channel closes, both are torn down, exactly once.
"""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.proxy.connection import HandoffState, SendConnection
from rewinddb.proxy.forward import Forwarder
from rewinddb.server.host.cpu import cpu_wait_s, schedstat_of
from rewinddb.server.readers.channel import MessageKind, QueryChannel, ReaderChannel
from rewinddb.server.readers.messages import READER, ReaderSetup, ReaderStatus
from rewinddb.server.readers.scan_peer import ScanPeer
from rewinddb.server.readers.socket_passing import SocketPassing, SocketState

log = logging.getLogger("rewinddb.readers")

COMMAND: Final = [sys.executable, "-m", "rewinddb.app.reader"]
UNRESPONSIVE_TICKS: Final = 3  # a reader silent for this many seconds gets no new work
ForwarderFactory = Callable[[QueryChannel], Forwarder]
AdoptConnection = Callable[[socket.socket, HandoffState | None, SendConnection], None]


@dataclass(eq=False, repr=False)
class ReaderHandle:
    """Starts, monitors and communicates with one reader.

    Args:
        handle_message: Called with (this reader, kind, body) for each message other than QUERY, PART and RESPONSE.
        on_exit: Called once the reader has exited or been killed.
        make_forwarder: Creates the object that runs the queries forwarded by the reader.
        make_peer: Creates the object that shares scans with it.
        adopt: Receives connections that the server is to serve, and a function that returns one to the reader.
        is_scanner: Whether the reader is dedicated to long scans.
        slot: Its slot number; see `sizing.SharedMemoryBudget`.
    """

    directory: Path
    _: KW_ONLY
    handle_message: Callable[[ReaderHandle, MessageKind, Any], None]
    on_exit: Callable[[ReaderHandle], None]
    make_forwarder: ForwarderFactory
    make_peer: Callable[[ReaderChannel], ScanPeer]
    adopt: AdoptConnection
    is_scanner: bool
    slot: int

    def __post_init__(self) -> None:
        self.status = ReaderStatus()
        self.is_ready = False
        self.has_exited = False
        self.is_retiring = False  # it gets no new work, and ends once it has none
        self.silent_ticks = 0
        self._waited_s = 0.0  # its total CPU wait when it last reported
        self.connections_sent = 0  # connections passed to it
        self.is_accepting = False
        self._accept_round = 0  # the number of `accept` calls
        self.last_sent_users: dict[str, int] = {}  # the last USERS message sent
        self.pending_requests: dict[int, Callable[[Any], object]] = {}  # response callbacks by request ID
        self._last_request_id = 0
        self.channel = ReaderChannel(self._on_message, self.end)
        self.forwarder = self.make_forwarder(QueryChannel(self.channel))
        self.peer = self.make_peer(self.channel)
        self._process: subprocess.Popen[bytes] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._passing: SocketPassing | None = None
        self._reader_end: SocketPassing | None = None  # the reader's end, kept to reclaim unreceived connections

    @property
    def pid(self) -> int:
        return 0 if self._process is None else self._process.pid

    @property
    def is_available(self) -> bool:
        """Whether it is ready and responsive, and takes new work."""
        return self.is_ready and not self.is_retiring and self.silent_ticks < UNRESPONSIVE_TICKS

    @property
    def connection_count(self) -> int:
        """Its client connections, including those in transit to it."""
        return self.status.connections + self.connections_sent - self.status.connections_received

    def tick(self) -> float:
        """Returns the seconds since its last report, excluding time spent waiting for a CPU. Call every second."""
        waited = cpu_wait_s(schedstat_of(self.pid))
        if not self.silent_ticks:
            self._waited_s = waited
        self.silent_ticks += 1
        return self.silent_ticks - (waited - self._waited_s)

    async def start(self, loop: asyncio.AbstractEventLoop, setup: ReaderSetup, page: int, lock: int) -> None:
        """Starts the process, which inherits the descriptors `page` and `lock`. Raises OSError."""
        ours, theirs = socket.socketpair()
        server_end, reader_end = socket.socketpair()
        self._passing, self._reader_end = SocketPassing(server_end), SocketPassing(reader_end)
        try:
            fds = (theirs.fileno(), reader_end.fileno(), page)
            self._process = subprocess.Popen(
                [*COMMAND, str(os.getpid()), *map(str, fds)], pass_fds=(*fds, lock), stdin=subprocess.DEVNULL
            )
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        self._loop = loop
        loop.add_reader(self._passing.fileno(), self._receive, self._passing)
        await loop.create_unix_connection(lambda: self.channel, sock=ours)
        self.channel.send(MessageKind.SETUP, setup)

    def send_connection(self, fd: int, state: HandoffState | None = None) -> bool:
        """Passes it a client connection. Returns False if that is not possible now."""
        if self._passing is None or self.is_retiring or not self._passing.send(fd, state):
            return False
        self.connections_sent += 1
        return True

    def accept(self, listening: Iterable[int]) -> None:
        """Makes it accept connections on these sockets too, until `stop_accepting`, even if that overtakes them."""
        self.is_accepting = True
        self._accept_round += 1
        for fd in listening:
            if self._passing is not None:
                self._passing.send(fd, self._accept_round)

    def stop_accepting(self) -> None:
        self.is_accepting = False
        self.channel.send(MessageKind.STOP_ACCEPTING, self._accept_round)

    @contextmanager
    def request(self, subject: str, argument: str, on_response: Callable[[Any], object]) -> Iterator[None]:
        """Sends a request. `on_response` is called only if the response arrives within the context."""
        self._last_request_id = request_id = self._last_request_id + 1
        self.pending_requests[request_id] = on_response
        try:
            self.channel.send(MessageKind.REQUEST, (request_id, subject, argument))
            yield
        finally:
            self.pending_requests.pop(request_id, None)

    def _receive(self, passing: SocketPassing) -> None:
        """Receives a connection that the reader passes back."""
        try:
            received = passing.receive()
        except EOFError:
            self.end()
            return
        if received is not None:
            self._serve(*received)

    def _serve(self, connection: socket.socket, state: SocketState) -> None:
        if isinstance(state, int):  # a listening socket that the reader never received
            connection.close()
        else:
            self.adopt(connection, state, self.send_connection)

    def end(self) -> None:
        """Kills the process and its connections. The server serves those that are in transit, in either direction."""
        if self.has_exited:
            return
        self.has_exited = True
        self.is_ready = False
        if self._process is not None:
            self._process.kill()
            threading.Thread(target=self._process.wait, name="reader reaper", daemon=True).start()
        if self._passing is not None and self._reader_end is not None:
            if self._loop is not None:
                self._loop.remove_reader(self._passing.fileno())
            while received := self._reader_end.receive():
                self._serve(*received)
            with suppress(EOFError):
                while received := self._passing.receive():
                    self._serve(*received)
            self._reader_end.close()
            self._passing.close()
        self.channel.close()
        self.forwarder.lost(READER)
        self.peer.lost()
        self.on_exit(self)

    def wait(self, seconds: float) -> None:
        """Blocks until the process has exited, for at most `seconds`."""
        if self._process is not None:
            try:
                self._process.wait(seconds)
            except subprocess.TimeoutExpired:
                log.error("reader %d does not exit; it may be blocked on disk I/O", self.pid)

    def _on_message(self, kind: MessageKind, body: Any) -> None:
        if kind == MessageKind.QUERY:
            self.forwarder.on_message(READER, body)
        elif kind == MessageKind.PART:
            self.peer.handle_message(body)
        elif kind == MessageKind.RESPONSE:
            if on_response := self.pending_requests.pop(body[0], None):
                on_response(body[1])
        elif kind == MessageKind.STATUS:
            self.silent_ticks = 0
            self.status = msgspec.convert(body, ReaderStatus, strict=False)
            self.handle_message(self, kind, self.status)
        else:
            self.handle_message(self, kind, body)


class ReaderSet:
    """The readers in start order. Implements `PeerProcessClients` for the server's `Clients`."""

    def __init__(self) -> None:
        self._readers: list[ReaderHandle] = []
        self._exited_queries_total = 0  # total of readers that have exited

    def __iter__(self) -> Iterator[ReaderHandle]:
        return iter(self._readers.copy())

    def __len__(self) -> int:
        return len(self._readers)

    def add(self, reader: ReaderHandle) -> None:
        self._readers.append(reader)

    def remove(self, reader: ReaderHandle) -> None:
        """Removes a reader that has ended, keeping its query count."""
        self._readers.remove(reader)
        self._exited_queries_total += reader.status.queries_total

    def broadcast(self, kind: MessageKind, body: Any) -> None:
        for reader in self._readers:
            reader.channel.send(kind, body)

    @property
    def connection_count(self) -> int:
        return sum(reader.connection_count for reader in self._readers)

    @property
    def active(self) -> int:
        return sum(reader.status.active for reader in self._readers)

    @property
    def queries_total(self) -> int:
        return self._exited_queries_total + sum(reader.status.queries_total for reader in self._readers)

    @property
    def users(self) -> Counter[str]:
        """How many connections each user has in readers."""
        return sum((Counter(reader.status.users) for reader in self._readers), Counter())
