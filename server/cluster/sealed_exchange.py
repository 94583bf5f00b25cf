"""One encrypted request and response between two servers that share the secret in `cluster.secret_file`.

    client    "RDBS", public key, MAC of both      server    public key, MAC of both keys
    client    length, encrypted request            server    length, encrypted response

Only ephemeral public keys are sent in clear text, and an exchange cannot be altered or replayed. See
`consensus.handshake`, whose AuthenticationFailed the methods here raise.
"""

from typing import Final

from rewinddb.consensus.handshake import KEY_BYTES, MAC_BYTES, AuthenticationFailed, KeyExchange, Session, derive_key
from rewinddb.server.cluster.join_protocol import LENGTH, MAX_BYTES, with_length

MAGIC: Final = b"RDBS"
HELLO_BYTES: Final = KEY_BYTES + MAC_BYTES
WRONG_SECRET: Final = "It has a different secret in cluster.secret_file, or none."
_SESSION_LABEL: Final = b"seal"


def peer_key(secret: str) -> bytes:
    return derive_key(secret.encode(), b"rewinddb peers")


class ExchangeClient:
    """The client side. `hello` is its first message."""

    def __init__(self, keys: KeyExchange) -> None:
        self._keys = keys
        self._session: Session
        self.hello = MAGIC + keys.public_key + keys.mac(MAGIC, keys.public_key)

    def encrypt_request(self, server_hello: bytes, request: bytes) -> bytes:
        """Verifies the server's hello and returns the framed request."""
        server_key, mac = server_hello[:KEY_BYTES], server_hello[KEY_BYTES:]
        transcript = self._keys.public_key + server_key
        if not self._keys.is_valid(mac, transcript):
            raise AuthenticationFailed
        self._session = self._keys.session(server_key, label=_SESSION_LABEL, transcript=transcript)
        return with_length(self._session.encrypt(request))

    def decrypt_response(self, response: bytes) -> bytes:
        """Decrypts the response, given without its length prefix."""
        return self._session.decrypt(response)


class ExchangeServer:
    """The server side, which parses its input incrementally. `request` is set once it is complete."""

    def __init__(self, keys: KeyExchange) -> None:
        self._keys = keys
        self._buffer = b""
        self._session: Session | None = None
        self.request: bytes | None = None

    def receive(self, data: bytes) -> bytes:
        """Consumes input, starting with the magic bytes, and returns the bytes to send."""
        self._buffer += data
        reply = b""
        if self._session is None and len(self._buffer) >= len(MAGIC) + HELLO_BYTES:
            reply = self._read_hello()
        if self._session is not None and self.request is None and len(self._buffer) >= LENGTH.size:
            size = LENGTH.unpack_from(self._buffer)[0]
            if size > MAX_BYTES:
                raise AuthenticationFailed
            if len(self._buffer) >= LENGTH.size + size:
                self.request = self._session.decrypt(self._buffer[LENGTH.size : LENGTH.size + size])
        return reply

    def _read_hello(self) -> bytes:
        keys, end = self._keys, len(MAGIC) + HELLO_BYTES
        hello, self._buffer = self._buffer[len(MAGIC) : end], self._buffer[end:]
        client_key, mac = hello[:KEY_BYTES], hello[KEY_BYTES:]
        if not keys.is_valid(mac, MAGIC, client_key):
            raise AuthenticationFailed
        transcript = client_key + keys.public_key
        self._session = keys.session(client_key, label=_SESSION_LABEL, transcript=transcript)
        return keys.public_key + keys.mac(transcript)

    def encrypt_response(self, response: bytes) -> bytes:
        assert self._session is not None
        return with_length(self._session.encrypt(response))
