"""The handshakes between servers send the same bytes as released versions, which a rolling upgrade requires.

Each digest is the SHA-256 of all messages that commit 827bca5c sends for the same inputs.
"""

from contextlib import suppress
from hashlib import sha256

import pytest

from rewinddb.consensus import link_protocol
from rewinddb.consensus.handshake import MAC_BYTES, KeyExchange
from rewinddb.consensus.link_protocol import Channel, LinkHandshake, LinkIdentity, LinkRefused
from rewinddb.server.cluster.control_messages import Control
from rewinddb.server.cluster.join_protocol import (
    Invitation,
    JoinRequest,
    Membership,
    ReceivedJoinRequest,
    invitation_key,
)
from rewinddb.server.cluster.sealed_exchange import ExchangeClient, ExchangeServer, peer_key

CLIENT_RANDOM = b"\1" * 32
SERVER_RANDOM = b"\2" * 32


@pytest.fixture(autouse=True)
def announce_as_released(monkeypatch):
    monkeypatch.setattr(link_protocol, "LINK_VERSIONS", (2, 2))


def digest(*messages):
    return sha256(b"".join(messages)).hexdigest()


def link_handshake(admit=None):
    """Returns both sides, and the messages that they sent."""
    dialer = LinkHandshake(LinkIdentity("cluster", 1, "one", b"secret", "p1"), CLIENT_RANDOM, dialed_member=2)
    listener = LinkHandshake(LinkIdentity("cluster", 2, "two", b"secret", "p2"), SERVER_RANDOM, admit=admit)
    sent = [dialer.begin()]
    with suppress(LinkRefused):
        for number, message in enumerate(sent):
            list((dialer if number % 2 else listener).receive(message, sent.append))
    return (dialer, listener), sent


def test_link_handshake_and_frames():
    sides, sent = link_handshake()
    frames = [side.outgoing.pack(Channel.RAFT, data) for side in sides for data in (b"small", bytes(16 << 10))]
    assert digest(*sent, *frames) == "9f80c0a2bc0a551a8ede6ed3b7ff3e72d6740609b63d3d96ecafb925e8639f15"


def test_link_refusal():
    _, sent = link_handshake(lambda member_id, server_id: "removed")
    assert digest(*sent) == "9f5c327287aad88c6c94deb03b6944029f1392e16b2e548bf8f1b7f336b0b18e"


def test_join():
    invitation = Invitation(("a:1", "b:2"), "cluster", "inv", b"s" * 24)
    request = JoinRequest(
        invitation,
        server_id="server",
        name="name",
        address="c:3",
        program="0.1.0",
        features=["x"],
        private_key=CLIENT_RANDOM,
    )
    sent = request.to_bytes()
    response = ReceivedJoinRequest(request.payload, sent[-MAC_BYTES:]).grant(
        KeyExchange(invitation_key(invitation.secret), SERVER_RANDOM),
        Membership(4, "name_4", b"cluster secret", {1: "a:1", 2: "b:2"}),
    )
    assert digest(sent, response) == "d662e363896cb1f03efaded27a222d0e0028671363a39bdc8d0f8bdf54d0f862"


def test_peer_discovery():
    key = peer_key("correct horse battery staple")
    client, server = ExchangeClient(KeyExchange(key, CLIENT_RANDOM)), ExchangeServer(KeyExchange(key, SERVER_RANDOM))
    hello = server.receive(client.hello)
    request = client.encrypt_request(hello, b"request")
    server.receive(request)
    sent = client.hello, hello, request, server.encrypt_response(b"response")
    assert digest(*sent) == "16878b77449f5e28bf80ddff17679777055b102ace45216064f3191cacbb5a32"


def test_control_messages_keep_their_letters():
    released = (
        "STATUS=V SHARED_STATUS=B REMOVAL_NOTICE=R RPC_REQUEST=A RPC_RESPONSE=T DEPARTURE_REQUEST=D DEPARTURE_PERMIT=E "
        "WATCH=W WATCHED=X IMAGE_REQUEST=I IMAGE_PROGRESS=J LEASE_TOKEN=S FETCH_LOG=F FETCHED_LOG=G HOLD_REPORT=H "
        "STORAGE_CHECK=c REFILL_REQUEST=r"
    )
    assert {kind.name: kind for kind in Control} == {one[:-2]: b"\xc1" + one[-1].encode() for one in released.split()}
