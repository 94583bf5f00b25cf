"""Only the holder of a token can join and learn the cluster's secret."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from rewinddb.consensus.handshake import MAC_BYTES, KeyExchange
from rewinddb.model.errors import BadSetting
from rewinddb.server.cluster.invitations import InvitationDocument, refusal_reason
from rewinddb.server.cluster.join_protocol import (
    LENGTH,
    MAGIC,
    Invitation,
    JoinRefused,
    JoinRequest,
    Membership,
    ReceivedJoinRequest,
    decode_token,
    encode_refusal,
    encode_token,
    invitation_key,
)

INVITATION = Invitation(("a:1", "b:2"), "cluster", "inv", b"s" * 24)
KEY = invitation_key(INVITATION.secret)
MEMBERSHIP = Membership(4, "name_4", b"cluster secret", {1: "a:1", 2: "b:2"})


def new_request(invitation=INVITATION):
    return JoinRequest(invitation, server_id="server", name="name", address="c:3", program="0.1.0", features=["x"])


def received(data):
    assert data.startswith(MAGIC)
    head = len(MAGIC) + LENGTH.size
    return ReceivedJoinRequest(data[head:-MAC_BYTES], data[-MAC_BYTES:])


def body(response):
    assert LENGTH.unpack(response[: LENGTH.size])[0] == len(response) - LENGTH.size
    return response[LENGTH.size :]


def test_token_round_trip():
    assert decode_token(encode_token(INVITATION)) == INVITATION
    assert decode_token(f"  {encode_token(INVITATION)}\n") == INVITATION


@pytest.mark.parametrize("text", ["", "rdb1.", "rdb1.!!", "rdb2.abcd", "hello", encode_token(INVITATION)[:-6]])
def test_malformed_token_is_rejected(text):
    with pytest.raises(BadSetting, match="member invite"):
        decode_token(text)


def test_cluster_secret_is_encrypted():
    request = new_request()
    response = received(request.to_bytes()).grant(KeyExchange(KEY), MEMBERSHIP)
    assert MEMBERSHIP.secret not in response
    assert INVITATION.secret not in request.to_bytes()
    assert request.decode_response(body(response)) == MEMBERSHIP


def test_response_under_another_key_is_rejected():
    request = new_request()
    with pytest.raises(JoinRefused):
        request.decode_response(
            body(received(request.to_bytes()).grant(KeyExchange(invitation_key(b"guess")), MEMBERSHIP))
        )


def test_replayed_response_is_rejected():
    first, second = new_request(), new_request()
    response = received(first.to_bytes()).grant(KeyExchange(KEY), MEMBERSHIP)
    with pytest.raises(JoinRefused):
        second.decode_response(body(response))


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_modified_response_is_rejected(at, flip):
    request = new_request()
    response = bytearray(body(received(request.to_bytes()).grant(KeyExchange(KEY), MEMBERSHIP)))
    response[at % len(response)] ^= flip
    with pytest.raises(JoinRefused):
        request.decode_response(bytes(response))


def test_refusal_carries_its_reason():
    with pytest.raises(JoinRefused, match="too late"):
        new_request().decode_response(body(encode_refusal("too late")))


DOCUMENT = InvitationDocument(key=KEY.hex(), ends_ms=1000, learner=False)


@pytest.mark.parametrize(
    ("document", "invitation", "cluster_id", "now_ms", "reason"),
    [
        (DOCUMENT, INVITATION, "cluster", 999, ""),
        (None, INVITATION, "cluster", 0, "no such invitation"),
        (DOCUMENT, INVITATION, "other", 0, "belongs to the cluster other"),
        (DOCUMENT, Invitation((), "cluster", "inv", b"guess"), "cluster", 0, "token"),
        (DOCUMENT, INVITATION, "cluster", 1001, "expired"),
        (replace(DOCUMENT, used_by="another"), INVITATION, "cluster", 0, "used by another"),
        (replace(DOCUMENT, used_by="server"), INVITATION, "cluster", 0, ""),
    ],
)
def test_invitation_is_validated(document, invitation, cluster_id, now_ms, reason):
    found = refusal_reason(document, received(new_request(invitation).to_bytes()), cluster_id, now_ms)
    assert reason in found if reason else found == ""


@given(st.binary(max_size=200))
@example(b"\x99\x00\xa1\x80")
@example(new_request().to_bytes()[len(MAGIC) + LENGTH.size : -MAC_BYTES])
def test_garbage_is_refused(data):
    with pytest.raises(JoinRefused):
        new_request().decode_response(data)
    try:
        found = ReceivedJoinRequest(data, bytes(32))
    except JoinRefused:
        return
    assert not found.is_authenticated(KEY)
