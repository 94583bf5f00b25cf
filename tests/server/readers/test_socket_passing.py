"""Passing sockets and their state between processes."""

import socket

import pytest

from rewinddb.model.users import Login
from rewinddb.proxy.connection import HandoffState
from rewinddb.server.readers.socket_passing import SocketPassing


def test_sockets_arrive_in_order_with_their_state():
    server, reader = map(SocketPassing, socket.socketpair())
    states = [
        None,
        HandoffState(Login("admin"), one_at_a_time=False),
        HandoffState(Login("ü" * 3000), one_at_a_time=True),
        None,
        7,
    ]
    drivers = [socket.socketpair() for _ in states]
    for (end, _), state in zip(drivers, states, strict=True):
        assert server.send(end.fileno(), state)
        end.close()
    for (_, driver), state in zip(drivers, states, strict=True):
        connection, received = reader.receive()
        assert received == state
        connection.send(b"hello")
        assert driver.recv(100) == b"hello"
        connection.close()
        driver.close()
    assert reader.receive() is None
    server.close()
    with pytest.raises(EOFError):
        reader.receive()
    reader.close()


def test_send_does_not_block_when_full():
    server, reader = map(SocketPassing, socket.socketpair())
    with socket.socket() as driver:
        sent = 0
        while server.send(driver.fileno()):
            sent += 1
    assert sent > 10
    reader.close()
    server.close()
