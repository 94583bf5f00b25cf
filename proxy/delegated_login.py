"""The login of a user whose password another server has: what both sides say is passed on, message by message.

One rule: nobody is let in before the other server has said that the password is right, and what the client says after
that stays here.
"""

from __future__ import annotations

import asyncio
import logging
import re
import struct
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

import orjson

from rewinddb.model.errors import RewindError
from rewinddb.proxy.handshake import (
    MAGIC_V1_0,
    MAX_MESSAGE_BYTES,
    DelegateLogin,
    HandshakeDone,
    HandshakeEvent,
    HandshakeFailed,
)

log = logging.getLogger("rewinddb.proxy")

CHALLENGE_TIMEOUT_S: Final = 5.0  # a server that accepts the connection and stays silent counts as unreachable
_GREETING: Final = struct.pack("<I", MAGIC_V1_0)
_NOT_CHECKED: Final = 0  # error codes: nothing is known of the password
_TOO_LONG: Final = 7
_NOT_A_DRIVER_PORT: Final = "it does not answer as a driver port does"


class AuthServers(Protocol):
    """The servers that have the passwords of some of this server's users."""

    def have(self, user: str) -> bool:
        """Whether this user's password is there, and not here."""

    def allows_local_fallback(self, user: str) -> bool:
        """Whether the password that this server has counts while none of them can be reached."""

    def is_trusted(self, user: str, salt: str) -> bool:
        """Whether a server that names this salt (base64) may check the user's password."""

    def connect(self, make: Callable[[], AuthLink]) -> Awaitable[AuthLink]:
        """A connection to one of them. Raises RewindError."""


class _NoAuthServers:
    def have(self, user: str) -> bool:
        return False

    def allows_local_fallback(self, user: str) -> bool:
        return False

    def is_trusted(self, user: str, salt: str) -> bool:
        return False

    async def connect(self, make: Callable[[], AuthLink]) -> AuthLink:
        raise RewindError("there is no such server")


NO_AUTH_SERVERS: Final[AuthServers] = _NoAuthServers()


class AuthLink(asyncio.StreamReaderProtocol):
    """A connection to another server, of which messages are read."""

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader(MAX_MESSAGE_BYTES)
        self.transport: Any = None
        super().__init__(self._reader)

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.transport = transport

    async def answer(self) -> bytes:
        """The next message. Raises RewindError."""
        return await _read_message(self._reader)


@dataclass(frozen=True, slots=True)
class LoginClient:
    """What passing on needs of the client's connection. pause: stops reading, or goes on. perform: see `HandshakeEvent`.

    note: whether the password was right. refusal: why the user is not let in all the same, or None. check_here: begins
    again with what the client has said so far, and checks the password here.
    """

    pause: Callable[[bool], None]
    perform: Callable[[list[HandshakeEvent]], None]
    note: Callable[[bool], None]
    refusal: Callable[[], str | None]
    check_here: Callable[[bytes], None]


class DelegatedLogin:
    """Goes on where a `Handshake` has ended with `begun`. The client is not read from before this says so."""

    def __init__(self, begun: DelegateLogin, servers: AuthServers, client: LoginClient) -> None:
        self._begun = begun
        self._servers = servers
        self._client = client
        self._said = asyncio.StreamReader(MAX_MESSAGE_BYTES)  # by the client
        self._said.feed_data(begun.rest)
        self._link: AuthLink | None = None
        self._running = asyncio.ensure_future(self._run())

    def receive(self, data: bytes) -> list[HandshakeEvent]:
        """What the client says. The events come later."""
        self._said.feed_data(data)
        return []

    def take_connection(self) -> Any:
        """The transport to the other server, on which the user is logged in. The caller closes it."""
        link, self._link = self._link, None
        assert link is not None
        return link.transport

    def close(self) -> None:
        """The client is gone, or logged in."""
        self._running.cancel()
        if self._link is not None:
            self._link.transport.close()

    async def _run(self) -> None:
        try:
            events = await self._log_in()
        except RewindError as error:
            why = (
                f"The password of `{self._begun.user}` could not be checked by the server that has it: {error.message}"
            )
            events = [_failure(_NOT_CHECKED, why), HandshakeFailed(why)]
        except Exception:
            log.exception("a login could not be passed on")
            why = f"The password of `{self._begun.user}` could not be checked."
            events = [_failure(_NOT_CHECKED, why), HandshakeFailed(why)]
        self._client.perform(events)

    async def _challenge(self) -> tuple[AuthLink, bytes]:
        """The connection, and the other server's challenge or refusal. Raises RewindError."""
        self._link = link = await self._servers.connect(AuthLink)
        link.transport.write(_GREETING + self._begun.message)
        try:
            async with asyncio.timeout(CHALLENGE_TIMEOUT_S):
                greeting = await link.answer()
                if not _is_success(greeting):
                    return link, greeting
                challenge = await link.answer()
        except TimeoutError:
            raise RewindError("it does not answer") from None
        if _is_success(challenge) and not self._servers.is_trusted(self._begun.user, _salt_of(challenge)):
            raise RewindError("it is not the cluster that had the password")
        return link, challenge

    async def _log_in(self) -> list[HandshakeEvent]:
        """The events that end it."""
        try:
            link, challenge = await self._challenge()
        except RewindError:
            if not self._servers.allows_local_fallback(self._begun.user):
                raise
            if self._link is not None:
                self._link.transport.close()
            self._client.check_here(_GREETING + self._begun.message + self._begun.rest)
            return []
        if not _is_success(challenge):
            return [challenge, HandshakeFailed("the server that has the password refused the user")]
        self._client.perform([challenge])
        self._client.pause(False)
        try:
            proof = await _read_message(self._said)
        except RewindError:
            return [_failure(_TOO_LONG, "Limited read buffer size."), HandshakeFailed("a message was too long")]
        self._client.pause(True)
        link.transport.write(proof)
        verdict = await link.answer()
        is_right = _is_success(verdict)
        self._client.note(is_right)
        if not is_right:
            return [verdict, HandshakeFailed("the server that has the password says that it is wrong")]
        refusal = self._client.refusal()
        if refusal is not None:
            return [_failure(_NOT_CHECKED, refusal), HandshakeFailed(refusal)]
        self._client.pause(False)
        self._said.feed_eof()
        return [verdict, HandshakeDone(self._begun.user, one_at_a_time=False, rest=await self._said.read())]


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    """One message with its end. Raises RewindError."""
    try:
        return await reader.readuntil(b"\0")
    except asyncio.LimitOverrunError as error:
        raise RewindError(_NOT_A_DRIVER_PORT) from error
    except (asyncio.IncompleteReadError, OSError) as error:
        raise RewindError("it closed the connection") from error


def _is_success(message: bytes) -> bool:
    try:
        return orjson.loads(message[:-1])["success"] is True
    except (ValueError, KeyError, TypeError) as error:
        raise RewindError(_NOT_A_DRIVER_PORT) from error


def _salt_of(challenge: bytes) -> str:
    found = re.search(r"(?:^|,)s=([^,]*)", str(orjson.loads(challenge[:-1]).get("authentication")))
    return "" if found is None else found[1]


def _failure(code: int, why: str) -> bytes:
    return orjson.dumps({"error": why, "error_code": code, "success": False}) + b"\0"
