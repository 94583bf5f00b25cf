"""The wire protocol between servers: a mutual authentication handshake (`LinkHandshake`), then authenticated frames.

Performs no I/O. Invariant: until the peer has proved that it knows the cluster secret, its frames are limited to
`MAX_HANDSHAKE_BYTES` and none of them reaches the Raft core.

A link is one TCP or TLS connection, opened by the sending server. Each frame is:

    offset  size  field
    0       4     length of the payload, little-endian
    4       1     channel (`Channel`)
    5       16    MAC of the frame's sequence number, channel and payload (`FrameCodec`)
    21      …     payload

The handshake is dialer `Hello` → listener `Hello` → dialer `Proof` → listener `Proof`. Either side may instead send a
`Refusal` at any point. A proof is an HMAC, under the secret, of both hellos, which contain fresh nonces. A key for each
direction is derived from the same input, so a modified, replayed, omitted or injected frame closes the link. With
mutual TLS the secret may be empty: the certificates authenticate the peers, and the MACs only detect corruption.
"""

import hmac
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import IntEnum
from hashlib import blake2b, sha256
from struct import Struct
from typing import Final

import msgspec
from cryptography.hazmat.primitives.poly1305 import Poly1305

from rewinddb.consensus.handshake import SharedKey
from rewinddb.consensus.messages import Natural
from rewinddb.consensus.releases import LINK_VERSIONS, TOO_FAR_APART
from rewinddb.model.errors import RewindError
from rewinddb.model.undecodable import UNDECODABLE

MAGIC: Final = b"RewindDB link"
MAX_HANDSHAKE_BYTES: Final = 4096
NONCE_BYTES: Final = 32
MAC_BYTES: Final = 16
DEFAULT_FRAME_BYTES: Final = 256 << 20
POLY1305_KEY_BYTES: Final = 32
LARGE_FRAME_BYTES: Final = 16 << 10
"""Payloads of this size or more use Poly1305. It takes 0.25 ms per MiB (blake2b: 2.4 ms), but at least 6 µs."""
_HEADER: Final = Struct(f"<IB{MAC_BYTES}s")
_HEADER_BYTES: Final = _HEADER.size
_SEQUENCE: Final = Struct("<QB")


class Channel(IntEnum):
    """What a frame carries."""

    HANDSHAKE = 0
    RAFT = 1
    """One message of the Raft core."""
    PING = 2
    PONG = 3
    SNAPSHOT = 4
    """Snapshot transfer messages."""
    QUERIES = 5
    """Client queries forwarded between servers; opaque to this module."""
    COMPRESSED_RAFT = 6
    """Like RAFT, as a Zstandard frame."""


class LinkRefused(RewindError):
    """One of the servers refuses the link. The message says why."""


class NotAdmitted(LinkRefused):
    """The peer is not a member of the cluster."""


class Dismissed(LinkRefused):
    """A peer that has proved knowledge of the cluster secret reports that this server is no longer a member."""


class OtherCluster(LinkRefused):
    """The peer claims to belong to another cluster. The claim is not authenticated."""

    def __init__(self, hello: Hello) -> None:
        super().__init__(f"Member {hello.member_id} belongs to another cluster ({hello.cluster_id[:64]}).")
        self.hello = hello


class LinkBroken(RewindError):
    """Received bytes are malformed or too large."""


class Hello(msgspec.Struct, array_like=True, tag="hello"):
    """The first handshake message. `to` is the member that the sender expects to reach."""

    magic: bytes
    oldest: Natural
    newest: Natural
    cluster_id: str
    member_id: Natural
    to: Natural
    server_id: str
    nonce: bytes
    features: list[str] = []


PROCESS_FEATURE: Final = "process "  # prefix of the feature that identifies the sending process


def process_of(hello: Hello) -> str:
    """The process identifier in `hello`, or an empty string."""
    return next((feature for feature in hello.features if feature.startswith(PROCESS_FEATURE)), "")


class Proof(msgspec.Struct, array_like=True, tag="proof"):
    """Proves knowledge of the secret, for this handshake only."""

    mac: bytes


class Refusal(msgspec.Struct, array_like=True, tag="refusal"):
    """Rejects the link, with a reason."""

    reason: str
    mac: bytes = b""
    """Authenticates a refusal sent to a non-member, like `Proof`."""


_HandshakeMessage = Hello | Proof | Refusal
_encoder: Final = msgspec.msgpack.Encoder()
_handshake_decoder: Final[msgspec.msgpack.Decoder[_HandshakeMessage]] = msgspec.msgpack.Decoder(_HandshakeMessage)


@dataclass(frozen=True, slots=True)
class LinkIdentity:
    """The identity of this server.

    `server_id` is unique to a data directory, so a member that lost its disk is recognized as a different server.
    `secret` may be empty only with mutual TLS.
    """

    cluster_id: str
    member_id: int
    server_id: str
    secret: bytes
    process: str = ""


class LinkLimits(msgspec.Struct, frozen=True):
    """The limits of links. Sizes in bytes, times in seconds."""

    frame_bytes: int = DEFAULT_FRAME_BYTES
    buffer_bytes: int = 64 << 20
    """Size of the send buffer per member. Frames beyond it are dropped."""
    handshake_timeout_s: float = 5.0
    ping_interval_s: float = 1.0
    ping_timeout_s: float = 5.0
    """Reconnect to a member that has not answered a ping for this long."""
    retry_first_s: float = 0.05
    retry_max_s: float = 3.0
    unauthenticated: int = 64
    """Maximum number of unauthenticated connections."""
    chunk_bytes: int = 64 << 10
    transfer_timeout_s: float = 60.0
    snapshot_bytes: int = 1 << 44


class Peer(msgspec.Struct, frozen=True):
    """The server at the other end of an established link."""

    member_id: int
    server_id: str
    version: int


Admit = Callable[[int, str], str]
"""`admit(member_id, server_id)` returns the reason for refusing a server, or an empty string to admit it."""


class SlicedFrame:
    """A large frame whose MAC is computed incrementally, and which is then sent in slices."""

    __slots__ = ("_at", "_channel", "_finish", "_head", "_update", "_view", "size")

    def __init__(
        self, channel: Channel, payload: bytes, update: Callable[[memoryview], object], finish: Callable[[], bytes]
    ) -> None:
        self._channel = channel
        self._view = memoryview(payload)
        self.size = len(payload)
        self._update = update
        self._finish = finish
        self._head = b""
        self._at = 0

    def step(self, size: int) -> bytes:
        """Processes up to `size` payload bytes. Returns the next bytes to send: none until the MAC is complete."""
        # The MAC precedes the payload on the wire, so there are two passes: one to compute it, and one to send.
        part = self._view[self._at : self._at + size]
        self._at += len(part)
        if self._head:
            return bytes(part)
        self._update(part)
        if self._at < len(self._view):
            return b""
        self._head, self._at = _HEADER.pack(self._at, self._channel, self._finish()), 0
        return self._head

    @property
    def is_complete(self) -> bool:
        """Whether `step` has returned the whole frame."""
        return bool(self._head) and self._at == len(self._view)


_CHANNELS: Final = {channel.value: channel for channel in Channel}


class FrameCodec:
    """Encodes or decodes the frames of one direction of a link. MACs are zeros until a key is set.

    A frame's MAC is a keyed blake2b of its sequence number, channel and payload. Large frames use Poly1305 (RFC 8439)
    with a one-time key: a keyed blake2b of the sequence number and channel.
    """

    def __init__(self, max_bytes: int = MAX_HANDSHAKE_BYTES) -> None:
        self.use_key(b"", max_bytes)
        self._buffer = bytearray()

    def use_key(self, key: bytes, max_bytes: int) -> None:
        """Authenticates all further frames with `key`."""
        self._key = key
        self._keyed = blake2b(key=key, digest_size=MAC_BYTES)
        self._count = 0
        self.max_bytes = max_bytes

    def _mac(self, channel: int, payload: bytes) -> bytes:
        if not self._key:
            return bytes(MAC_BYTES)
        if len(payload) >= LARGE_FRAME_BYTES:
            return Poly1305.generate_tag(self._one_time_key(channel), payload)
        code = self._keyed.copy()
        code.update(_SEQUENCE.pack(self._count, channel) + payload)
        self._count += 1
        return code.digest()

    def _next_sequence(self, channel: int) -> bytes:
        sequence = _SEQUENCE.pack(self._count, channel)
        self._count += 1
        return sequence

    def _one_time_key(self, channel: int) -> bytes:
        sequence = self._next_sequence(channel)
        return blake2b(sequence, key=self._key, digest_size=POLY1305_KEY_BYTES, person=b"large frame").digest()

    def pack(self, channel: Channel, payload: bytes) -> bytes:
        """Encodes a frame. Raises `LinkBroken` if it exceeds the size limit."""
        if (size := len(payload)) > self.max_bytes:
            raise self._too_large(size)
        return _HEADER.pack(size, channel, self._mac(channel, payload)) + payload

    def begin(self, channel: Channel, payload: bytes) -> SlicedFrame:
        """Starts a sliced frame, which must be sent before any later frame. Raises `LinkBroken` like `pack`."""
        if (size := len(payload)) > self.max_bytes:
            raise self._too_large(size)
        if size >= LARGE_FRAME_BYTES:
            large = Poly1305(self._one_time_key(channel))
            return SlicedFrame(channel, payload, large.update, large.finalize)
        code = self._keyed.copy()
        code.update(self._next_sequence(channel))
        return SlicedFrame(channel, payload, code.update, code.digest)

    def _too_large(self, size: int) -> LinkBroken:
        return LinkBroken(f"A frame of {size} bytes exceeds the limit of {self.max_bytes}.")

    def feed(self, data: bytes) -> Iterator[tuple[Channel, bytes]]:
        """Yields the frames completed by `data`. Raises `LinkBroken`, after which the link must not be used."""
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _HEADER_BYTES:
            length, channel, mac = _HEADER.unpack_from(buffer)
            # Checked before the payload arrives, or a stranger could announce 4 GiB and have them buffered.
            if length > self.max_bytes:
                raise LinkBroken(f"Received a frame of {length} bytes; the limit is {self.max_bytes}.")
            end = _HEADER_BYTES + length
            if len(buffer) < end:
                return
            payload = memoryview(buffer)[_HEADER_BYTES:end].tobytes()
            del buffer[:end]
            if not hmac.compare_digest(mac, self._mac(channel, payload)):
                raise LinkBroken("A frame failed authentication: it was modified, replayed or dropped in transit.")
            if channel not in _CHANNELS:
                raise LinkBroken(f"Received a frame for the unknown channel {channel}.")
            yield _CHANNELS[channel], payload


def encode_refusal(reason: str) -> bytes:
    """The handshake reply of a server that is not accepting links."""
    return FrameCodec().pack(Channel.HANDSHAKE, _encoder.encode(Refusal(reason)))


class LinkHandshake:
    """One side of the handshake. `peer` is set when it completes, and `receive` then yields the frames that follow."""

    def __init__(
        self,
        identity: LinkIdentity,
        nonce: bytes,
        *,
        dialed_member: int = 0,
        admit: Admit | None = None,
        is_connected: Callable[[Hello], bool] = lambda _hello: False,
        max_bytes: int = DEFAULT_FRAME_BYTES,
    ) -> None:
        """Prepares a handshake.

        Args:
            nonce: Fresh random bytes.
            dialed_member: The member being dialed, or 0 on the listening side.
            is_connected: Returns whether another server is already connected as the member in a given `Hello`.
        """
        self.peer: Peer | None = None
        self.outgoing = FrameCodec()
        self.incoming = FrameCodec()
        self._identity = identity
        self._secret = SharedKey(identity.secret)
        self._dialed_member = dialed_member
        self._admit = admit
        self._is_connected = is_connected
        self._max_bytes = max_bytes
        self._other: Hello | None = None
        self._other_bytes = b""
        self._version = 0
        self._own = Hello(
            MAGIC,
            *LINK_VERSIONS,
            identity.cluster_id,
            identity.member_id,
            dialed_member,
            identity.server_id,
            nonce,
            [f"{PROCESS_FEATURE}{identity.process}"],
        )
        self._own_bytes = _encoder.encode(self._own)

    @property
    def hello(self) -> Hello | None:
        """The peer's `Hello`, if received."""
        return self._other

    def begin(self) -> bytes:
        """The bytes to send first; empty on the listening side."""
        return self._pack(self._own) if self._dialed_member else b""

    def _pack(self, message: _HandshakeMessage) -> bytes:
        return self.outgoing.pack(Channel.HANDSHAKE, _encoder.encode(message))

    def receive(self, data: bytes, answer: Callable[[bytes], object]) -> Iterator[tuple[Channel, bytes]]:
        """Consumes bytes, sends handshake replies through `answer`, and yields the frames after the handshake.

        Raises `LinkRefused` if either side refuses the link (the peer has the reason by then), or `LinkBroken`.
        """
        for channel, payload in self.incoming.feed(data):
            if self.peer is not None:
                yield channel, payload
                continue
            if channel is not Channel.HANDSHAKE:
                raise LinkBroken("Received a frame before the handshake completed.")
            try:
                message = _handshake_decoder.decode(payload)
            except UNDECODABLE as error:
                raise LinkBroken("The peer does not use the RewindDB cluster protocol.") from error
            try:
                self._take(message, payload, answer)
            except LinkRefused as refusal:
                if not isinstance(message, Refusal):
                    signed = _refusal_text(payload, refusal.message)
                    mac = self._secret.mac(signed) if isinstance(refusal, NotAdmitted) else b""
                    answer(self._pack(Refusal(refusal.message, mac)))
                raise

    def _take(self, message: _HandshakeMessage, payload: bytes, answer: Callable[[bytes], object]) -> None:
        if isinstance(message, Refusal):
            # A dismissal makes this server exit, so whatever answers on a member's port must not be able to forge one.
            # The MAC covers this handshake's hello and its nonce, so a recorded dismissal is useless too.
            if message.mac and self._secret.is_valid(message.mac, _refusal_text(self._own_bytes, message.reason)):
                raise Dismissed(message.reason[:500])
            raise LinkRefused(f"The other server refuses the link: {message.reason[:500]}")
        if isinstance(message, Hello):
            if self._other is not None:
                raise LinkBroken("Received a second hello.")
            self._check(message)
            self._other, self._other_bytes = message, payload
            answer(self._pack(self._proof(b"dialer") if self._dialed_member else self._own))
            return
        if self._other is None:
            raise LinkBroken("Received a proof before a hello.")
        # Each proof names its side. Otherwise a listener without the secret could return the dialer's proof as its own.
        peer_role = b"listener" if self._dialed_member else b"dialer"
        if not self._secret.is_valid(message.mac, self._labelled(b"proof of the " + peer_role)):
            raise LinkRefused("The other server does not know this cluster's secret.")
        if not self._dialed_member:
            answer(self._pack(self._proof(b"listener")))
        self._finish(self._other)

    def _check(self, hello: Hello) -> None:
        own = self._identity
        if hello.magic != MAGIC or len(hello.nonce) != NONCE_BYTES or hello.nonce == self._own.nonce:
            raise LinkBroken("The peer does not use the RewindDB cluster protocol.")
        self._version = min(hello.newest, self._own.newest)
        if self._version < max(hello.oldest, self._own.oldest):
            raise LinkRefused(TOO_FAR_APART)
        if hello.cluster_id != own.cluster_id:
            raise OtherCluster(hello)
        if hello.member_id == own.member_id:
            raise LinkRefused(f"Both servers claim to be member {own.member_id}.")
        if self._dialed_member and hello.member_id != self._dialed_member:
            raise LinkRefused(f"Member {hello.member_id} answered at the address of member {self._dialed_member}.")
        if not self._dialed_member and hello.to != own.member_id:
            raise LinkRefused(f"The peer expected member {hello.to}, but this is member {own.member_id}.")
        if not self._dialed_member and self._is_connected(hello):
            raise LinkRefused(
                f"Member {hello.member_id} is already connected. If two servers use copies of one data directory, stop "
                "one of them, or start the copy with --as-new-cluster."
            )
        reason = self._admit(hello.member_id, hello.server_id) if self._admit else ""
        if reason:
            raise NotAdmitted(reason)

    def _transcript(self) -> bytes:
        """The hash of both hellos as transmitted, the dialer's first."""
        hellos = (self._own_bytes, self._other_bytes) if self._dialed_member else (self._other_bytes, self._own_bytes)
        return sha256(len(hellos[0]).to_bytes(4, "little") + b"".join(hellos)).digest()

    def _labelled(self, label: bytes) -> bytes:
        return b"RewindDB " + label + self._transcript()

    def _derive(self, label: bytes) -> bytes:
        return self._secret.mac(self._labelled(label))

    def _proof(self, role: bytes) -> Proof:
        return Proof(self._derive(b"proof of the " + role))

    def _finish(self, other: Hello) -> None:
        # Both directions number their frames from 0. With a single key, a frame could be reflected to its sender, and
        # two large frames would share a one-time key.
        from_dialer, from_listener = self._derive(b"key of the dialer"), self._derive(b"key of the listener")
        own_key, their_key = (from_dialer, from_listener) if self._dialed_member else (from_listener, from_dialer)
        self.outgoing.use_key(own_key, self._max_bytes)
        self.incoming.use_key(their_key, self._max_bytes)
        self.peer = Peer(other.member_id, other.server_id, self._version)


def _refusal_text(hello: bytes, reason: str) -> bytes:
    """What the MAC of a refusal covers."""
    return b"RewindDB refusal" + sha256(hello).digest() + reason.encode()
