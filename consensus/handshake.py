"""The cryptography of all handshakes between servers. Performs no I/O.

Two servers that share a key prove it by an HMAC-SHA256 of the messages that they have exchanged. To exchange secrets,
they also agree on an ephemeral X25519 key and encrypt with ChaCha20-Poly1305, so that a recording stays secret even if
the shared key leaks later.

    protocol                          shared key                   uses
    consensus.link_protocol           the cluster's secret         `SharedKey`
    server.cluster.join_protocol      from an invitation token     `KeyExchange`
    server.cluster.sealed_exchange    from `cluster.secret_file`   `KeyExchange`

The protocols define only their messages and what each MAC covers. See docs/decisions/046-handshakes.md.
"""

import hmac
from hashlib import blake2b
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from rewinddb.model.errors import RewindError

KEY_BYTES: Final = 32
MAC_BYTES: Final = 32
_NONCE_BYTES: Final = 12


class AuthenticationFailed(RewindError):
    """The peer does not know the shared key, or a message was modified or replayed."""

    def __init__(self) -> None:
        super().__init__("The other server has a different secret, or none.")


def derive_key(secret: bytes, purpose: bytes) -> bytes:
    """Derives a shared key from a random secret. `purpose` has at most 16 bytes."""
    return blake2b(secret, digest_size=KEY_BYTES, person=purpose).digest()


class SharedKey:
    """Authenticates messages. Parts are concatenated, so all but the last must have a known length."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def mac(self, *parts: bytes) -> bytes:
        """Returns the MAC of the parts. One that is never sent can serve as a session key."""
        return hmac.digest(self._key, b"".join(parts), "sha256")

    def is_valid(self, mac: bytes, *parts: bytes) -> bool:
        """Checks a MAC in constant time."""
        return hmac.compare_digest(mac, self.mac(*parts))


class KeyExchange(SharedKey):
    """One side of one key agreement. `private_key` is for test vectors; by default a random one is used."""

    def __init__(self, key: bytes, private_key: bytes | None = None) -> None:
        super().__init__(key)
        self._private = X25519PrivateKey.from_private_bytes(private_key) if private_key else X25519PrivateKey.generate()
        self.public_key = self._private.public_key().public_bytes_raw()

    def session(self, peer_public_key: bytes, *, label: bytes, transcript: bytes) -> Session:
        """Derives the session from both key pairs and the shared key. Raises AuthenticationFailed."""
        try:
            agreed = self._private.exchange(X25519PublicKey.from_public_bytes(peer_public_key))
        except ValueError:
            raise AuthenticationFailed from None
        return Session(self.mac(label, agreed, transcript))


class Session:
    """Encrypts messages that are sent in a fixed order. Both directions share one counter, which is the nonce."""

    def __init__(self, key: bytes) -> None:
        self._cipher = ChaCha20Poly1305(key)
        self._count = 0

    def encrypt(self, message: bytes, associated_data: bytes | None = None) -> bytes:
        return self._cipher.encrypt(self._next_nonce(), message, associated_data)

    def decrypt(self, message: bytes, associated_data: bytes | None = None) -> bytes:
        """Raises AuthenticationFailed."""
        try:
            return self._cipher.decrypt(self._next_nonce(), message, associated_data)
        except InvalidTag:
            raise AuthenticationFailed from None

    def _next_nonce(self) -> bytes:
        self._count += 1
        return (self._count - 1).to_bytes(_NONCE_BYTES, "little")
