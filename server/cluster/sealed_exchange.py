"""One encrypted request and response between two servers that share the secret in `cluster.secret_file`.

    client    "RDBS", public key, HMAC of both     server    public key, HMAC of both keys
    client    length, encrypted request            server    length, encrypted response

Only ephemeral public keys are sent in clear text. Both sides derive the session key from them and from the secret. An
exchange cannot be altered or replayed, and a recording stays secret even if the shared secret leaks later.
"""

from __future__ import annotations

import hmac
from hashlib import blake2b
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from rewinddb.model.errors import RewindError
from rewinddb.server.cluster.join_protocol import HEAD, MAC_BYTES, MAX_BYTES

MAGIC: Final = b"RDBS"
KEY_BYTES: Final = 32
GREETING_BYTES: Final = KEY_BYTES + MAC_BYTES
_REQUEST_NONCE: Final = bytes(12)
_RESPONSE_NONCE: Final = b"\1" + bytes(11)


class PeerAuthFailed(RewindError):
    """The other side does not know the secret or does not speak this protocol."""

    def __init__(self) -> None:
        super().__init__("It has another secret in cluster.secret_file, or none.")


def peer_key(secret: str) -> bytes:
    """Derives the shared key from the secret."""
    return blake2b(secret.encode(), digest_size=32, person=b"rewinddb peers").digest()


class _Exchange:
    """Key agreement and encryption, common to both sides."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._private = X25519PrivateKey.generate()
        self._public = self._private.public_key().public_bytes_raw()
        self._cipher: ChaCha20Poly1305

    def _code(self, *parts: bytes) -> bytes:
        return hmac.digest(self._key, b"".join(parts), "sha256")

    def _agree(self, public: bytes, both: bytes) -> None:
        """Derives the session key. `both` holds the two public keys in the order in which they were sent."""
        try:
            shared = self._private.exchange(X25519PublicKey.from_public_bytes(public))
        except ValueError:
            raise PeerAuthFailed from None
        self._cipher = ChaCha20Poly1305(self._code(b"seal", shared, both))

    def _sealed(self, nonce: bytes, data: bytes) -> bytes:
        sealed = self._cipher.encrypt(nonce, data, None)
        return HEAD.pack(len(sealed)) + sealed

    def _open(self, nonce: bytes, sealed: bytes) -> bytes:
        try:
            return self._cipher.decrypt(nonce, sealed, None)
        except InvalidTag:
            raise PeerAuthFailed from None


class ExchangeClient(_Exchange):
    """The client side."""

    @property
    def greeting(self) -> bytes:
        """The first message."""
        return MAGIC + self._public + self._code(MAGIC, self._public)

    def question(self, greeting: bytes, question: bytes) -> bytes:
        """Verifies the server's greeting and returns the encrypted request. Raises Unproved."""
        public, code = greeting[:KEY_BYTES], greeting[KEY_BYTES:]
        if not hmac.compare_digest(code, self._code(self._public, public)):
            raise PeerAuthFailed
        self._agree(public, self._public + public)
        return self._sealed(_REQUEST_NONCE, question)

    def answer(self, sealed: bytes) -> bytes:
        """Decrypts the response, given without its length prefix. Raises Unproved."""
        return self._open(_RESPONSE_NONCE, sealed)


class ExchangeServer(_Exchange):
    """The server side, which parses its input incrementally."""

    def __init__(self, key: bytes) -> None:
        super().__init__(key)
        self._data = b""
        self._has_greeted = False
        self.question: bytes | None = None
        """The decrypted request, once it is complete."""

    def receive(self, data: bytes) -> bytes:
        """Consumes input, starting with the magic bytes, and returns the bytes to send. Raises Unproved."""
        self._data += data
        reply = b""
        if not self._has_greeted and len(self._data) >= len(MAGIC) + GREETING_BYTES:
            reply = self._greet()
        if self._has_greeted and self.question is None and len(self._data) >= HEAD.size:
            size = HEAD.unpack_from(self._data)[0]
            if size > MAX_BYTES:
                raise PeerAuthFailed
            if len(self._data) >= HEAD.size + size:
                self.question = self._open(_REQUEST_NONCE, self._data[HEAD.size : HEAD.size + size])
        return reply

    def _greet(self) -> bytes:
        at = len(MAGIC) + KEY_BYTES
        public, code = self._data[len(MAGIC) : at], self._data[at : at + MAC_BYTES]
        if not hmac.compare_digest(code, self._code(MAGIC, public)):
            raise PeerAuthFailed
        self._data = self._data[at + MAC_BYTES :]
        self._agree(public, public + self._public)
        self._has_greeted = True
        return self._public + self._code(public, self._public)

    def answer(self, answer: bytes) -> bytes:
        """Encrypts and frames the response."""
        return self._sealed(_RESPONSE_NONCE, answer)
