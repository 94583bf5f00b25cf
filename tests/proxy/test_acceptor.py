"""Accepting connections through the event loop's server and with explicit accepts."""

import asyncio
import socket

import pytest
import uvloop

from rewinddb.proxy import acceptor as module
from rewinddb.proxy.acceptor import FD_CHECK_EVERY, Acceptor
from tests.whole_server import in_thread


class Greeting(asyncio.Protocol):
    """Greets and closes each connection that the loop accepts."""

    def connection_made(self, transport):
        transport.write(b"by the loop")
        transport.close()


class Port:
    """A port with an acceptor. `call` connects and returns the greeting."""

    def __init__(self):
        self.loop = uvloop.new_event_loop()
        listening = socket.create_server(("127.0.0.1", 0))
        listening.setblocking(False)  # noqa: FBT003
        self.address = listening.getsockname()
        self.acceptor = Acceptor(self.loop, Greeting, self.serve)
        self.acceptor.add(listening)

    def serve(self, connection):
        connection.sendall(b"one by one")
        return True

    def run(self, work):
        return self.loop.run_until_complete(asyncio.wait_for(work, 30))

    def run_iteration(self):
        """Runs one loop iteration."""
        done = self.loop.create_future()
        self.loop.call_soon(done.set_result, None)
        self.run(done)

    def use_loop_server(self, enabled):
        self.acceptor.use_loop_server(enabled)
        self.run_iteration()

    def call(self):
        async def talk():
            reader, writer = await asyncio.open_connection(*self.address)
            greetings = await reader.read()
            writer.close()
            return greetings.decode()

        return self.run(talk())

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.acceptor.stop()
        self.run_iteration()
        self.loop.close()


@in_thread
def test_accept_mode_can_be_switched():
    with Port() as port:
        assert port.call() == "one by one"
        for _ in range(2):
            port.use_loop_server(enabled=True)
            assert port.call() == port.call() == "by the loop"
            port.use_loop_server(enabled=False)
            assert port.call() == "one by one"


@in_thread
def test_switching_modes_cancels_the_stall_check():
    with Port() as port:
        port.use_loop_server(enabled=True)
        first = port.acceptor._stall_check_timer
        port.use_loop_server(enabled=False)
        port.use_loop_server(enabled=True)
        assert first.cancelled() and not port.acceptor._stall_check_timer.cancelled()


@in_thread
def test_added_socket_uses_the_loop_server():
    with Port() as port:
        port.use_loop_server(enabled=True)
        second = socket.create_server(("127.0.0.1", 0))
        second.setblocking(False)  # noqa: FBT003
        port.address = second.getsockname()
        port.acceptor.add(second)
        port.run_iteration()
        assert port.call() == "by the loop"


@in_thread
def test_stalled_loop_server_falls_back_to_explicit_accepts(caplog):
    with Port() as port:
        port.use_loop_server(enabled=True)
        port.acceptor._check_for_stall()
        [server] = port.acceptor._servers.values()
        server.close()  # as the loop does after an error
        port.run_iteration()
        waiting = socket.create_connection(port.address)
        port.acceptor._check_for_stall()
        assert not caplog.records, "a connection may have come just now"
        port.acceptor._check_for_stall()
        assert [record.levelname for record in caplog.records] == ["WARNING"]
        assert port.call() == "one by one"
        assert waiting.recv(100) == b"one by one"
        waiting.close()


@pytest.mark.parametrize("is_by_loop", [False, True])
@in_thread
def test_connections_are_refused_while_descriptors_are_exhausted(monkeypatch, is_by_loop):
    with Port() as port:
        port.use_loop_server(is_by_loop)
        served = port.call()
        monkeypatch.setattr(module.DESCRIPTORS, "refusal", lambda *_: "Too many connections.")
        greetings = {port.call() for _ in range(2 * FD_CHECK_EVERY)}
        assert greetings - {served} == {"ERROR: Too many connections.\n\0"}
        assert port.call() != served
        monkeypatch.undo()
        assert port.call() == served


@in_thread
def test_stopped_acceptor_refuses_connections():
    with Port() as port:
        port.use_loop_server(enabled=True)
        port.acceptor.stop()
        port.run_iteration()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(port.address)
