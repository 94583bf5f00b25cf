"""The handshake and framing of links, without I/O."""

from collections.abc import Sequence
from contextlib import suppress
from copy import replace
from hashlib import blake2b, sha256

import pytest
from cryptography.hazmat.primitives.poly1305 import Poly1305
from hypothesis import given
from hypothesis import strategies as st
from OpenSSL import SSL
from twisted.internet.error import ConnectionDone

from rewinddb.consensus import link_protocol
from rewinddb.consensus.connections import PEER_TLS_MISSING, describe_tls_error
from rewinddb.consensus.link_protocol import (
    Channel,
    Dismissed,
    FrameCodec,
    LinkBroken,
    LinkHandshake,
    LinkIdentity,
    LinkRefused,
)

ONE = LinkIdentity("cluster", 1, "server-1", b"a secret of the cluster")
TWO = LinkIdentity("cluster", 2, "server-2", b"a secret of the cluster")


class Ends:
    """A dialer and a listener, with the bytes in flight between them."""

    def __init__(
        self, dialer: LinkIdentity = ONE, listener: LinkIdentity = TWO, dialed_member: int = 2, **options: object
    ) -> None:
        self.dialer = LinkHandshake(dialer, b"d" * 32, dialed_member=dialed_member)
        self.listener = LinkHandshake(listener, b"l" * 32, **options)  # type: ignore[arg-type]
        self.to_listener = [self.dialer.begin()]
        self.to_dialer: list[bytes] = []
        self.received: list[tuple[Channel, bytes]] = []
        self.refusals: list[str] = []

    def talk(self, cut: int = 1 << 20) -> None:
        """Exchanges bytes in chunks of `cut` until both sides are idle."""
        while self.to_listener or self.to_dialer:
            for queue, end, answer in (
                (self.to_listener, self.listener, self.to_dialer.append),
                (self.to_dialer, self.dialer, self.to_listener.append),
            ):
                data = b"".join(queue)
                queue.clear()
                for at in range(0, len(data), cut):
                    try:
                        self.received += end.receive(data[at : at + cut], answer)
                    except LinkRefused as refusal:
                        self.refusals.append(refusal.message)


@given(st.integers(1, 200))
def test_handshake_completes_with_any_chunking(cut: int) -> None:
    ends = Ends()
    ends.talk(cut)
    assert ends.dialer.peer == link_protocol.Peer(2, "server-2", 4)
    assert ends.listener.peer == link_protocol.Peer(1, "server-1", 4)


def test_wire_format_matches_earlier_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rolling upgrades depend on this. A different format needs a new protocol version."""
    monkeypatch.setattr(link_protocol, "LINK_VERSIONS", (2, 2))
    dialer, listener = LinkHandshake(ONE, b"d" * 32, dialed_member=2), LinkHandshake(TWO, b"l" * 32)
    expected_text = [dialer.begin()]
    assert list(listener.receive(expected_text[0], expected_text.append)) == []
    assert list(dialer.receive(b"".join(expected_text[1:]), expected_text.append)) == []
    assert (
        sha256(b"".join(expected_text)).hexdigest()
        == "b7d9e9bad2eb2a3d1c2c2446bc0e060ca009e7066bf4508b502a7cf3893d581f"
    )
    ends = Ends()
    ends.talk()
    frames = [end.outgoing.pack(Channel.RAFT, b"a message") for end in (ends.dialer, ends.listener)]
    assert [frame.hex() for frame in frames] == [
        "0900000001e94d6c2a8348dde03019ef7890d42ce061206d657373616765",
        "09000000012fe2e4e51aa3e601099c2497ea2ae31461206d657373616765",
    ]


@pytest.mark.slow
@given(
    st.lists(
        st.binary(max_size=300) | st.integers(-2, 2).map(lambda more: bytes(link_protocol.LARGE_FRAME_BYTES + more)),
        max_size=6,
    ),
    st.integers(1, 500),
)
def test_frames_arrive_as_they_were_sent(payloads: Sequence[bytes], cut: int) -> None:
    ends = Ends()
    ends.talk()
    ends.to_listener = [ends.dialer.outgoing.pack(Channel.RAFT, payload) for payload in payloads]
    ends.talk(cut)
    assert ends.received == [(Channel.RAFT, payload) for payload in payloads]


@given(
    st.lists(st.integers(1, 3 * link_protocol.LARGE_FRAME_BYTES), min_size=1, max_size=4),
    st.integers(100, link_protocol.LARGE_FRAME_BYTES),
)
def test_sliced_frame_equals_packed_frame(sizes: Sequence[int], slice_bytes: int) -> None:
    at_once, sliced = FrameCodec(), FrameCodec()
    for frames in (at_once, sliced):
        frames.use_key(b"a key of the link's", 1 << 20)
    for number, size in enumerate(sizes):
        payload = bytes([number]) * size
        frame = sliced.begin(Channel.RAFT, payload)
        parts = []
        while not frame.is_complete:
            parts.append(frame.step(slice_bytes))
        assert max(map(len, parts)) <= max(slice_bytes, link_protocol.LARGE_FRAME_BYTES)
        assert b"".join(parts) == at_once.pack(Channel.RAFT, payload)


def test_frames_directly_after_handshake_are_delivered() -> None:
    ends = Ends()
    list(ends.listener.receive(ends.to_listener.pop(), ends.to_dialer.append))
    list(ends.dialer.receive(ends.to_dialer.pop(), ends.to_listener.append))
    list(ends.listener.receive(ends.to_listener.pop(), ends.to_dialer.append))
    early = ends.listener.outgoing.pack(Channel.PONG, b"early")
    assert list(ends.dialer.receive(ends.to_dialer.pop() + early, ends.to_listener.append)) == [
        (Channel.PONG, b"early")
    ]


@pytest.mark.parametrize(
    ("dialer", "listener", "reason"),
    [
        (ONE, replace(TWO, secret=b"another"), "secret"),
        (ONE, replace(TWO, cluster_id="other"), "another cluster"),
        (ONE, replace(TWO, member_id=3), "member 2"),
        (replace(ONE, member_id=2), TWO, "member 2"),
    ],
)
def test_invalid_peer_is_refused_with_reason(dialer: LinkIdentity, listener: LinkIdentity, reason: str) -> None:
    ends = Ends(dialer, listener)
    ends.talk()
    assert ends.dialer.peer is None
    assert ends.listener.peer is None
    assert len(ends.refusals) == 2
    assert all(reason in refusal for refusal in ends.refusals)


def test_unknown_member_is_refused() -> None:
    ends = Ends(admit=lambda member, server: f"no member {member} on {server}")
    ends.talk()
    assert all("no member 1 on server-1" in refusal for refusal in ends.refusals)


def test_only_listener_checks_for_duplicate_connection() -> None:
    ends = Ends()
    ends.dialer = LinkHandshake(ONE, b"d" * 32, dialed_member=2, is_connected=lambda hello: True)
    ends.talk()
    assert (ends.refusals, ends.dialer.peer) == ([], link_protocol.Peer(2, "server-2", 4))


def test_other_cluster_is_refused() -> None:
    ends = Ends(ONE, replace(TWO, cluster_id="other"))
    ends.talk()
    reason = "Member 1 belongs to another cluster (cluster)."
    assert ends.refusals == [reason, f"The other server refuses the link: {reason}"]


@pytest.mark.parametrize(("versions", "agreed"), [((2, 3), 3), ((4, 5), 4), ((2, 2), None), ((5, 6), None)])
def test_highest_common_version_is_used(
    versions: tuple[int, int], agreed: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    ends = Ends()
    monkeypatch.setattr(link_protocol, "LINK_VERSIONS", versions)
    ends.listener = LinkHandshake(TWO, b"l" * 32)
    ends.talk()
    assert [end.peer and end.peer.version for end in (ends.dialer, ends.listener)] == [agreed, agreed]


@pytest.mark.parametrize(("magic", "nonce"), [(b"Another link", b"d" * 32), (link_protocol.MAGIC, b"d" * 31)])
def test_malformed_hello_gets_no_reply(magic: bytes, nonce: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patches:
        patches.setattr(link_protocol, "MAGIC", magic)
        hello, answers = LinkHandshake(ONE, nonce, dialed_member=2).begin(), list[bytes]()
    with pytest.raises(LinkBroken):
        list(LinkHandshake(TWO, b"l" * 32).receive(hello, answers.append))
    assert answers == []


@pytest.mark.parametrize("size", [100, link_protocol.LARGE_FRAME_BYTES])
def test_frame_at_size_limit_passes_both_ways(size: int) -> None:
    ends = Ends(max_bytes=size)
    ends.talk()
    ends.to_listener = [ends.dialer.outgoing.pack(Channel.RAFT, bytes(size))]
    ends.to_dialer = [ends.listener.outgoing.pack(Channel.PONG, bytes(size))]
    ends.talk()
    assert ends.received == [(Channel.RAFT, bytes(size)), (Channel.PONG, bytes(size))]
    with pytest.raises(LinkBroken, match="limit"):
        list(ends.listener.receive(ends.dialer.outgoing.pack(Channel.RAFT, bytes(size + 1)), bytes))


def test_large_frame_mac_matches_earlier_versions() -> None:
    key, payload, frames = b"a key of the link's", bytes(16 << 10), FrameCodec()
    frames.use_key(key, 1 << 20)
    made = [frames.pack(Channel.RAFT, payload), frames.begin(Channel.RAFT, payload).step(1 << 20)]
    for number, frame in enumerate(made):
        own_key = blake2b(bytes([number, *bytes(7), Channel.RAFT]), key=key, digest_size=32, person=b"large frame")
        assert frame[5:21] == Poly1305.generate_tag(own_key.digest(), payload)


@pytest.mark.parametrize("versions", [(5, 6), (2, 2)])
def test_distant_release_is_refused_with_advice(versions: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patches:
        patches.setattr(link_protocol, "LINK_VERSIONS", versions)
        hello = LinkHandshake(ONE, b"d" * 32, dialed_member=2).begin()
    with pytest.raises(link_protocol.LinkRefused, match="Stop all members"):
        list(LinkHandshake(TWO, b"l" * 32).receive(hello, bytes))


def test_out_of_order_handshake_breaks_link() -> None:
    hello, own = Ends().to_listener, Ends()
    list(own.listener.receive(own.to_listener.pop(), own.to_dialer.append))
    with pytest.raises(LinkBroken):
        list(
            own.listener.receive(
                FrameCodec().pack(Channel.HANDSHAKE, hello[0][link_protocol._HEADER.size :]), own.to_dialer.append
            )
        )
    list(own.dialer.receive(own.to_dialer.pop(), own.to_listener.append))
    [proof] = own.to_listener
    stranger = LinkHandshake(TWO, b"l" * 32)
    with pytest.raises(LinkBroken):
        list(
            stranger.receive(
                FrameCodec().pack(Channel.HANDSHAKE, proof[link_protocol._HEADER.size :]), own.to_dialer.append
            )
        )
    with pytest.raises(LinkBroken):
        list(LinkHandshake(TWO, b"l" * 32).receive(FrameCodec().pack(Channel.RAFT, b"early"), own.to_dialer.append))
    with pytest.raises(LinkBroken):
        list(LinkHandshake(TWO, b"l" * 32).receive(FrameCodec().pack(Channel.HANDSHAKE, b"hi"), own.to_dialer.append))


def test_reflected_handshake_is_rejected() -> None:
    """Otherwise a server would authenticate against its own proof."""
    dialer = LinkHandshake(ONE, b"d" * 32, dialed_member=2)
    with pytest.raises(LinkBroken):
        list(dialer.receive(dialer.begin(), [].append))


def test_wrong_member_at_address_is_refused() -> None:
    requested = Ends(dialed_member=3)
    answer = Ends().listener
    answers: list[bytes] = []
    list(answer.receive(LinkHandshake(ONE, b"e" * 32, dialed_member=2).begin(), answers.append))
    with pytest.raises(LinkRefused, match=r"Member 2 .* member 3"):
        list(requested.dialer.receive(answers[0], requested.to_listener.append))


def test_refusal_carries_reason() -> None:
    dialer = LinkHandshake(ONE, b"d" * 32, dialed_member=2)
    with pytest.raises(LinkRefused, match="refuses the link: this server is being restored"):
        list(dialer.receive(link_protocol.encode_refusal("this server is being restored"), [].append))


def test_proof_of_another_handshake_is_rejected() -> None:
    overheard = Ends()
    proofs: list[bytes] = []
    list(overheard.listener.receive(overheard.to_listener.pop(), overheard.to_dialer.append))
    list(overheard.dialer.receive(overheard.to_dialer.pop(), proofs.append))
    listener = LinkHandshake(TWO, b"other" + b"x" * 27)
    answers: list[bytes] = []
    list(listener.receive(LinkHandshake(ONE, b"d" * 32, dialed_member=2).begin(), answers.append))
    with pytest.raises(LinkRefused, match="secret"):
        list(listener.receive(proofs[0], answers.append))


@pytest.mark.parametrize("size", [3, 100_000])
@pytest.mark.parametrize("harm", ["change", "repeat", "leave out", "swap", "other channel"])
def test_tampered_frame_breaks_link(harm: str, size: int) -> None:
    ends = Ends()
    ends.talk()
    first, second = (ends.dialer.outgoing.pack(Channel.RAFT, payload * size) for payload in (b"1", b"2"))
    data = {
        "change": first[:-1] + b"?" + second,
        "repeat": first + first,
        "leave out": second,
        "swap": second + first,
        "other channel": first[:4] + bytes([Channel.QUERIES]) + first[5:],
    }[harm]
    with pytest.raises(LinkBroken):
        list(ends.listener.receive(data, ends.to_dialer.append))


def test_unknown_channel_breaks_link() -> None:
    ends = Ends()
    ends.talk()
    with pytest.raises(LinkBroken, match="unknown channel 99"):
        list(ends.listener.receive(ends.dialer.outgoing.pack(99, b"x"), ends.to_dialer.append))  # type: ignore[arg-type]


def test_unauthenticated_frames_are_size_limited() -> None:
    with pytest.raises(LinkBroken, match="limit"):
        list(LinkHandshake(TWO, b"l" * 32).receive(FrameCodec(1 << 30).pack(Channel.HANDSHAKE, bytes(5000)), bytes))


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected(noise: bytes) -> None:
    greeting = LinkHandshake(TWO, b"l" * 32)
    with suppress(LinkBroken, LinkRefused):
        assert not list(greeting.receive(noise, lambda _data: None))
    assert greeting.peer is None


def test_a_frame_above_the_limit_is_not_sent() -> None:
    with pytest.raises(LinkBroken, match="limit"):
        FrameCodec(10).pack(Channel.RAFT, bytes(11))
    with pytest.raises(LinkBroken, match="limit"):
        FrameCodec(10).begin(Channel.RAFT, bytes(11))


@pytest.mark.parametrize(("secret", "is_proved"), [(TWO.secret, True), (b"guessed", False)])
def test_removed_server_is_dismissed(secret: bytes, is_proved: bool) -> None:
    """A peer without the secret must not be able to stop a member this way."""
    dialer = LinkHandshake(ONE, b"d" * 32, dialed_member=2)
    listener = LinkHandshake(replace(TWO, secret=secret), b"l" * 32, admit=lambda member, server: "It was removed.")
    answers: list[bytes] = []
    with pytest.raises(LinkRefused):
        list(listener.receive(dialer.begin(), answers.append))
    with pytest.raises(LinkRefused, match="It was removed") as caught:
        list(dialer.receive(b"".join(answers), answers.append))
    assert isinstance(caught.value, Dismissed) == is_proved


@pytest.mark.parametrize(
    ("error", "expected_text"),
    [
        (None, ""),
        (ConnectionDone("Connection was closed cleanly."), ""),
        (SSL.Error([("SSL routines", "", "wrong version number")]), PEER_TLS_MISSING),
        (SSL.Error([("SSL routines", "", "certificate verify failed")]), "TLS failed: certificate verify failed"),
        (SSL.Error(), "TLS failed: no reason given"),
    ],
)
def test_only_tls_errors_are_described_as_such(error: BaseException | None, expected_text: str) -> None:
    assert describe_tls_error(error) == expected_text
