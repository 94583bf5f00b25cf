"""The wire protocol for joining a cluster with an invitation token.

    token     rdb1. + base64 of [addresses, cluster ID, invitation ID, secret]
    request   "RDBJ", length, payload of `JoinPayload`, HMAC of both under a key derived from the token's secret
    response  length, `JoinGranted` | `JoinDenied`

Neither the token's secret nor the cluster's is sent or stored in clear text. The responding member knows a key derived
from the token's secret. It encrypts the cluster's secret under a key that both sides derive from that key and from
ephemeral X25519 keys. A recorded exchange therefore stays secret even if the token leaks later.
"""

from __future__ import annotations

import base64
import binascii
import hmac
from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import blake2b, sha256
from struct import Struct
from typing import Any, Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from rewinddb.consensus.messages import Natural
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.undecodable import UNDECODABLE

TOKEN_PREFIX: Final = "rdb1."
MAGIC: Final = b"RDBJ"
SECRET_BYTES: Final = 24
MAX_BYTES: Final = 64 << 10
VERSION: Final = 1
HEAD: Final = Struct("<I")
MAC_BYTES: Final = 32
_NONCE: Final = bytes(12)  # each key encrypts only one response


class JoinRefused(RewindError):
    """The join was refused, or the responder is not a member of the cluster."""


class Invitation(msgspec.Struct, array_like=True, frozen=True):
    """The content of a token. `addresses` are the host:port of the members' cluster ports."""

    addresses: tuple[str, ...]
    cluster_id: str
    invitation_id: str
    secret: bytes


class JoinPayload(msgspec.Struct, array_like=True):
    """The payload of a join request."""

    version: Natural
    cluster_id: str
    invitation_id: str
    server_id: str
    name: str
    address: str
    program: str
    features: list[str]
    public: bytes


class JoinGranted(msgspec.Struct, array_like=True, tag="welcome"):
    """Grants the request. `sealed` is an encrypted `Membership`."""

    public: bytes
    sealed: bytes


class JoinDenied(msgspec.Struct, array_like=True, tag="refused"):
    """Refuses the request. Not authenticated."""

    reason: str


class Membership(msgspec.Struct, array_like=True):
    """What a new member needs: its ID and name, the cluster's secret, and the other members' addresses."""

    member_id: Natural
    name: str
    secret: bytes
    addresses: dict[int, str]


_encoder: Final = msgspec.msgpack.Encoder()
_invitations: Final = msgspec.msgpack.Decoder(Invitation)
_payloads: Final = msgspec.msgpack.Decoder(JoinPayload)
_responses: Final[msgspec.msgpack.Decoder[JoinGranted | JoinDenied]] = msgspec.msgpack.Decoder(JoinGranted | JoinDenied)
_memberships: Final = msgspec.msgpack.Decoder(Membership)


# -- tokens


def encode_token(invitation: Invitation) -> str:
    """Encodes an invitation as a token."""
    return TOKEN_PREFIX + base64.urlsafe_b64encode(_encoder.encode(invitation)).decode().rstrip("=")


def decode_token(token: str) -> Invitation:
    """Inverse of `encode_token`. Raises BadSetting."""
    text = token.strip()
    try:
        if not text.startswith(TOKEN_PREFIX):
            raise ValueError("no token")
        body = text.removeprefix(TOKEN_PREFIX)
        return _invitations.decode(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
    except (ValueError, binascii.Error, *UNDECODABLE):
        raise BadSetting(
            "cluster.join: found something else than a token; `rewinddb member invite` prints one, beginning with "
            f"{TOKEN_PREFIX}"
        ) from None


def invitation_key(secret: bytes) -> bytes:
    """Derives the key that members store for an invitation."""
    return blake2b(secret, digest_size=32, person=b"rewinddb invite").digest()


# -- the new server's side


@dataclass(slots=True)
class JoinRequest:
    """One join attempt: send `to_bytes()`, then pass the response to `decode_response`."""

    invitation: Invitation
    payload: bytes
    private: X25519PrivateKey

    @classmethod
    def about(
        cls, invitation: Invitation, server_id: str, name: str, address: str, program: str, features: list[str]
    ) -> JoinRequest:
        """Builds a request with a new ephemeral key."""
        private = X25519PrivateKey.generate()
        ask = JoinPayload(
            VERSION,
            invitation.cluster_id,
            invitation.invitation_id,
            server_id,
            name,
            address,
            program,
            features,
            private.public_key().public_bytes_raw(),
        )
        return cls(invitation, _encoder.encode(ask), private)

    def to_bytes(self) -> bytes:
        head = MAGIC + HEAD.pack(len(self.payload))
        return head + self.payload + hmac.digest(invitation_key(self.invitation.secret), head + self.payload, "sha256")

    def decode_response(self, answer: bytes) -> Membership:
        """Decrypts a response, given without its length prefix. Raises JoinRefused."""
        try:
            found = _responses.decode(answer)
            if isinstance(found, JoinDenied):
                raise JoinRefused(f"The cluster refuses this server: {found.reason[:500]}")
            key = _sealing_key(self.invitation.secret, self.private, found.public, self.payload)
            return _memberships.decode(ChaCha20Poly1305(key).decrypt(_NONCE, found.sealed, self.payload))
        except (InvalidTag, ValueError, *UNDECODABLE):
            raise JoinRefused("What answered is not a member of the cluster of this token.") from None


# -- the member's side


class ReceivedJoinRequest:
    """A received join request. `ask` is untrusted until `is_authenticated` returns True."""

    def __init__(self, head: bytes, payload: bytes, mac: bytes) -> None:
        """Raises JoinRefused if the payload is malformed."""
        try:
            self.ask = _payloads.decode(payload)
        except UNDECODABLE:
            raise JoinRefused("The question cannot be read: the versions of the servers do not fit.") from None
        self._signed = head + payload
        self._payload = payload
        self._mac = mac

    def is_authenticated(self, key: bytes) -> bool:
        """Whether the sender has the token."""
        return hmac.compare_digest(self._mac, hmac.digest(key, self._signed, "sha256"))

    def welcome(self, key: bytes, membership: Membership) -> bytes:
        """Encodes the response that admits the server."""
        private = X25519PrivateKey.generate()
        sealing = _sealing_key_of(key, private, self.ask.public, self._payload)
        sealed = ChaCha20Poly1305(sealing).encrypt(_NONCE, _encoder.encode(membership), self._payload)
        return _with_length(JoinGranted(private.public_key().public_bytes_raw(), sealed))


def encode_refusal(reason: str) -> bytes:
    """Encodes a response that refuses the server."""
    return _with_length(JoinDenied(reason))


def _with_length(answer: JoinGranted | JoinDenied) -> bytes:
    data = _encoder.encode(answer)
    return HEAD.pack(len(data)) + data


def _sealing_key(secret: bytes, private: X25519PrivateKey, public: bytes, payload: bytes) -> bytes:
    return _sealing_key_of(invitation_key(secret), private, public, payload)


def _sealing_key_of(key: bytes, private: X25519PrivateKey, public: bytes, payload: bytes) -> bytes:
    """Raises ValueError if the other side's public key is invalid."""
    shared = private.exchange(X25519PublicKey.from_public_bytes(public))
    return hmac.digest(key, b"RewindDB seal" + shared + sha256(payload).digest(), "sha256")


def invitation_document(key: bytes, ends_ms: int, learner: bool) -> dict[str, Any]:
    """Returns the system document of an invitation."""
    return {"key": key.hex(), "ends_ms": ends_ms, "learner": learner, "used_by": ""}


def refusal_reason(document: Mapping[str, Any] | None, asked: ReceivedJoinRequest, cluster_id: str, now_ms: int) -> str:
    """Returns the reason for refusing a request, or "". `document` is the invitation that it names, if that exists."""
    ask = asked.ask
    if ask.version != VERSION:
        return f"it asks in version {ask.version}, this member answers in version {VERSION}"
    if ask.cluster_id != cluster_id:
        return f"this member belongs to the cluster {cluster_id}, the token to {ask.cluster_id[:64]}"
    if document is None:
        return "there is no such invitation (any more)"
    if not asked.is_authenticated(bytes.fromhex(document["key"])):
        return "the token is not the one that was given out"
    if document["ends_ms"] < now_ms:
        return "the invitation has ended; make a new one"
    if document["used_by"] not in ("", ask.server_id):
        return "the invitation was used by another server; make a new one"
    return ""
