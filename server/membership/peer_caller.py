"""The client side of peer discovery: sends requests to cluster ports, authenticated by `cluster.secret_file`."""

from __future__ import annotations

import asyncio
from typing import Final

from rewinddb.conf.settings import Tls
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server.membership.first_members import Answer, Question, decode_answer, encode
from rewinddb.server.membership.join import tls_to_members
from rewinddb.server.membership.join_protocol import HEAD, MAX_BYTES
from rewinddb.server.membership.members import split_address
from rewinddb.server.membership.sealed_exchange import GREETING_BYTES, Caller, Unproved

ANSWER_S: Final = 3.0
PROBLEMS: Final = (OSError, EOFError, RewindError, *UNDECODABLE)
"""The errors that `ask` raises when it gets no valid response."""


class PeerCaller:
    """Opens one connection per request."""

    def __init__(self, key: bytes, tls: Tls) -> None:
        """`key` is derived from the shared secret."""
        self._key = key
        self._tls = tls_to_members(tls) if tls.is_on else None

    async def ask(self, name: str, question: Question, answer_s: float = ANSWER_S) -> Answer:
        """Sends a request to the server at `name` and returns its response. Raises one of PROBLEMS."""
        place = split_address(name)
        if place is None:
            raise BadSetting(f"cluster.peers: {name} is no address")
        async with asyncio.timeout(answer_s):
            reader, writer = await asyncio.open_connection(*place, ssl=self._tls)
            try:
                caller = Caller(self._key)
                writer.write(caller.greeting)
                writer.write(caller.question(await reader.readexactly(GREETING_BYTES), encode(question)))
                size = HEAD.unpack(await reader.readexactly(HEAD.size))[0]
                if size > MAX_BYTES:
                    raise Unproved
                return decode_answer(caller.answer(await reader.readexactly(size)))
            finally:
                writer.close()
