"""Accepts connections on listening sockets, either through the event loop's server or with explicit `accept` calls.

The event loop uses a quarter less CPU per login. Explicit accepts are needed for connections that may be passed to
another process.

After an unexpected error, such as running out of memory, the event loop silently stops accepting. A periodic check
detects this and falls back to explicit accepts.
"""

import asyncio
import logging
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final

from rewinddb.operating_system.open_files import DESCRIPTORS
from rewinddb.proxy.connection import refusal_text
from rewinddb.proxy.sockets import BACKLOG

log = logging.getLogger("rewinddb.proxy")

MAX_ACCEPTS_PER_EVENT: Final = 32
ACCEPT_RETRY_S: Final = 1.0  # pause after a failed accept, such as for too many open files
STALL_CHECK_INTERVAL_S: Final = 1.0
FD_CHECK_EVERY: Final = 4  # check the file descriptor budget once per this many connections accepted by the loop


@dataclass(eq=False, repr=False)
class Acceptor:
    """Accepts connections on a set of listening sockets.

    Args:
        protocol_factory: Creates the protocol for a connection.
        hand_off: Is offered each explicitly accepted socket, and returns whether another process has taken it.
        may_use_reserve: See `DescriptorBudget.refusal`.
    """

    loop: asyncio.AbstractEventLoop
    protocol_factory: Callable[[], Any]
    hand_off: Callable[[socket.socket], bool] = lambda connection: False
    _: KW_ONLY
    may_use_reserve: bool = False

    def __post_init__(self) -> None:
        self.listening: list[socket.socket] = []
        self._adoptions: dict[asyncio.Task[Any], socket.socket] = {}
        self.adopting: set[socket.socket] = set()  # the connections whose protocol is not yet connected
        self._servers: dict[socket.socket, asyncio.AbstractServer] = {}  # by listening socket
        self._starting_tasks: set[asyncio.Task[None]] = set()
        self._uses_loop_server = False
        self._refusal: str | None = None
        self._accepted = 0  # connections accepted by the loop
        self._accepted_at_last_backlog = -1  # value of `_accepted` when a pending connection was last seen
        self._stall_check_timer: asyncio.TimerHandle | None = None

    def add(self, listening: socket.socket) -> None:
        """Starts accepting on an additional socket."""
        self.listening.append(listening)
        self.loop.add_reader(listening.fileno(), self._accept, listening)
        if self._uses_loop_server:
            self._start_loop_server(listening)

    def stop(self) -> None:
        """Stops accepting and closes the sockets."""
        self.use_loop_server(enabled=False)
        for listening in self.listening:
            self.loop.remove_reader(listening.fileno())
            listening.close()
        self.listening.clear()

    def use_loop_server(self, enabled: bool) -> None:
        """Switches between accepting through the event loop (True) and explicit accepts."""
        if enabled == self._uses_loop_server:
            return
        self._uses_loop_server = enabled
        if self._stall_check_timer is not None:
            self._stall_check_timer.cancel()
        if enabled:
            for listening in self.listening:
                self._start_loop_server(listening)
            self._stall_check_timer = self.loop.call_later(STALL_CHECK_INTERVAL_S, self._check_for_stall)
            return
        for listening, server in self._servers.items():
            server.close()
            self.loop.add_reader(listening.fileno(), self._accept, listening)
        self._servers.clear()

    # -- accepting through the event loop

    def _start_loop_server(self, listening: socket.socket) -> None:
        task = self.loop.create_task(self._create_loop_server(listening))
        self._starting_tasks.add(task)
        task.add_done_callback(self._starting_tasks.discard)

    async def _create_loop_server(self, listening: socket.socket) -> None:
        try:
            duplicate = socket.socket(fileno=socket.dup(listening.fileno()))
            server = await self.loop.create_server(self._build_protocol, sock=duplicate, backlog=BACKLOG)
        except OSError as error:
            log.warning("event loop cannot accept connections; falling back to explicit accepts: %s", error)
            return
        if self._uses_loop_server and listening in self.listening:
            self._servers[listening] = server
            self.loop.remove_reader(listening.fileno())
        else:  # the mode changed or the acceptor stopped in the meantime
            server.close()

    def _build_protocol(self) -> Any:
        self._accepted += 1
        if self._refusal is not None or self._accepted % FD_CHECK_EVERY == 0:
            self._refusal = DESCRIPTORS.refusal(None, self.may_use_reserve)
        return self.protocol_factory() if self._refusal is None else _RejectingProtocol(self._refusal)

    def _check_for_stall(self) -> None:
        """Falls back to explicit accepts if connections are pending and the loop accepted none since the last check."""
        poller = select.poll()
        for listening in self._servers:
            poller.register(listening, select.POLLIN)
        if not poller.poll(0):
            self._accepted_at_last_backlog = -1
        elif self._accepted_at_last_backlog == self._accepted:
            log.warning("event loop stopped accepting connections; falling back to explicit accepts")
            self.use_loop_server(enabled=False)
            return
        else:
            self._accepted_at_last_backlog = self._accepted
        self._stall_check_timer = self.loop.call_later(STALL_CHECK_INTERVAL_S, self._check_for_stall)

    # -- explicit accepts

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(MAX_ACCEPTS_PER_EVENT):
            try:
                connection, _ = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                log.error("cannot accept connections: %s", error)
                self.loop.remove_reader(listening.fileno())
                self.loop.call_later(ACCEPT_RETRY_S, self._resume_accepting, listening)
                return
            refusal = DESCRIPTORS.refusal(connection.fileno(), self.may_use_reserve)
            if refusal is not None:
                refuse(connection, refusal)
            elif self.hand_off(connection):
                connection.close()
            else:
                self.adopt(connection)

    def adopt(self, connection: socket.socket, protocol_factory: Callable[[], Any] | None = None) -> None:
        """Serves a socket that was accepted explicitly, or by another process."""

        def build_protocol() -> Any:
            # The loop schedules `connection_made` right behind this call. The task ends two iterations later, and a
            # connection that stayed in `adopting` until then would count twice when the next one is placed.
            self.loop.call_soon(self.adopting.discard, connection)
            return (protocol_factory or self.protocol_factory)()

        connection.setblocking(False)  # noqa: FBT003
        self.adopting.add(connection)
        task = self.loop.create_task(self.loop.connect_accepted_socket(build_protocol, connection))
        self._adoptions[task] = connection
        task.add_done_callback(self._adopted)

    def _adopted(self, task: asyncio.Task[Any]) -> None:
        self.adopting.discard(self._adoptions.pop(task))
        if not task.cancelled() and (error := task.exception()) is not None:
            log.info("connection closed before it could be served: %s", error)

    def _resume_accepting(self, listening: socket.socket) -> None:
        if listening in self.listening and not self._uses_loop_server:
            self.loop.add_reader(listening.fileno(), self._accept, listening)


def refuse(connection: socket.socket, reason: str) -> None:
    """Sends the reason for a refusal to a new connection and closes it."""
    connection.setblocking(False)  # noqa: FBT003
    with suppress(OSError):  # the client may have disconnected
        connection.send(refusal_text(reason))
    connection.close()


class _RejectingProtocol(asyncio.Protocol):
    """Sends the reason for a refusal and closes the connection."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def connection_made(self, transport: Any) -> None:
        transport.write(refusal_text(self._reason))
        transport.close()
