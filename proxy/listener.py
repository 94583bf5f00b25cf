"""Listens for driver connections, on the event loop's own transports.

The loop calls a `Connection` directly, which halves the cost of a small query compared with a Twisted port.

A port can be shared with other processes: a new connection is either served here or passed on before anything is read
from it. A server may also receive listening sockets that another process opened.
"""

import logging
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet import defer

from rewinddb.model.listen_address import ListenAddress
from rewinddb.model.tls_signs import tls_reasons
from rewinddb.proxy.acceptor import Acceptor
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.sockets import open_sockets
from rewinddb.proxy.tls_transport import Certificate, TlsTransport
from rewinddb.proxy.tunnel import open_tunnel

log = logging.getLogger("rewinddb.proxy")

HandOffSocket = Callable[[socket.socket], bool]
"""Sends a new connection to another process; False if it is to be served here."""


class DriverListener:
    """A port that drivers connect to."""

    def __init__(
        self,
        make: Callable[[], Connection],
        reactor: Any,
        addresses: Sequence[ListenAddress],
        port: int,
        *,
        tls: Certificate | None = None,
        hand_off: HandOffSocket | None = None,
        sockets: Sequence[socket.socket] = (),
    ) -> None:
        """Configures the listener; `start` opens the port.

        Args:
            make: Creates a connection for each client.
            port: 0 for any free port.
            tls: The server's certificate.
            hand_off: Passes connections on, if the port is shared with other processes.
            sockets: Sockets from `open_sockets`, used instead of addresses and port.
        """
        self._make = make
        self._addresses = addresses
        self._requested_port = port
        self._tls = tls
        self._hand_off = hand_off
        self._inherited_sockets = sockets
        self._acceptor = Acceptor(reactor._asyncioEventloop, make if tls is None else self._make_secure, self._offer)
        self._is_handoff_enabled = False
        self.port = 0

    def start(self) -> defer.Deferred[None]:
        """Starts listening. The Deferred fires once `port` is set, or fails with OSError."""
        return defer.execute(self._start)

    def stop(self) -> defer.Deferred[None]:
        """Stops listening. `Clients.drain` closes the open connections."""
        return defer.execute(self._acceptor.stop)

    @property
    def listening_fds(self) -> list[int]:
        """The file descriptors of the listening sockets."""
        return [listening.fileno() for listening in self._acceptor.listening]

    @property
    def adopting(self) -> int:
        """The number of connections that are accepted, but not yet registered with `Clients`."""
        return len(self._acceptor.adopting)

    def accept_from(self, listening: socket.socket) -> None:
        """Accepts connections on a socket from `open_sockets`, instead of or in addition to `start`."""
        self._acceptor.add(listening)
        self.enable_handoff(self._is_handoff_enabled)

    def enable_handoff(self, enabled: bool) -> None:
        """Sets whether new connections are offered to `hand_off`."""
        self._is_handoff_enabled = enabled
        if self._acceptor.listening:
            self._acceptor.use_loop_server(not enabled)

    def adopt(self, connection: socket.socket, make: Callable[[], Connection] | None = None) -> None:
        """Serves a socket that another process has accepted.

        Args:
            make: Creates a connection that is already authenticated. TLS is not applied to it.
        """
        self._acceptor.adopt(connection, make)

    def _offer(self, connection: socket.socket) -> bool:
        return self._is_handoff_enabled and self._hand_off is not None and self._hand_off(connection)

    def _make_secure(self) -> DriverTls:
        assert self._tls is not None
        return DriverTls(self._make(), self._tls)

    def _start(self) -> None:
        is_dual_stack = self._tls is not None and self._hand_off is None and len(self._addresses) == 1
        opened = self._inherited_sockets or open_sockets(
            self._addresses, self._requested_port, is_dual_stack=is_dual_stack
        )
        for listening in opened:
            self.accept_from(listening)
        self.port = opened[0].getsockname()[1]


class DriverTls(TlsTransport):
    """The TLS of a driver connection, which stays in this process even if another one serves the queries.

    A handshake takes a millisecond, so thousands at once would silence the leader. Its steps are therefore scheduled
    like queries. The first has a queue of its own: in a single one, no client would finish before all had begun.
    """

    __slots__ = ("_has_begun",)

    def __init__(self, protocol: Connection, certificate: Certificate) -> None:
        super().__init__(protocol, certificate)
        self._has_begun = False

    def _receive_records(self, data: bytes) -> None:
        if self._early is None:
            super()._receive_records(data)
            return
        clients, is_first, self._has_begun = self.protocol.clients, not self._has_begun, True
        scheduler = clients.tls_scheduler if is_first else clients.login_scheduler
        step = partial(scheduler.run, partial(super()._receive_records, data))
        if not scheduler.is_busy:
            step()
            return
        self._raw.pause_reading()
        if is_first:
            self.protocol.suspend_login_clock()
        scheduler.enqueue(partial(self._resume_handshake, step, is_first=is_first))

    def _resume_handshake(self, step: Callable[[], None], *, is_first: bool) -> None:
        if not self._raw.is_closing():
            if is_first:
                self.protocol.restart_login_clock()
            self._raw.resume_reading()  # before the step, since the login may pause it again
            step()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._failure is not None:  # a driver only learns that the connection was closed
            reasons = ", ".join(tls_reasons(self._failure))
            log.info("connection from %s:%d refused: TLS handshake failed: %s", *self.protocol.address, reasons)
        super().connection_lost(exc)

    def open_tunnel(self, send: Callable[[int], bool]) -> bool:
        """Hands the decrypted stream to another process through a `Tunnel`."""
        tunnel = open_tunnel(self, self.protocol.address, send)
        if tunnel is not None:
            self.protocol = tunnel
        return tunnel is not None
