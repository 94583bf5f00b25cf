"""The cluster port: members get their link, new servers an answer, and strangers little."""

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
    """A link that keeps what it hears."""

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


class Visit:
    """A listener of the cluster port, and connections to it."""

    def __init__(self):
        self.clock = Clock()
        self.links = Links()
        self.asked = []
        self.answers = Deferred()
        self.join_listener = ClusterPortFactory(self.links, self._answer, self.clock)

    def _answer(self, asked):
        self.asked.append(asked)
        return self.answers

    def come(self):
        transport = StringTransport()
        visitor = self.join_listener.buildProtocol(None)
        if visitor is not None:
            visitor.makeConnection(transport)
        return visitor, transport


def test_a_member_goes_on_to_its_link_and_is_heard_there():
    visit = Visit()
    visitor, transport = visit.come()
    for part in (b"\x10\x00", b"\x00\x00hel", b"lo"):
        visitor.dataReceived(part)
    visitor.dataReceived(b" again")
    (link,) = visit.links.made
    assert link.received == b"\x10\x00\x00\x00hello again"
    assert link.transport is transport
    visitor.connectionLost()
    assert link.was_lost
    assert not visit.clock.getDelayedCalls()


QUESTION = JoinRequest(
    Invitation((), "c", "i", b"s"), server_id="server", name="name", address="c:3", program="0.1.0", features=["x"]
).to_bytes()


@given(st.lists(st.integers(1, len(QUESTION)), max_size=5))
def test_a_question_is_taken_in_whatever_parts_it_comes(cuts):
    visit = Visit()
    visitor, transport = visit.come()
    edges = [0, *sorted(cuts), len(QUESTION)]
    for low, high in pairwise(edges):
        visitor.dataReceived(QUESTION[low:high])
    assert [asked.payload.server_id for asked in visit.asked] == ["server"]
    visit.answers.callback(b"answer")
    assert transport.value() == b"answer"
    assert transport.disconnecting
    visitor.connectionLost()


def test_who_says_nothing_or_too_much_is_cut_off():
    visit = Visit()
    silent, transport = visit.come()
    silent.dataReceived(MAGIC[:3])
    visit.clock.advance(HANDSHAKE_TIMEOUT_S)
    assert transport.disconnected or transport.disconnecting
    loud, transport = visit.come()
    loud.dataReceived(MAGIC + (MAX_BYTES + 1).to_bytes(4, "little"))
    assert transport.disconnected or transport.disconnecting
    assert not visit.asked


def test_garbage_is_refused_with_a_reason():
    visit = Visit()
    visitor, transport = visit.come()
    visitor.dataReceived(MAGIC + (3).to_bytes(4, "little") + b"abc" + bytes(32))
    assert b"cannot be read" in transport.value()
    assert not visit.asked


def test_strangers_are_counted_and_let_go():
    visit = Visit()
    come = [visit.come()[0] for _ in range(MAX_UNIDENTIFIED)]
    assert visit.come()[0] is None
    come[0].connectionLost()
    assert visit.come()[0] is not None
    come[1].dataReceived(b"link!")
    assert visit.come()[0] is not None
    assert visit.come()[0] is None
