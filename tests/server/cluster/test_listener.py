"""The cluster port dispatches links and join requests, and limits unidentified connections."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport

from rewinddb.server.cluster.join_protocol import MAGIC, MAX_BYTES, Invitation, JoinRequest
from rewinddb.server.cluster.listener import HANDSHAKE_TIMEOUT_S, MAX_UNIDENTIFIED, ClusterPortFactory


class Link(Protocol):
    """A link that records what it receives."""

    def __init__(self):
        self.received = b""
        self.was_lost = False

    def dataReceived(self, data):
        self.received += data

    def connectionLost(self, reason=None):
        self.was_lost = True


class Links(Factory):
    def __init__(self):
        self.made = []

    def buildProtocol(self, addr):
        self.made.append(Link())
        return self.made[-1]


class ClusterPort:
    """The cluster port's factory with fake links and connections."""

    def __init__(self):
        self.clock = Clock()
        self.links = Links()
        self.requests = []
        self.answers = Deferred()
        self.factory = ClusterPortFactory(self.links, self._answer, self.clock)

    def _answer(self, requests):
        self.requests.append(requests)
        return self.answers

    def connect(self):
        transport = StringTransport()
        connection = self.factory.buildProtocol(None)
        if connection is not None:
            connection.makeConnection(transport)
        return connection, transport


def test_member_connection_is_handed_to_a_link():
    port = ClusterPort()
    connection, transport = port.connect()
    for part in (b"\x10\x00", b"\x00\x00hel", b"lo"):
        connection.dataReceived(part)
    connection.dataReceived(b" again")
    (link,) = port.links.made
    assert link.received == b"\x10\x00\x00\x00hello again"
    assert link.transport is transport
    connection.connectionLost()
    assert link.was_lost
    assert not port.clock.getDelayedCalls()


REQUEST = JoinRequest(
    Invitation((), "c", "i", b"s"), server_id="server", name="name", address="c:3", program="0.1.0", features=["x"]
).to_bytes()


@given(st.lists(st.integers(1, len(REQUEST)), max_size=5))
def test_fragmented_join_request_is_reassembled(cuts):
    port = ClusterPort()
    connection, transport = port.connect()
    edges = [0, *sorted(cuts), len(REQUEST)]
    for low, high in pairwise(edges):
        connection.dataReceived(REQUEST[low:high])
    assert [requests.payload.server_id for requests in port.requests] == ["server"]
    port.answers.callback(b"answer")
    assert transport.value() == b"answer"
    assert transport.disconnecting
    connection.connectionLost()


def test_silent_or_oversized_connection_is_closed():
    port = ClusterPort()
    silent, transport = port.connect()
    silent.dataReceived(MAGIC[:3])
    port.clock.advance(HANDSHAKE_TIMEOUT_S)
    assert transport.disconnected or transport.disconnecting
    loud, transport = port.connect()
    loud.dataReceived(MAGIC + (MAX_BYTES + 1).to_bytes(4, "little"))
    assert transport.disconnected or transport.disconnecting
    assert not port.requests


def test_garbage_is_refused_with_a_reason():
    port = ClusterPort()
    connection, transport = port.connect()
    connection.dataReceived(MAGIC + (3).to_bytes(4, "little") + b"abc" + bytes(32))
    assert b"cannot be read" in transport.value()
    assert not port.requests


def test_unidentified_connections_are_limited():
    port = ClusterPort()
    connect = [port.connect()[0] for _ in range(MAX_UNIDENTIFIED)]
    assert port.connect()[0] is None
    connect[0].connectionLost()
    assert port.connect()[0] is not None
    connect[1].dataReceived(b"link!")
    assert port.connect()[0] is not None
    assert port.connect()[0] is None
