"""Observes a relayed handshake to find the user name and where the handshake ends in each direction. No I/O.

`proxy.handshake` describes the messages. The name is accepted only in the exact form that drivers send. A client whose
name is unknown has no permissions on this server's system tables.
"""

import re
import struct
from typing import Any, Final

import orjson

from rewinddb.proxy.handshake import MAGIC_V0_3, MAGIC_V0_4, MAGIC_V1_0, MAX_MESSAGE_BYTES

_MAX_BYTES: Final = 4 * MAX_MESSAGE_BYTES  # per direction; RethinkDB rejects longer messages itself
_SCRAM_MESSAGES: Final = (2, 3)  # sent by the client, by the server
_CLIENT_FIRST: Final = re.compile(r"n,,n=([^,=]+),r=[^,]+")


class LoginObserver:
    """Must be fed all bytes of both directions."""

    def __init__(self) -> None:
        self.user = ""
        self.is_done = False  # the server has accepted the login
        self._client = bytearray()
        self._server = bytearray()
        self._client_ends = -1  # the length of the client's handshake, once known
        self._magic = 0

    @property
    def is_one_at_a_time(self) -> bool:
        """See `handshake.HandshakeDone`."""
        return self._magic == MAGIC_V0_3

    def skip(self) -> None:
        """Marks the handshake as finished, because this server has performed it."""
        self.is_done, self._client_ends = True, 0

    def feed_client(self, data: bytes) -> int:
        """Returns how many bytes of `data` belong to the handshake. The rest are queries."""
        if self._client_ends >= 0:
            return 0
        before = len(self._client)
        if before < _MAX_BYTES:
            self._client += data
            self._client_ends = self._end_of_client()
        return len(data) if self._client_ends < 0 else self._client_ends - before

    def feed_server(self, data: bytes) -> int:
        """Returns how many bytes of `data` belong to the handshake. The rest are responses."""
        if self.is_done:
            return 0
        before = len(self._server)
        if before >= _MAX_BYTES:
            return len(data)
        self._server += data
        expected = _SCRAM_MESSAGES[1] if self._magic == MAGIC_V1_0 else 1
        *messages, _ = bytes(self._server).split(b"\0", expected)
        if len(messages) < expected or not all(map(self._is_success, messages)):
            return len(data)
        self.is_done = True
        return sum(map(len, messages)) + expected - before

    def _end_of_client(self) -> int:
        received = bytes(self._client)
        if len(received) < 4:
            return -1
        self._magic = struct.unpack_from("<I", received)[0]
        if self._magic == MAGIC_V1_0:
            *messages, _ = received[4:].split(b"\0", _SCRAM_MESSAGES[0])
            if len(messages) < _SCRAM_MESSAGES[0]:
                return -1
            self.user = _user_of(messages[0])
            return 4 + sum(map(len, messages)) + _SCRAM_MESSAGES[0]
        if self._magic in (MAGIC_V0_3, MAGIC_V0_4) and len(received) >= 8:
            ends: int = 8 + struct.unpack_from("<I", received, 4)[0] + 4
            if len(received) >= ends:
                self.user = "admin"  # the auth key of these versions is the password of admin
                return ends
        return -1

    def _is_success(self, message: bytes) -> bool:
        if self._magic != MAGIC_V1_0:
            return message == b"SUCCESS"
        try:
            return orjson.loads(message)["success"] is True
        except ValueError, KeyError, TypeError:
            return False


def _user_of(message: bytes) -> str:
    """Returns the user name in the client's first message, or "" if it is escaped or in an unusual form.

    Depending on its version, RethinkDB drops or adds a character after an escape, so another user might be logged in.
    """
    try:
        fields: Any = orjson.loads(message)
        found = _CLIENT_FIRST.fullmatch(fields["authentication"]) if message.count(b'"authentication"') == 1 else None
    except ValueError, KeyError, TypeError:
        return ""
    return "" if found is None else found[1]
