"""The wire protocol for joining a cluster with an invitation token.

    token     rdb1. + base64 of [addresses, cluster ID, invitation ID, secret]
    request   "RDBJ", length, payload of `JoinPayload`, HMAC of both under a key derived from the token's secret
    response  length, `JoinGranted` | `JoinDenied`

Neither the token's secret nor the cluster's is sent or stored in clear text. The responding member knows a key derived
from the token's secret, and sends the cluster's secret encrypted (see `consensus.handshake`).
"""

import base64
import binascii
from hashlib import sha256
from struct import Struct
from typing import Final

import msgspec

from rewinddb.consensus.handshake import AuthenticationFailed, KeyExchange, Session, SharedKey, derive_key
from rewinddb.consensus.messages import Natural
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.undecodable import UNDECODABLE

TOKEN_PREFIX: Final = "rdb1."
MAGIC: Final = b"RDBJ"
SECRET_BYTES: Final = 24
MAX_BYTES: Final = 64 << 10
VERSION: Final = 1
LENGTH: Final = Struct("<I")
NOT_A_MEMBER: Final = "The server that responded is not a member of the token's cluster."
_SESSION_LABEL: Final = b"RewindDB seal"


class JoinRefused(RewindError):
    """The join was refused, or the responder is not a member of the cluster."""


class Invitation(msgspec.Struct, array_like=True, frozen=True):
    """The content of a token. `addresses` are the host:port of the members' cluster ports."""

    addresses: tuple[str, ...]
    cluster_id: str
    invitation_id: str
    secret: bytes


class JoinPayload(msgspec.Struct, array_like=True):
    version: Natural
    cluster_id: str
    invitation_id: str
    server_id: str
    name: str
    address: str
    program: str
    features: list[str]
    public_key: bytes


class JoinGranted(msgspec.Struct, array_like=True, tag="welcome"):
    """Grants the request. `sealed` is an encrypted `Membership`."""

    public_key: bytes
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
            f"cluster.join: not a valid token; `rewinddb member invite` prints one, which starts with {TOKEN_PREFIX}"
        ) from None


def invitation_key(secret: bytes) -> bytes:
    return derive_key(secret, b"rewinddb invite")


# -- the new server's side


class JoinRequest:
    """One join attempt: send `to_bytes()`, then pass the response to `decode_response`."""

    def __init__(
        self,
        invitation: Invitation,
        *,
        server_id: str,
        name: str,
        address: str,
        program: str,
        features: list[str],
        private_key: bytes | None = None,
    ) -> None:
        self._keys = KeyExchange(invitation_key(invitation.secret), private_key)
        payload = JoinPayload(
            version=VERSION,
            cluster_id=invitation.cluster_id,
            invitation_id=invitation.invitation_id,
            server_id=server_id,
            name=name,
            address=address,
            program=program,
            features=features,
            public_key=self._keys.public_key,
        )
        self.payload = _encoder.encode(payload)

    def to_bytes(self) -> bytes:
        message = MAGIC + with_length(self.payload)
        return message + self._keys.mac(message)

    def decode_response(self, data: bytes) -> Membership:
        """Decrypts a response, given without its length prefix. Raises JoinRefused."""
        try:
            response = _responses.decode(data)
            if isinstance(response, JoinDenied):
                raise JoinRefused(f"The cluster refuses this server: {response.reason[:500]}")
            session = _session(self._keys, response.public_key, self.payload)
            return _memberships.decode(session.decrypt(response.sealed, self.payload))
        except (AuthenticationFailed, ValueError, *UNDECODABLE):
            raise JoinRefused(NOT_A_MEMBER) from None


# -- the member's side


class ReceivedJoinRequest:
    """A received join request. `payload` is untrusted until `is_authenticated` returns True."""

    def __init__(self, encoded: bytes, mac: bytes) -> None:
        """Raises JoinRefused if the payload is malformed."""
        try:
            self.payload = _payloads.decode(encoded)
        except UNDECODABLE:
            raise JoinRefused("The request cannot be read: the servers' versions are incompatible.") from None
        self._encoded = encoded
        self._mac = mac

    def is_authenticated(self, key: bytes) -> bool:
        """Whether the sender has the token."""
        return SharedKey(key).is_valid(self._mac, MAGIC, with_length(self._encoded))

    def grant(self, keys: KeyExchange, membership: Membership) -> bytes:
        """Encodes the response that admits the server. Raises JoinRefused."""
        try:
            session = _session(keys, self.payload.public_key, self._encoded)
        except AuthenticationFailed:
            raise JoinRefused("the request has no valid public key") from None
        sealed = session.encrypt(_encoder.encode(membership), self._encoded)
        return with_length(_encoder.encode(JoinGranted(keys.public_key, sealed)))


def encode_refusal(reason: str) -> bytes:
    return with_length(_encoder.encode(JoinDenied(reason)))


def with_length(data: bytes) -> bytes:
    return LENGTH.pack(len(data)) + data


def _session(keys: KeyExchange, peer_public_key: bytes, payload: bytes) -> Session:
    return keys.session(peer_public_key, label=_SESSION_LABEL, transcript=sha256(payload).digest())
