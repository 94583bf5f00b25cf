"""The protocol of one connection, without I/O: bytes in, bytes out.

A frozen member looks like a slow query. So when a response is overdue, the link sends a probe, SERVER_INFO, which a
running server answers at once. Any bytes from the server count as its answer.
"""

import json
import ssl
import struct
from collections.abc import Callable
from math import inf
from typing import Any, Final

from rethinkdb.errors import ReqlAuthError, ReqlDriverError
from rethinkdb.handshake import HandshakeV1_0

from rewinddb.client.errors import Interruption, Rejection, Silence
from rewinddb.client.operations import Operation
from rewinddb.client.requests import Request
from rewinddb.client.settings import Address, Settings
from rewinddb.client.values import as_types, decode_response

POLL_S: Final = 0.5  # a shell calls `Link.poll` at least this often while it waits
PROBE_AFTER_S: Final = 0.9
READ_BYTES: Final = 1 << 16
MAX_LOGIN_BYTES: Final = 1 << 14
UPLOAD_BYTES_PER_S: Final = 10e6  # a probe waits behind a large query
NO_RESULT: Final = object()

_HEADER: Final = struct.Struct("<QI")  # token, length of the body
_HEADER_BYTES: Final = _HEADER.size
_SUCCESSES: Final = (b'{"t":1,', b'{"t":2,')  # an atom, or a whole sequence
_STOP: Final = b"[3]"
_PROBE: Final = _HEADER.pack(0, 3) + b"[5]"  # no query has this token, so the response is dropped
_NOT_A_DRIVER_PORT: Final = "It does not respond like a driver port."


class Login:
    """The handshake. Send `greeting`, and then whatever `receive` returns, until it `is_done`."""

    def __init__(self, settings: Settings, address: Address) -> None:
        password = settings.password.encode().decode("latin-1")  # the driver's Latin-1 encoding then yields UTF-8
        self._handshake = HandshakeV1_0(json.JSONDecoder(), json.JSONEncoder(), *address, settings.user, password)
        self._has_tls = settings.tls is not None
        self._buffer = b""
        self.greeting: bytes = self._handshake.next_message(None)
        self.is_done = False

    def receive(self, data: bytes) -> bytes:
        """Takes the next bytes, which are empty at the end of the connection. Raises Interruption."""
        if not data:
            hint = "" if self._has_tls else " If it uses TLS, give `ca_file`."
            raise Interruption(f"The server has closed the connection during the login.{hint}")
        *messages, self._buffer = (self._buffer + data).split(b"\0")
        if len(self._buffer) > MAX_LOGIN_BYTES:
            raise Interruption(_NOT_A_DRIVER_PORT)
        return b"".join(map(self._answer, messages))

    def _answer(self, message: bytes) -> bytes:
        try:
            answer = self._handshake.next_message(message)
        except ReqlAuthError as error:
            raise Rejection(error) from None
        except ReqlDriverError as error:
            raise Interruption(error.message) from None
        except ValueError, LookupError, AttributeError:
            raise Interruption(_NOT_A_DRIVER_PORT) from None
        self.is_done = answer is None
        return answer or b""


def connect_timeout_s(operation: Operation) -> float:
    """The time for resolving a name, connecting, TLS and the login together."""
    return 2 * operation.patience_s()


def connect_failure(error: OSError, address: Address) -> Interruption:
    if isinstance(error, TimeoutError):
        return Silence("The server has not completed the login in time.")
    if isinstance(error, ssl.SSLCertVerificationError) or getattr(error, "reason", "") == "WRONG_VERSION_NUMBER":
        return Rejection(ReqlDriverError(f"The TLS handshake with {address} has failed: {error}"))
    return Interruption(f"Cannot connect: {error}")


class Link:
    """The frames of a connection that has logged in. Any number of operations can use it at once."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._buffer = bytearray()
        self._responses: dict[int, bytes | None] = {}  # by the token of each query that has not been released
        self.last_token = 0
        self._heard_at = -inf
        self.probed_at: float | None = None

    def shortcut(self, request: Request) -> bytes | None:
        """Returns the frame, with the token `last_token`, for a first attempt that needs no operation.

        An operation costs as much CPU time as all the rest of a get. So a shell may send this frame, wait for up to
        POLL_S, and call `shortcut_result`. If that has no result, the shell must go on with `Call.take_over`.
        """
        if self.probed_at is not None or request.is_profiled or request.deadline_s < 2 * POLL_S:
            return None
        body = request.text(request.deadline_s)
        if body is None or len(body) > READ_BYTES or (request.key is not None and request.key.text is None):
            return None
        self.last_token = token = self.last_token + 1
        self._responses[token] = None
        return _HEADER.pack(token, len(body)) + body

    def shortcut_result(self, request: Request, token: int, data: bytes = b"") -> Any:
        """Returns the result of a complete success, or else NO_RESULT. `data` has not been given to `receive` yet."""
        body = data[_HEADER_BYTES:]
        if not body or self._buffer or _HEADER.unpack_from(data) != (token, len(body)):
            if data:
                self.receive(data)
            body = self._responses[token] or b""
        if not body.startswith(_SUCCESSES) or (request.writes and body.find(b'"first_error"') >= 0):
            self._responses[token] = body or None
            return NO_RESULT
        del self._responses[token]
        response = decode_response(body, request.converters)
        result = response["r"][0] if response["t"] == 1 else response["r"]
        return result if request.row_type is None else as_types(result, request.row_type)

    def poll(self, operation: Operation) -> bytes:
        """Returns what to send for an operation that needs a response: its request, a probe or nothing.

        Raises Silence if the member has ignored a probe, which may have been that of an earlier operation.
        """
        now = self._clock()
        if self.probed_at is not None and now - max(self.probed_at, operation.sent_at) >= operation.patience_s():
            raise Silence("The server has stopped responding.")
        if operation.is_waiting:
            return self._probe() if now - max(self._heard_at, operation.sent_at) >= PROBE_AFTER_S else b""
        is_new = not operation.is_open
        body = operation.next_request()
        if is_new:
            self._responses.pop(operation.token, None)
            operation.token = self.last_token = self.last_token + 1
            self._responses[operation.token] = None
        operation.sent_at = now + len(body) / UPLOAD_BYTES_PER_S
        return _HEADER.pack(operation.token, len(body)) + body

    def receive(self, data: bytes | memoryview) -> list[int]:
        """Returns the tokens whose responses the bytes have completed."""
        self._heard_at, self.probed_at = self._clock(), None
        buffer, tokens = self._buffer, []
        buffer += data
        while len(buffer) >= _HEADER_BYTES:
            token, length = _HEADER.unpack_from(buffer)
            if len(buffer) < (end := _HEADER_BYTES + length):
                break
            if token in self._responses:
                self._responses[token] = bytes(buffer[_HEADER_BYTES:end])
                tokens.append(token)
            del buffer[:end]
        return tokens

    def take(self, operation: Operation) -> bytes | None:
        """Returns the operation's response if it has arrived."""
        if (body := self._responses.get(operation.token)) is not None:
            self._responses[operation.token] = None
        return body

    def release(self, operation: Operation) -> bytes:
        """Detaches an operation, and returns what to send to stop its query.

        The probe lets later operations leave a frozen member, even if each is cancelled too soon to probe it.
        """
        token, was_open = operation.token, operation.is_open
        self._responses.pop(token, None)
        operation.token, operation.sent_at, operation.is_open, operation.is_waiting = 0, -inf, False, False
        return _HEADER.pack(token, len(_STOP)) + _STOP + self._probe() if was_open else b""

    def _probe(self) -> bytes:
        if self.probed_at is not None:
            return b""
        self.probed_at = self._clock()
        return _PROBE
