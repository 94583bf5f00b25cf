"""The server's handle for one reader process.

If the process exits or its channel closes, both are torn down, exactly once.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.proxy.connection import LoggedIn
from rewinddb.proxy.forward import Forwarder
from rewinddb.server.host.cpu_wait import schedstat_of, waited_s
from rewinddb.server.readers.channel import Channel, Kind, QueryChannel
from rewinddb.server.readers.messages import READER, ReaderStatus, Setup
from rewinddb.server.readers.partner import Partner
from rewinddb.server.readers.passing import Known, Passing

log = logging.getLogger("rewinddb.readers")

COMMAND: Final = [sys.executable, "-m", "rewinddb.server.readers.process"]
SLOW_TICKS: Final = 3  # a reader silent for this many seconds gets no new work
MAKE = Callable[[QueryChannel], Forwarder]
TAKE = Callable[[socket.socket, LoggedIn | None], None]


class RunningReader:
    """Starts, monitors and communicates with one reader.

    Args:
        hear: Called with (this reader, kind, body) for each message other than QUERY and PART.
        ended: Called when the reader has been ended.
        make_forwarder: Creates the object that runs the queries forwarded by the reader.
        make_partner: Creates the object that shares scans with it.
        take: Receives connections that the server is to serve.
        is_scanner: Whether the reader is dedicated to long scans.
        place: Its slot number; see `shared_memory`.
    """

    def __init__(
        self,
        folder: Path,
        hear: Callable[[RunningReader, Kind, Any], None],
        ended: Callable[[RunningReader], None],
        make_forwarder: MAKE,
        make_partner: Callable[[Channel], Partner],
        take: TAKE,
        is_scanner: bool,
        place: int,
    ) -> None:
        self.folder = folder
        self.place = place
        self.is_scanner = is_scanner
        self.status = ReaderStatus()
        self.is_ready = False
        self.is_over = False
        self.silent_ticks = 0
        self._waited_s = 0.0  # its total CPU wait when it last reported
        self.given = 0  # connections passed to it
        self.is_accepting = False
        self._accepts = 0  # the number of `accept` calls
        self.users_elsewhere: dict[str, int] = {}  # the last USERS message sent
        self._hear = hear
        self._ended = ended
        self.channel = Channel(self._on_message, self.end)
        self.forwarder = make_forwarder(QueryChannel(self.channel))
        self.partner = make_partner(self.channel)
        self._process: subprocess.Popen[bytes] | None = None
        self._take = take
        self._loop: asyncio.AbstractEventLoop | None = None
        self._passing: Passing | None = None
        self._untaken: Passing | None = None  # the reader's end, kept to reclaim unreceived connections

    @property
    def pid(self) -> int:
        return 0 if self._process is None else self._process.pid

    @property
    def is_able(self) -> bool:
        """Whether it is ready and responsive."""
        return self.is_ready and self.silent_ticks < SLOW_TICKS

    @property
    def connection_count(self) -> int:
        """Its client connections, including those in transit to it."""
        return self.status.connections + self.given - self.status.taken

    def tick(self) -> float:
        """Returns the seconds since its last report, excluding time spent waiting for a CPU. Call every second."""
        waited = waited_s(schedstat_of(self.pid))
        if not self.silent_ticks:
            self._waited_s = waited
        self.silent_ticks += 1
        return self.silent_ticks - (waited - self._waited_s)

    async def start(self, loop: asyncio.AbstractEventLoop, setup: Setup, page: int, lock: int) -> None:
        """Starts the process, which inherits the descriptors `page` and `lock`. Raises OSError."""
        ours, theirs = socket.socketpair()
        kept, taken = socket.socketpair()
        self._passing, self._untaken = Passing(kept), Passing(taken)
        try:
            handles = (theirs.fileno(), taken.fileno(), page)
            self._process = subprocess.Popen(
                [*COMMAND, str(os.getpid()), *map(str, handles)], pass_fds=(*handles, lock), stdin=subprocess.DEVNULL
            )
        except OSError:
            ours.close()
            raise
        finally:
            theirs.close()
        self._loop = loop
        loop.add_reader(self._passing.fileno(), self._receive, self._passing)
        await loop.create_unix_connection(lambda: self.channel, sock=ours)
        self.channel.send(Kind.SETUP, setup)

    def give(self, handle: int, known: LoggedIn | None = None) -> bool:
        """Passes it a client connection. Returns False if that is not possible now."""
        if self._passing is None or not self._passing.send(handle, known):
            return False
        self.given += 1
        return True

    def accept(self, listening: Iterable[int]) -> None:
        """Makes it accept connections on these sockets too, until `accept_no_more`, even if that overtakes them."""
        self.is_accepting = True
        self._accepts += 1
        for handle in listening:
            if self._passing is not None:
                self._passing.send(handle, self._accepts)

    def accept_no_more(self) -> None:
        self.is_accepting = False
        self.channel.send(Kind.ACCEPT_NO_MORE, self._accepts)

    def _receive(self, passing: Passing) -> None:
        """Receives a connection that the reader passes back."""
        try:
            received = passing.receive()
        except EOFError:
            self.end()
            return
        if received is not None:
            self._serve(*received)

    def _serve(self, connection: socket.socket, known: Known) -> None:
        if isinstance(known, int):  # a listening socket that the reader never received
            connection.close()
        else:
            self._take(connection, known)

    def end(self) -> None:
        """Kills the process and its connections. Connections still in transit to it are served by the server."""
        if self.is_over:
            return
        self.is_over = True
        self.is_ready = False
        if self._process is not None:
            self._process.kill()
            threading.Thread(target=self._process.wait, name="reader's end", daemon=True).start()
        if self._passing is not None and self._untaken is not None:
            if self._loop is not None:
                self._loop.remove_reader(self._passing.fileno())
            while received := self._untaken.receive():
                self._serve(*received)
            self._untaken.close()
            self._passing.close()
        self.channel.close()
        self.forwarder.lost(READER)
        self.partner.lost()
        self._ended(self)

    def wait(self, seconds: float) -> None:
        """Blocks until the process has exited, for at most `seconds`."""
        if self._process is not None:
            try:
                self._process.wait(seconds)
            except subprocess.TimeoutExpired:
                log.error("the reader process %d does not end: a disk may not answer", self.pid)

    def _on_message(self, kind: Kind, body: Any) -> None:
        if kind == Kind.QUERY:
            self.forwarder.on_message(READER, body)
        elif kind == Kind.PART:
            self.partner.hear(body)
        elif kind == Kind.STATUS:
            self.silent_ticks = 0
            self.status = msgspec.convert(body, ReaderStatus, strict=False)
            self._hear(self, kind, self.status)
        else:
            self._hear(self, kind, body)
