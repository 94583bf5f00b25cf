"""The driver handshake: V0_3 and V0_4 (authorization key), and V1_0 (SCRAM-SHA-256, RFC 5802). No I/O.

    V0_x   client: magic(4) key length(4) key wire protocol(4)            server: SUCCESS NUL | ERROR: ... LF NUL
    V1_0   client: magic(4)  {protocol_version, authentication_method, authentication: client-first} NUL
                             {authentication: client-final} NUL
           server: {min/max_protocol_version, server_version, success} NUL
                             {authentication: server-first, success} NUL   {authentication: server-final, success} NUL

Numbers are little-endian; error messages and codes are RethinkDB's. A client may send its first JSON message together
with the magic number, and queries directly after its last message; leftover bytes are passed on.

Invariant: at most 2048 bytes are buffered per message, and an unknown user is indistinguishable from a wrong password.
"""

import binascii
import hashlib
import hmac
import re
import struct
from collections.abc import Callable
from typing import Any, Final, Protocol

import orjson
from msgspec import Struct

MAGIC_BYTES: Final = 4
MAGIC_V0_1: Final = 0x3F61BA36
MAGIC_V0_2: Final = 0x723081E1
MAGIC_V0_3: Final = 0x5F75E83E
MAGIC_V0_4: Final = 0x400C2D20
MAGIC_V1_0: Final = 0x34C2BDC3
WIRE_PROTOBUF: Final = 0x271FFC41
WIRE_JSON: Final = 0x7E6970C7

_TLS: Final = 0x0316  # the first bytes of a TLS handshake

MAX_MESSAGE_BYTES: Final = 2048
MAX_LOGIN_DELAY_S: Final = 2.0  # attempts that would be delayed longer are refused; drivers time out after 20 s
_NONCE_BYTES: Final = 18
_KEY_USER: Final = "admin"  # V0_x keys are compared with this user's password

_WRONG_PORT = (
    "Received an unsupported protocol version. This port is for RethinkDB queries. "
    "Does your client driver version not match the server?"
)
_PROTOBUF = "The PROTOBUF client protocol is no longer supported"

# Fast paths for SCRAM messages as drivers format them. Others go through the slower `_attributes`.
_CLIENT_FIRST = re.compile(r"n,[^,]*,(n=([^,=]+),r=([^,]+))")
_CLIENT_FINAL = re.compile(r"(c=biws,r=([^,]+)),p=([^,]+)")


class Verifier(Protocol):
    """What a password is checked against: SCRAM's two keys, never the password."""

    @property
    def salt(self) -> bytes: ...
    @property
    def iterations(self) -> int: ...
    @property
    def keys(self) -> tuple[tuple[bytes, bytes], ...]:
        """The accepted (StoredKey, ServerKey) pairs, one for each encoding of the password."""


class Authenticator(Protocol):
    """Credential lookup and login throttling; implemented by `proxy/auth`."""

    def verifier(self, user: str) -> Verifier:
        """Returns the user's keys. An unknown user gets dummy keys that match no password."""

    def refusal(self, address: str, user: str, max_delay_s: float = 0.0) -> str | None:
        """Returns the reason to reject an attempt unchecked (too many failures), or None."""

    def queue_attempt(self, address: str, user: str) -> float:
        """Queues an attempt and returns the seconds that it must wait before it is checked."""

    def record_attempt(self, address: str, user: str, success: bool) -> None:
        """Records the outcome of an attempt."""


class HandshakeDone(Struct, frozen=True):
    """The handshake succeeded. `rest` holds query bytes received with its last message."""

    user: str
    one_at_a_time: bool  # V0_3: queries are answered in order
    rest: bytes


class CheckKey(Struct, frozen=True):
    """`key` has to be compared with the password of `user`, which may take milliseconds; then call `key_checked`."""

    user: str
    key: bytes


class DelegateLogin(Struct, frozen=True):
    """Authentication of `user` is delegated to an upstream server, which ends this handshake.

    The upstream server receives `message` and all later input. `rest` is what arrived after the message.
    """

    user: str
    message: bytes
    rest: bytes


class DelayLogin(Struct, frozen=True):
    """Pause reading for this time, then call `resume_after_delay`."""

    seconds: float


class HandshakeFailed(Struct, frozen=True):
    """The handshake failed: flush and close the connection. `reason` is for the log and contains no secret."""

    reason: str


HandshakeEvent = bytes | HandshakeDone | CheckKey | DelegateLogin | DelayLogin | HandshakeFailed
"""A `bytes` event is data to send."""


class _HandshakeError(Exception):
    """Ends the handshake with RethinkDB's error code and message."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


class Handshake:
    """The handshake state machine of one connection. It takes bytes and returns events to be handled in order."""

    def __init__(
        self,
        authenticator: Authenticator,
        random_bytes: Callable[[int], bytes],
        address: str,
        *,
        server_version: str = "2.4.4",
        refusal: Callable[[str], str | None] = lambda user: None,
        password_refusal: Callable[[str], str | None] = lambda user: None,
        is_upstream_user: Callable[[str], bool] = lambda user: False,
    ) -> None:
        """Starts in the state that expects the magic number.

        Args:
            refusal: Returns the reason to reject an authenticated user, or None.
            password_refusal: Returns why a user's password cannot be checked here, or None.
            is_upstream_user: Returns whether an upstream server authenticates the user.
        """
        self._authenticator = authenticator
        self._refusal = refusal
        self._password_refusal = password_refusal
        self._is_upstream_user = is_upstream_user
        self._random_bytes = random_bytes
        self._address = address
        self._server_version = server_version
        self._data = b""
        self._step: Callable[[], list[HandshakeEvent] | None] = self._magic
        self._after_delay: Callable[[], list[HandshakeEvent] | None] = _no_step
        self._uses_json_errors = False  # whether errors are sent as JSON
        self._version = 0
        self._user = ""
        self._client_first_bare = ""
        self._client_nonce = ""
        self._server_first = ""
        self._nonce = ""
        self._keys: Verifier | None = None
        self._server_key = b""

    def receive(self, data: bytes) -> list[HandshakeEvent]:
        """Returns the events that `data` causes. Not to be called after `HandshakeDone` or `HandshakeFailed`."""
        self._data += data
        return self._advance([])

    def key_checked(self, is_valid: bool) -> list[HandshakeEvent]:
        """Continues after CheckKey with its result."""
        self._authenticator.record_attempt(self._address, self._user, is_valid)
        if not is_valid:
            return self._refused(_HandshakeError(-1, "Incorrect authorization key."), [])
        self._step = self._wire_protocol
        return self._advance([])

    def resume_after_delay(self) -> list[HandshakeEvent]:
        """Continues after a `DelayLogin`."""
        self._step = self._after_delay
        return self._advance([])

    def _attempt(self, step: Callable[[], list[HandshakeEvent] | None]) -> list[HandshakeEvent] | None:
        """Runs the authentication `step`, after a delay if earlier attempts failed."""
        refusal = self._authenticator.refusal(self._address, self._user, MAX_LOGIN_DELAY_S)
        if refusal is not None:
            raise _HandshakeError(20 if self._uses_json_errors else -1, refusal)
        seconds = self._authenticator.queue_attempt(self._address, self._user)
        if seconds <= 0:
            return step()
        self._step = _no_step
        self._after_delay = step
        return [DelayLogin(seconds)]

    def _advance(self, events: list[HandshakeEvent]) -> list[HandshakeEvent]:
        try:
            while (more := self._step()) is not None:
                events += more
        except _HandshakeError as failure:
            return self._refused(failure, events)
        return events

    def _refused(self, failure: _HandshakeError, events: list[HandshakeEvent]) -> list[HandshakeEvent]:
        events.append(_encode_error(failure.message, failure.code, self._uses_json_errors))
        events.append(HandshakeFailed(failure.message))
        self._step = _no_step
        self._data = b""
        return events

    def _read_number(self) -> int | None:
        if len(self._data) < 4:
            return None
        number: int = struct.unpack_from("<I", self._data)[0]
        self._data = self._data[4:]
        return number

    # -- steps: each returns None when it needs more bytes --------------------------------------------------------

    def _magic(self) -> list[HandshakeEvent] | None:
        magic = self._read_number()
        if magic is None:
            return None
        if magic in (MAGIC_V0_3, MAGIC_V0_4):
            self._version = 3 if magic == MAGIC_V0_3 else 4
            self._step = self._key
            return self._key()
        if magic == MAGIC_V1_0:
            self._uses_json_errors = True
            self._step = self._first_message
            greeting = {
                "max_protocol_version": 0,
                "min_protocol_version": 0,
                "server_version": self._server_version,
                "success": True,
            }
            return [orjson.dumps(greeting) + b"\0"]
        if magic & 0xFFFF == _TLS:
            raise _HandshakeError(-1, "The driver uses TLS, but this port does not. Enable it with `driver.tls`.")
        raise _HandshakeError(-1, _PROTOBUF if magic in (MAGIC_V0_1, MAGIC_V0_2) else _WRONG_PORT)

    def _key(self) -> list[HandshakeEvent] | None:
        if len(self._data) < 4:
            return None
        size = struct.unpack_from("<I", self._data)[0]
        if size > MAX_MESSAGE_BYTES:
            raise _HandshakeError(-1, "Client provided an authorization key that is too long.")
        if len(self._data) < 4 + size:
            return None
        key = self._data[4 : 4 + size]
        self._data = self._data[4 + size :]
        self._user = _KEY_USER
        return self._attempt(lambda: self._check(key))

    def _check(self, key: bytes) -> list[HandshakeEvent]:
        self._step = _no_step
        return [CheckKey(_KEY_USER, key)]

    def _wire_protocol(self) -> list[HandshakeEvent] | None:
        number = self._read_number()
        if number is None:
            return None
        if number == WIRE_PROTOBUF:
            raise _HandshakeError(-1, _PROTOBUF)
        if number != WIRE_JSON:
            signed = number - (1 << 32) if number >> 31 else number
            raise _HandshakeError(-1, f"Unrecognized protocol specified: '{signed}'")
        self._admit()
        return [b"SUCCESS\0", self._ready()]

    def _admit(self) -> None:
        refusal = self._refusal(self._user)
        if refusal is not None:
            raise _HandshakeError(0, refusal)

    def _ready(self) -> HandshakeDone:
        rest, self._data = self._data, b""
        self._step = _no_step
        return HandshakeDone(self._user, self._version == 3, rest)

    def _read_message(self) -> Any:
        """The next JSON message as an object, {} for any other JSON; None when it is not complete."""
        end = self._data.find(b"\0", 0, MAX_MESSAGE_BYTES - 1)
        if end < 0:
            if len(self._data) >= MAX_MESSAGE_BYTES:
                raise _HandshakeError(7, "Limited read buffer size.")
            return None
        text = self._data[:end]
        self._data = self._data[end + 1 :]
        try:
            message = orjson.loads(text)
        except orjson.JSONDecodeError:
            raise _HandshakeError(8, "Invalid JSON object.") from None
        return message if isinstance(message, dict) else {}

    def _first_message(self) -> list[HandshakeEvent] | None:
        message = self._read_message()
        if message is None:
            return None
        version = message.get("protocol_version")
        if isinstance(version, bool) or not isinstance(version, int | float):
            raise _HandshakeError(1, "Expected a number for `protocol_version`.")
        if version != 0:
            raise _HandshakeError(2, "Unsupported `protocol_version`.")
        method = message.get("authentication_method")
        if not isinstance(method, str):
            raise _HandshakeError(3, "Expected a string for `authentication_method`.")
        if method != "SCRAM-SHA-256":
            raise _HandshakeError(4, "Unsupported `authentication_method`.")
        text = _authentication(message)
        self._client_first_message(text)
        is_plain = text.startswith(f"n,,n={self._user},r=")  # the upstream server might parse other forms differently
        if is_plain and self._is_upstream_user(self._user):
            return self._attempt(lambda: self._delegate_login(message))
        return self._attempt(self._challenge)

    def _delegate_login(self, message: dict[str, Any]) -> list[HandshakeEvent]:
        rest, self._data = self._data, b""
        self._step = _no_step
        return [DelegateLogin(self._user, orjson.dumps(message) + b"\0", rest)]

    def _challenge(self) -> list[HandshakeEvent]:
        if (refusal := self._password_refusal(self._user)) is not None:
            raise _HandshakeError(20, refusal)
        self._step = self._final_message
        return [_success(self._server_first_message())]

    def _final_message(self) -> list[HandshakeEvent] | None:
        message = self._read_message()
        if message is None:
            return None
        reply = self._server_final_message(_authentication(message))
        self._admit()
        return [_success(reply), self._ready()]

    # -- SCRAM ----------------------------------------------------------------------------------------------------

    def _client_first_message(self, text: str) -> None:
        match = _CLIENT_FIRST.fullmatch(text)
        if match is not None:
            self._client_first_bare, self._user, self._client_nonce = match.groups()
            return
        if not text.startswith("n,"):
            raise _HandshakeError(15, "Channel binding is not supported")
        at = text.find(",", 2)
        if at < 0:
            raise _HandshakeError(10, "Invalid encoding")
        self._client_first_bare = text[at + 1 :]
        attributes = _attributes(self._client_first_bare)
        for name in sorted(attributes):
            if name == "n":
                self._user = _decode_username(attributes["n"])
            elif name == "m":
                raise _HandshakeError(11, "Extensions not supported")
            elif name != "r":
                raise _HandshakeError(10, "Invalid encoding")
        if "n" not in attributes or "r" not in attributes:
            raise _HandshakeError(10, "Invalid encoding")
        self._client_nonce = attributes["r"]

    def _server_first_message(self) -> str:
        self._keys = keys = self._authenticator.verifier(self._user)
        self._nonce = self._client_nonce + _base64(self._random_bytes(_NONCE_BYTES))
        self._server_first = f"r={self._nonce},s={_base64(keys.salt)},i={keys.iterations}"
        return self._server_first

    def _server_final_message(self, text: str) -> str:
        match = _CLIENT_FINAL.fullmatch(text)
        if match is not None:
            without_proof, nonce, proof = match.groups()
            signed = f"{self._client_first_bare},{self._server_first},{without_proof}".encode()
            self._check_proof(proof, signed)
            self._check_nonce(nonce)
        else:
            signed = ",".join((self._client_first_bare, self._server_first, text.partition(",p=")[0])).encode()
            self._check_attributes(_attributes(text), signed)
        return "v=" + _base64(hmac.digest(self._server_key, signed, "sha256"))

    def _check_attributes(self, attributes: dict[str, str], signed: bytes) -> None:
        for name in sorted(attributes):
            if name == "m":
                raise _HandshakeError(11, "Extensions not supported")
            if name not in ("c", "p", "r") or (name == "c" and attributes["c"] != "biws"):
                raise _HandshakeError(10, "Invalid encoding")
            if name == "p":
                self._check_proof(attributes["p"], signed)
            elif name == "r":
                self._check_nonce(attributes["r"])
        if not {"c", "p", "r"} <= set(attributes):
            raise _HandshakeError(10, "Invalid encoding")

    def _check_proof(self, proof: str, signed: bytes) -> None:
        assert self._keys is not None
        is_valid = False
        for stored_key, server_key in self._keys.keys:  # no early exit, to keep the timing constant
            if _verify_proof(proof, stored_key, signed):
                is_valid, self._server_key = True, server_key
        if self._keys != self._authenticator.verifier(self._user):  # the password was changed, or the user deleted
            is_valid = False
        self._authenticator.record_attempt(self._address, self._user, is_valid)
        if not is_valid:
            raise _HandshakeError(12, "Wrong password")

    def _check_nonce(self, nonce: str) -> None:
        if not hmac.compare_digest(nonce.encode(), self._nonce.encode()):
            raise _HandshakeError(20, "Other error")


def refusal_for(magic: bytes, message: str) -> bytes:
    """Returns the response with which a server that accepts no client answers its first bytes."""
    return _encode_error(message, 0, int.from_bytes(magic, "little") == MAGIC_V1_0)


def _encode_error(message: str, code: int, as_json: bool) -> bytes:
    if as_json:
        return orjson.dumps({"error": message, "error_code": code, "success": False}) + b"\0"
    return b"ERROR: " + message.encode() + b"\n\0"


def _no_step() -> list[HandshakeEvent] | None:
    """The step of a finished handshake. A bound method would create a reference cycle."""
    return None


def _authentication(message: dict[str, Any]) -> str:
    value = message.get("authentication")
    if not isinstance(value, str):
        raise _HandshakeError(5, "Expected a string for `authentication`.")
    return value


def _success(authentication: str) -> bytes:
    return orjson.dumps({"authentication": authentication, "success": True}) + b"\0"


def _base64(data: bytes) -> str:
    return binascii.b2a_base64(data, newline=False).decode()


def _attributes(text: str) -> dict[str, str]:
    """Parses SCRAM's `a=value,b=value`. Each attribute may occur once."""
    attributes: dict[str, str] = {}
    for part in text.removesuffix(",").split(",") if text else ():
        if part[1:2] != "=" or part[0] == "=" or part[0] in attributes:
            raise _HandshakeError(10, "Invalid encoding")
        attributes[part[0]] = part[2:]
    return attributes


def _decode_username(text: str) -> str:
    """Decodes a SCRAM saslname, in which =2C is a comma and =3D an equals sign."""
    parts = text.split("=")
    user = parts[0]
    for part in parts[1:]:
        if part[:2] == "2C":
            user += "," + part[2:]
        elif part[:2] == "3D":
            user += "=" + part[2:]
        else:
            raise _HandshakeError(18, "Invalid username encoding")
    if not user:
        raise _HandshakeError(18, "Empty username")
    return user


def _verify_proof(proof: str, stored_key: bytes, signed: bytes) -> bool:
    """Whether the client knows the key whose hash is `stored_key` (RFC 5802, section 3). In constant time."""
    try:
        given = binascii.a2b_base64(proof, strict_mode=True)
    except ValueError:
        given = b""
    signature = hmac.digest(stored_key, signed, "sha256")
    key = int.from_bytes(given.ljust(32, b"\0")[:32], "big") ^ int.from_bytes(signature, "big")
    client_key = key.to_bytes(32, "big")
    is_match = hmac.compare_digest(hashlib.sha256(client_key).digest(), stored_key)
    return is_match and len(given) == 32
