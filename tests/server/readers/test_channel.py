"""The message channel between the server and a reader."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

from hypothesis import given, settings
from hypothesis import strategies as st

from rewinddb.server.readers.channel import MessageKind, ReaderChannel

MESSAGES = [
    (MessageKind.QUERY, b"\x00raw"),
    (MessageKind.DELIVER, 7),
    (MessageKind.WATCH, [1, 2]),
    (MessageKind.QUERY, b""),
    (MessageKind.READY, None),
]


class FakeTransport:
    """A transport that records writes."""

    def __init__(self):
        self.data = b""
        self.unsent = 0

    def write(self, data):
        self.data += data

    def writelines(self, parts):
        self.data += b"".join(parts)

    def is_closing(self):
        return False

    def get_write_buffer_size(self):
        return self.unsent

    def set_write_buffer_limits(self, high):
        self.high = high


def make(handle_message=None, lost=None):
    channel, wire = ReaderChannel(handle_message or (lambda *message: None), lost or (lambda: None)), FakeTransport()
    channel.connection_made(wire)
    return channel, wire


@settings(deadline=None)
@given(st.lists(st.integers(1, 60)))
def test_messages_are_independent_of_packet_boundaries(sizes):
    sender, wire = make()
    sent = [*MESSAGES, (MessageKind.QUERY, b"x" * 70_000)]
    for kind, body in sent:
        assert sender.send(kind, body)
    received = []
    receiver, _ = make(lambda kind, body: received.append((kind, body)))
    data = wire.data
    for size in sizes:
        receiver.data_received(data[:size])
        data = data[size:]
    receiver.data_received(data)
    assert received == sent


def test_send_fails_when_full_or_closed():
    ended = []
    channel, wire = make(lost=lambda: ended.append(True))
    wire.unsent = wire.high + 1
    assert not channel.send(MessageKind.READY, None)
    wire.unsent = 0
    assert channel.send(MessageKind.READY, None)
    channel.connection_lost(None)
    assert ended == [True]
    assert not channel.send(MessageKind.READY, None)


def test_peer_close_is_reported():
    async def run():
        ours, theirs = socket.socketpair()
        lost = asyncio.get_running_loop().create_future()
        channel = ReaderChannel(lambda kind, body: None, lambda: lost.set_result(True))
        await asyncio.get_running_loop().create_unix_connection(lambda: channel, sock=ours)
        theirs.close()
        return await asyncio.wait_for(lost, 60)

    with ThreadPoolExecutor(1) as threads:  # the main thread already runs a loop
        assert threads.submit(asyncio.run, run()).result()
