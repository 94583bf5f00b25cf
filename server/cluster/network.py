"""Runs the Twisted protocols of the cluster port on the event loop's own transports, with or without TLS.

Every heartbeat, entry and forwarded query passes here. Twisted's transports and timers are written in Python, and cost
several times as much as the messages that they carry.
"""

import asyncio
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from OpenSSL import SSL
from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from rewinddb.consensus.connections import Dialer
from rewinddb.model.listen_address import ListenAddress
from rewinddb.proxy.acceptor import Acceptor
from rewinddb.proxy.sockets import open_sockets
from rewinddb.proxy.tls_records import MAX_PLAIN_BYTES
from rewinddb.proxy.tls_transport import Certificate, TlsTransport
from rewinddb.server.host.loop_timers import LoopTimers

_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)  # for SO_LINGER


class PeerAddress(NamedTuple):
    host: str


class ProtocolAdapter(asyncio.Protocol):
    """An asyncio protocol that is the transport of the Twisted protocol which `factory` builds.

    The small writes of one iteration of the loop share a TLS record and a system call, and wake the peer once.
    """

    def __init__(self, factory: Any) -> None:
        self._factory = factory
        self._wire: Any = None
        self._protocol: Any = None
        self._producer: Any = None
        self._peer = PeerAddress("?")
        self._is_open = True
        self._unsent = b""
        self._soon = asyncio.get_running_loop().call_soon

    @property
    def was_connected(self) -> bool:
        return self._wire is not None

    # -- asyncio's side

    def connection_made(self, transport: Any) -> None:
        self._wire = transport
        if address := transport.get_extra_info("peername"):
            self._peer = PeerAddress(address[0])
        self._protocol = self._factory.buildProtocol(self._peer)
        if self._protocol is None:
            self.abortConnection()
        else:
            self._protocol.makeConnection(self)

    def data_received(self, data: bytes) -> None:
        self._protocol.dataReceived(data)

    def pause_writing(self) -> None:
        if self._producer is not None:
            self._producer.pauseProducing()

    def resume_writing(self) -> None:
        if self._producer is not None:
            self._producer.resumeProducing()

    def connection_lost(self, exc: Exception | None) -> None:
        protocol, self._protocol, self._producer, self._is_open = self._protocol, None, None, False
        if protocol is not None:
            reason = Failure(exc) if isinstance(exc, SSL.Error) else connectionDone  # type: ignore[no-untyped-call]
            protocol.connectionLost(reason)

    # -- Twisted's side

    def write(self, data: bytes) -> None:
        self._unsent += data
        if len(self._unsent) >= MAX_PLAIN_BYTES:
            self._flush()
        elif len(self._unsent) == len(data):
            self._soon(self._flush)

    def _flush(self) -> None:
        data, self._unsent = self._unsent, b""
        if data and self._is_open:
            self._wire.write(data)

    def loseConnection(self) -> None:
        self._flush()
        self._is_open = False
        self._wire.close()

    def abortConnection(self) -> None:
        """Resets the connection, so that the kernel does not deliver its backlog when a partition ends."""
        self._is_open = False
        if not self._wire.is_closing():
            with suppress(OSError):  # the peer has reset it already
                self._wire.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self._wire.abort()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer = producer

    def getPeer(self) -> PeerAddress:
        return self._peer


class LoopNetwork:
    """Implements `NetworkReactor`."""

    def __init__(self, timers: LoopTimers) -> None:
        self.loop = timers.loop
        self.seconds = timers.seconds
        self.callLater = timers.callLater
        self.callFromThread = timers.callFromThread
        self.repeat = timers.repeat

    def connect(
        self, host: str, port: int, dialer: Dialer, tls: Certificate | None, timeout_s: float
    ) -> asyncio.Task[None]:
        return self.loop.create_task(self._connect(host, port, dialer, tls, timeout_s))

    async def _connect(self, host: str, port: int, dialer: Dialer, tls: Certificate | None, timeout_s: float) -> None:
        adapter = ProtocolAdapter(dialer)
        try:
            async with asyncio.timeout(timeout_s):
                found = await self.loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
                ipv4 = (str(address[0]) for family, *_, address in found if family == socket.AF_INET)
                await self.loop.create_connection(
                    lambda: adapter if tls is None else TlsTransport(adapter, tls, is_client=True),
                    next(ipv4, host),  # a name may also have an IPv6 address, on which the member does not listen
                    port,
                )
        except Exception as error:  # whatever the cause, the link has to try again
            if not adapter.was_connected:  # otherwise its protocol reports the loss
                reason = "Connection timed out" if isinstance(error, TimeoutError) else str(error)
                dialer.on_connect_failed(getattr(error, "strerror", None) or reason)


class LoopPort:
    """Serves a port with a Twisted factory, over TLS unless `tls` is None. Raises as `open_sockets`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        addresses: Sequence[ListenAddress],
        port: int,
        factory: Any,
        tls: Certificate | None,
    ) -> None:
        def new_protocol() -> asyncio.Protocol:
            return ProtocolAdapter(factory) if tls is None else TlsTransport(ProtocolAdapter(factory), tls)

        self._acceptor = Acceptor(loop, new_protocol, may_use_reserve=True)
        for listening in open_sockets(addresses, port, is_dual_stack=len(addresses) == 1):
            self._acceptor.add(listening)
        self.number: int = self._acceptor.listening[0].getsockname()[1]

    def close(self) -> None:
        self._acceptor.stop()
