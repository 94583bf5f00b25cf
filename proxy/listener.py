"""Listens for driver connections, on asyncio sockets or on Twisted ports (TLS, other reactors).

On an asyncio reactor (with uvloop) the event loop calls the Connection directly, which halves the cost of a small
query. For TLS and other reactors, a Twisted protocol adapts its transport to asyncio's interface.

A port can be shared with other processes: a new connection is either served here or passed on before anything is read
from it. A server may also receive listening sockets that another process opened.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable, Sequence
from typing import Any

from OpenSSL import SSL
from twisted.internet import defer, protocol, ssl
from twisted.protocols.tls import TLSMemoryBIOFactory, TLSMemoryBIOProtocol

from rewinddb.model.listen_address import ListenAddress
from rewinddb.open_files import DESCRIPTORS
from rewinddb.proxy.acceptor import Acceptor
from rewinddb.proxy.connection import Connection
from rewinddb.proxy.sockets import TwistedPort, open_sockets
from rewinddb.proxy.tunnel import Tunnel, open_tunnel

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
        tls: ssl.CertificateOptions | None = None,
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
        self._reactor = reactor
        self._addresses = addresses
        self._requested_port = port
        self._tls = tls
        self._hand_off = hand_off
        self._inherited_sockets = sockets
        self._acceptor: Acceptor | None = None
        self._twisted_port: Any = None
        self._is_handoff_enabled = False
        self.port = 0
        self.adopting = 0  # connections accepted but not yet registered with `Clients`

    def start(self) -> defer.Deferred[None]:
        """Starts listening. The Deferred fires once `port` is set, or fails with OSError."""
        has_loop = hasattr(self._reactor, "_asyncioEventloop")
        if has_loop and (self._tls is None or self._hand_off is not None or self._inherited_sockets):
            return defer.execute(self._start_native)
        return defer.execute(self._start_twisted)

    @defer.inlineCallbacks
    def stop(self) -> Any:
        """Stops listening. `Clients.drain` closes the open connections."""
        if self._acceptor is not None:
            self._acceptor.stop()
        if self._twisted_port is not None:
            twisted_port, self._twisted_port = self._twisted_port, None
            yield defer.maybeDeferred(twisted_port.stopListening)

    @property
    def listening_fds(self) -> list[int]:
        """The file descriptors of the listening sockets."""
        return [] if self._acceptor is None else [listening.fileno() for listening in self._acceptor.listening]

    def accept_from(self, listening: socket.socket) -> None:
        """Accepts connections on a socket from `open_sockets`, instead of or in addition to `start`."""
        if self._acceptor is None:
            self._acceptor = Acceptor(self._reactor._asyncioEventloop, self._make, self._on_accept)
        self._acceptor.add(listening)
        self.enable_handoff(self._is_handoff_enabled)

    def enable_handoff(self, enabled: bool) -> None:
        """Sets whether new connections are offered to `hand_off`."""
        self._is_handoff_enabled = enabled
        if self._acceptor is not None:
            self._acceptor.use_loop_server(self._tls is None and not enabled)

    def _on_accept(self, connection: socket.socket) -> None:
        if self._is_handoff_enabled and self._hand_off is not None and self._hand_off(connection):
            connection.close()
        else:
            self.adopt(connection)

    def adopt(self, connection: socket.socket, make: Callable[[], Connection] | None = None) -> None:
        """Serves a socket that was accepted explicitly or by another process.

        Args:
            make: Creates a connection that is already authenticated. TLS is not applied to it.
        """
        connection.setblocking(False)
        if self._tls is None or make is not None:
            loop = self._reactor._asyncioEventloop
            self.adopting += 1
            adopting = asyncio.ensure_future(loop.connect_accepted_socket(make or self._make, connection), loop=loop)
            adopting.add_done_callback(self._adopted)
            return
        factory: Any = protocol.Factory.forProtocol(lambda: TwistedAdapter(self._make()))
        options: Any = self._tls
        secured = TLSMemoryBIOFactory(options, False, factory)
        # The reactor makes its own copy of the descriptor. That copy has to take the original's number: a low number
        # that stayed free would make `DescriptorBudget` admit every connection.
        with connection.dup() as duplicate:
            connection.close()
            self._reactor.adoptStreamConnection(duplicate.fileno(), duplicate.family, secured)

    def _adopted(self, adopting: asyncio.Future[Any]) -> None:
        self.adopting -= 1
        error = None if adopting.cancelled() else adopting.exception()
        if error is not None:
            log.info("connection closed before it could be served: %s", error)

    def _start_native(self) -> None:
        opened = self._inherited_sockets or open_sockets(self._addresses, self._requested_port)
        for listening in opened:
            self.accept_from(listening)
        self.port = opened[0].getsockname()[1]

    def _start_twisted(self) -> None:
        factory = _Factory.forProtocol(lambda: TwistedAdapter(self._make()))
        self._twisted_port = TwistedPort(self._reactor, self._addresses, self._requested_port, factory, self._tls)
        self.port = self._twisted_port.number


class _Factory(protocol.Factory):
    """Refuses connections when the file descriptor budget is exhausted."""

    def buildProtocol(self, addr: Any) -> Any:
        return None if DESCRIPTORS.refusal() is not None else super().buildProtocol(addr)


class TwistedAdapter(protocol.Protocol):
    """A Twisted protocol around a Connection, which uses this object as its transport.

    It is also the push producer of Twisted's transport, since that is how Twisted reports a full buffer.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection: Connection | Tunnel = connection
        self._unsent_bytes = 0  # written since the transport reported a full buffer
        self._is_full = False

    # -- Twisted's side -------------------------------------------------------------------------------------------

    def connectionMade(self) -> None:
        transport: Any = self.transport
        if hasattr(transport, "setTcpKeepAlive"):
            transport.setTcpNoDelay(True)
            transport.setTcpKeepAlive(True)
        transport.registerProducer(self, True)
        peer = transport.getPeer()
        address = (str(getattr(peer, "host", "")), int(getattr(peer, "port", 0)))
        connection: Any = self._connection
        connection.connected(self, address, lambda: str(getattr(transport.getHost(), "host", "")))

    def dataReceived(self, data: bytes) -> None:
        self._connection.data_received(data)

    def connectionLost(self, reason: Any = protocol.connectionDone) -> None:
        if isinstance(reason.value, SSL.Error):
            # a driver only learns that the connection was closed
            details = ", ".join(text for *_, text in reason.value.args[0]) if reason.value.args else repr(reason.value)
            log.info(
                "connection from %s:%d refused: TLS handshake failed: %s",
                *self._connection.address,
                details,
            )
        self._connection.connection_lost(None)

    def pauseProducing(self) -> None:
        """The transport's buffer is full."""
        self._is_full = True
        self._connection.pause_writing()

    def resumeProducing(self) -> None:
        self._is_full = False
        self._unsent_bytes = 0
        self._connection.resume_writing()

    def stopProducing(self) -> None:
        """The transport is closed; `connectionLost` follows."""

    # -- the Connection's side: asyncio's names -------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        transport: Any = self.transport
        if self._is_full:
            self._unsent_bytes += len(data)
        transport.write(data)

    def close(self) -> None:
        transport: Any = self.transport
        transport.unregisterProducer()
        transport.loseConnection()
        if isinstance(transport, TLSMemoryBIOProtocol):
            # Twisted would wait for the client's close_notify, which a client that is not reading never sends.
            tcp: Any = transport.transport
            tcp.loseConnection()

    def abort(self) -> None:
        transport: Any = self.transport
        transport.abortConnection()

    def pause_reading(self) -> None:
        transport: Any = self.transport
        transport.pauseProducing()

    def resume_reading(self) -> None:
        transport: Any = self.transport
        transport.resumeProducing()

    def get_write_buffer_size(self) -> int:
        return self._unsent_bytes

    def is_closing(self) -> bool:
        return bool(getattr(self.transport, "disconnecting", True))

    def open_tunnel(self, send: Callable[[int], bool]) -> bool:
        """Hands the decrypted stream to another process through a `Tunnel`. TLS stays in this process."""
        tunnel = open_tunnel(self, self._connection.address, send)
        if tunnel is not None:
            self._connection = tunnel
        return tunnel is not None
