"""Socket errors reach the callbacks of `add_reader` and `add_writer`, and so Twisted's protocols."""

import asyncio
import os
import select
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.protocol import Factory, Protocol

from rewinddb.server.host.error_reporting_loop import ErrorReportingLoop


@pytest.fixture
def loop():
    loop = ErrorReportingLoop()
    errors = []
    loop.set_exception_handler(lambda _, context: errors.append(context))
    yield loop
    loop.close()
    assert errors == []


@pytest.fixture
def reset_socket():
    """A socket that has received four bytes and then a reset."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        peer = socket.create_connection(server.getsockname())
        own, _ = server.accept()
    peer.sendall(b"data")
    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    peer.close()
    poller = select.poll()
    poller.register(own, select.POLLERR)
    assert poller.poll(60_000)
    own.setblocking(False)  # noqa: FBT003
    with own:
        yield own


def iterate(loop, count=20):
    """Runs the loop on another thread, since the reactor of the tests may be running on this one."""
    with ThreadPoolExecutor(1) as thread:
        for _ in range(count):
            loop.call_soon(loop.stop)
            thread.submit(loop.run_forever).result()


def test_reader_gets_unread_data_and_then_the_reset(loop, reset_socket):
    seen = []

    def read(size):
        try:
            seen.append(reset_socket.recv(size))
        except ConnectionResetError:
            seen.append("reset")
            loop.remove_reader(reset_socket)

    loop.add_reader(reset_socket, read, 2)
    iterate(loop)
    assert seen == [b"da", b"ta", "reset"]


def test_writer_can_be_added_right_after_the_error(loop, reset_socket):
    seen = []

    def write():
        seen.append("writable")
        loop.remove_writer(reset_socket)

    def read():
        if not seen:
            loop.call_soon(loop.add_writer, reset_socket, write)  # before the loop's own repair
        seen.append("readable")

    loop.add_reader(reset_socket, read)
    iterate(loop)
    assert seen.count("writable") == 1
    assert seen[-1] == "readable"


def test_callback_removed_after_the_error_stays_removed(loop, reset_socket):
    seen = []
    loop.add_reader(reset_socket, lambda: seen.append(loop.call_soon(loop.remove_reader, reset_socket)))
    iterate(loop)
    assert len(seen) == 1


def test_descriptor_can_be_reused_by_a_transport_right_after_the_error(loop, reset_socket):
    received, transports = [], []

    class Recording(asyncio.Protocol):
        connection_made, data_received = transports.append, received.append

    def reuse():
        loop.remove_reader(reset_socket)
        number = os.dup2(own.fileno(), reset_socket.detach())
        connecting = loop.create_connection(Recording, sock=socket.socket(fileno=number))
        connecting.send(None)  # creates the transport, before the loop's own repair
        pending.append(connecting)

    own, peer = socket.socketpair()
    pending = []
    with own, peer:
        peer.sendall(b"data")
        loop.add_reader(reset_socket, lambda: loop.call_soon(reuse))
        iterate(loop)
        transports[0].close()
        iterate(loop)
    pending[0].close()
    assert received == [b"data"]


@pytest.mark.parametrize("answers", [False, True])
def test_twisted_protocol_loses_its_connection(loop, answers):
    seen = []

    class Recording(Protocol):
        def dataReceived(self, data):
            seen.append(data)
            if answers:
                self.transport.write(data)

        def connectionLost(self, reason):
            seen.append("lost")

    reactor = AsyncioSelectorReactor(loop)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as peer:
        with server.accept()[0] as own:
            own.setblocking(False)  # noqa: FBT003
            reactor.adoptStreamConnection(own.fileno(), own.family, Factory.forProtocol(Recording))
        peer.sendall(b"data")
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    [transport] = [reader for reader in reactor.getReaders() if hasattr(reader, "protocol")]
    poller = select.poll()
    poller.register(transport, select.POLLERR)
    assert poller.poll(60_000)
    iterate(loop)
    reactor.waker.connectionLost(None)
    assert seen == [b"data", "lost"]
