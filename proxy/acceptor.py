"""Accepts connections on listening sockets, either through the event loop's server or with explicit `accept` calls.

The event loop uses a quarter less CPU per login. Explicit accepts are needed for TLS and for connections that may be
passed to another process.

After an unexpected error, such as running out of memory, the event loop silently stops accepting. A periodic check
detects this and falls back to explicit accepts.
"""

from __future__ import annotations

import asyncio
import logging
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from rewinddb.open_files import PLACES
from rewinddb.proxy.connection import refusal_text

log = logging.getLogger("rewinddb.proxy")

BACKLOG: Final = 1024
ACCEPTED_AT_ONCE: Final = 32
REST_S: Final = 1.0  # pause after a failed accept, such as for too many open files
LOOK_S: Final = 1.0
PLACES_EVERY: Final = 4  # check the file descriptor budget once per this many connections accepted by the loop


class Acceptor:
    """Accepts connections on a set of listening sockets.

    Args:
        make: Creates the protocol for a connection accepted by the event loop.
        serve: Receives an explicitly accepted socket.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, make: Callable[[], Any], serve: Callable[[socket.socket], object]
    ) -> None:
        self.listening: list[socket.socket] = []
        self._loop = loop
        self._make = make
        self._serve = serve
        self._servers: dict[socket.socket, asyncio.AbstractServer] = {}  # by listening socket
        self._beginning: set[asyncio.Task[None]] = set()
        self._is_by_loop = False
        self._refusal: str | None = None
        self._accepted = 0  # connections accepted by the loop
        self._waited_at = -1  # value of `_accepted` when a pending connection was last seen
        self._next_look: asyncio.TimerHandle | None = None

    def add(self, listening: socket.socket) -> None:
        """Starts accepting on an additional socket."""
        self.listening.append(listening)
        self._loop.add_reader(listening.fileno(), self._accept, listening)
        if self._is_by_loop:
            self._begin_by_loop(listening)

    def stop(self) -> None:
        """Stops accepting and closes the sockets."""
        self.leave_to_loop(False)
        for listening in self.listening:
            self._loop.remove_reader(listening.fileno())
            listening.close()
        self.listening.clear()

    def leave_to_loop(self, is_wanted: bool) -> None:
        """Switches between accepting through the event loop (True) and explicit accepts."""
        if is_wanted == self._is_by_loop:
            return
        self._is_by_loop = is_wanted
        if self._next_look is not None:
            self._next_look.cancel()
        if is_wanted:
            for listening in self.listening:
                self._begin_by_loop(listening)
            self._next_look = self._loop.call_later(LOOK_S, self._look)
            return
        for listening, server in self._servers.items():
            server.close()
            self._loop.add_reader(listening.fileno(), self._accept, listening)
        self._servers.clear()

    # -- accepting through the event loop

    def _begin_by_loop(self, listening: socket.socket) -> None:
        beginning = self._loop.create_task(self._serve_by_loop(listening))
        self._beginning.add(beginning)
        beginning.add_done_callback(self._beginning.discard)

    async def _serve_by_loop(self, listening: socket.socket) -> None:
        try:
            same = socket.socket(fileno=socket.dup(listening.fileno()))
            server = await self._loop.create_server(self._made, sock=same, backlog=BACKLOG)
        except OSError as error:
            log.warning("the event loop cannot accept connections, which goes on without it: %s", error)
            return
        if self._is_by_loop and listening in self.listening:
            self._servers[listening] = server
            self._loop.remove_reader(listening.fileno())
        else:  # the mode changed or the acceptor stopped in the meantime
            server.close()

    def _made(self) -> Any:
        self._accepted += 1
        if self._refusal is not None or self._accepted % PLACES_EVERY == 0:
            self._refusal = PLACES.refusal()
        return self._make() if self._refusal is None else _Refused(self._refusal)

    def _look(self) -> None:
        """Falls back to explicit accepts if connections are pending and the loop accepted none since the last check."""
        waiting = select.poll()
        for listening in self._servers:
            waiting.register(listening, select.POLLIN)
        if not waiting.poll(0):
            self._waited_at = -1
        elif self._waited_at == self._accepted:
            log.warning("the event loop has stopped to accept connections, which goes on without it")
            self.leave_to_loop(False)
            return
        else:
            self._waited_at = self._accepted
        self._next_look = self._loop.call_later(LOOK_S, self._look)

    # -- explicit accepts

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                connection, _ = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                log.error("connections cannot be accepted: %s", error)
                self._loop.remove_reader(listening.fileno())
                self._loop.call_later(REST_S, self._go_on_accepting, listening)
                return
            refusal = PLACES.refusal(connection.fileno())
            if refusal is None:
                self._serve(connection)
                continue
            connection.setblocking(False)
            with suppress(OSError):  # the client may have disconnected
                connection.send(refusal_text(refusal))
            connection.close()

    def _go_on_accepting(self, listening: socket.socket) -> None:
        if listening in self.listening and not self._is_by_loop:
            self._loop.add_reader(listening.fileno(), self._accept, listening)


class _Refused(asyncio.Protocol):
    """Sends the reason for a refusal and closes the connection."""

    def __init__(self, why: str) -> None:
        self._why = why

    def connection_made(self, transport: Any) -> None:
        transport.write(refusal_text(self._why))
        transport.close()
