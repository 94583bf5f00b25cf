"""The reactor sends without polling, and loses nothing that a socket does not accept at once."""

import random
import socket
from contextlib import closing

import pytest
from twisted.internet.protocol import Factory, Protocol

from rewinddb.server.host.error_reporting_loop import ErrorReportingLoop
from rewinddb.server.host.reactor import Reactor
from tests.server.host.test_error_reporting_loop import iterate


@pytest.fixture
def link():
    """Yields the loop, the reactor, one of its transports, and the peer's socket."""
    with socket.create_server(("127.0.0.1", 0)) as server, closing(ErrorReportingLoop()) as loop:
        reactor = Reactor(loop)
        with socket.create_connection(server.getsockname(), timeout=60) as peer:
            with server.accept()[0] as own:
                transport = reactor.adoptStreamConnection(own.fileno(), own.family, Factory.forProtocol(Protocol))
            yield loop, reactor, transport, peer
            reactor.disconnectAll()
            reactor.removeReader(reactor.waker)
            reactor.waker.connectionLost(None)


def test_small_writes_leave_together_without_polling(link):
    loop, reactor, transport, peer = link
    transport.write(b"one")
    transport.write(b"two")
    assert reactor.getWriters() == []
    iterate(loop, 1)
    assert peer.recv(100) == b"onetwo" and reactor.getWriters() == []


def test_slow_peer_gets_everything_in_order_before_the_close(link):
    loop, reactor, transport, peer = link
    transport.write(data := random.Random(0).randbytes(16 << 20))
    iterate(loop, 2)
    assert reactor.getWriters() == [transport]
    transport.write(b"end")
    transport.loseConnection()
    received = b""
    while part := peer.recv(1 << 22):
        received += part
        iterate(loop)
    assert received == data + b"end"


def test_shutdown_closes_a_connection_that_only_waits_to_send(link):
    loop, reactor, transport, peer = link
    transport.loseConnection()
    reactor.disconnectAll()
    assert peer.recv(1) == b""
    iterate(loop)
    assert reactor.getWriters() == []
