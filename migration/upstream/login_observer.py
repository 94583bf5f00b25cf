"""Watches a login that is passed on: who logs in, and where it ends in both directions. Pure.

proxy/handshake.py shows what the two sides say. One rule: the name counts only where it is written as drivers write it.
From anything else no name is learnt, and a client without a name has no rights on this server's own tables.
"""

from __future__ import annotations

import re
import struct
from typing import Any, Final

import orjson

from rewinddb.proxy.handshake import MAGIC_V0_3, MAGIC_V0_4, MAGIC_V1_0, MAX_MESSAGE_BYTES

_MAX_BYTES: Final = 4 * MAX_MESSAGE_BYTES  # of one side; RethinkDB refuses longer messages itself
_SCRAM_MESSAGES: Final = (2, 3)  # of the client, and of the server
_CLIENT_FIRST: Final = re.compile(r"n,,n=([^,=]+),r=[^,]+")


class LoginObserver:
    """`feed_client` and `feed_server` are given all bytes of each side, and tell how many of them belong to the login."""

    def __init__(self) -> None:
        self.user = ""
        self.is_done = False  # the server said that the login succeeded
        self._client = bytearray()
        self._server = bytearray()
        self._client_ends = -1  # where the client's part ends, once that is known
        self._magic = 0

    @property
    def is_one_at_a_time(self) -> bool:
        """See `handshake.Ready`."""
        return self._magic == MAGIC_V0_3

    def skip(self) -> None:
        """There is no login to watch."""
        self.is_done, self._client_ends = True, 0

    def feed_client(self, data: bytes) -> int:
        """How many bytes of `data` belong to the login; what follows them are queries."""
        if self._client_ends >= 0:
            return 0
        before = len(self._client)
        if before < _MAX_BYTES:
            self._client += data
            self._client_ends = self._end_of_client()
        return len(data) if self._client_ends < 0 else self._client_ends - before

    def feed_server(self, data: bytes) -> int:
        """How many bytes of `data` belong to the login; what follows them are answers."""
        if self.is_done:
            return 0
        before = len(self._server)
        if before >= _MAX_BYTES:
            return len(data)
        self._server += data
        wanted = _SCRAM_MESSAGES[1] if self._magic == MAGIC_V1_0 else 1
        *messages, _ = bytes(self._server).split(b"\0", wanted)
        if len(messages) < wanted or not all(map(self._is_success, messages)):
            return len(data)
        self.is_done = True
        return sum(map(len, messages)) + wanted - before

    def _end_of_client(self) -> int:
        said = bytes(self._client)
        if len(said) < 4:
            return -1
        self._magic = struct.unpack_from("<I", said)[0]
        if self._magic == MAGIC_V1_0:
            *messages, _ = said[4:].split(b"\0", _SCRAM_MESSAGES[0])
            if len(messages) < _SCRAM_MESSAGES[0]:
                return -1
            self.user = _user_of(messages[0])
            return 4 + sum(map(len, messages)) + _SCRAM_MESSAGES[0]
        if self._magic in (MAGIC_V0_3, MAGIC_V0_4) and len(said) >= 8:
            ends: int = 8 + struct.unpack_from("<I", said, 4)[0] + 4
            if len(said) >= ends:
                self.user = "admin"  # whose password the key of these versions is
                return ends
        return -1

    def _is_success(self, message: bytes) -> bool:
        if self._magic != MAGIC_V1_0:
            return message == b"SUCCESS"
        try:
            return orjson.loads(message)["success"] is True
        except (ValueError, KeyError, TypeError):
            return False


def _user_of(message: bytes) -> str:
    """The name in the client's first message; empty where it is put in an unusual way, or has escaped characters.

    RethinkDB drops or adds a letter after an escaped one, depending on its version, so that another user may log in.
    """
    try:
        told: Any = orjson.loads(message)
        found = _CLIENT_FIRST.fullmatch(told["authentication"]) if message.count(b'"authentication"') == 1 else None
    except (ValueError, KeyError, TypeError):
        return ""
    return "" if found is None else found[1]
