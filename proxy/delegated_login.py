"""Delegates the authentication of a user to the server that has the password, by relaying the SCRAM messages.

The client is admitted only after that server has accepted the password. Nothing after the handshake is relayed.
"""

import asyncio
import logging
import re
import struct
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

import orjson
from msgspec import Struct

from rewinddb.model.catalog import Catalog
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
_NOT_CHECKED: Final = 0  # error codes
_TOO_LONG: Final = 7
_NOT_A_DRIVER_PORT: Final = "it does not answer as a driver port does"


class AuthServers(Protocol):
    """The servers that authenticate some of this server's users."""

    def have(self, user: str) -> bool:
        """Whether they, rather than this server, have the user's password."""

    def allows_local_fallback(self, user: str) -> bool:
        """Whether the local password is accepted while none of them is reachable."""

    def is_trusted(self, user: str, salt: str) -> bool:
        """Whether a server that presents this salt (base64) may authenticate the user."""

    def connect(self, make: Callable[[], AuthLink]) -> Awaitable[AuthLink]:
        """Connects to one of them. Raises RewindError."""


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

AuthServersFactory = Callable[[Callable[[], Catalog]], AuthServers]
"""Creates the `AuthServers` of a process, given a function that returns its newest catalog."""


class Pause(Protocol):
    def __call__(self, is_paused: bool) -> None: ...


class AuthLink(asyncio.StreamReaderProtocol):
    """A connection to an authenticating server."""

    def __init__(self) -> None:
        self._reader = asyncio.StreamReader(MAX_MESSAGE_BYTES)
        self.transport: Any = None
        super().__init__(self._reader)

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.transport = transport

    async def answer(self) -> bytes:
        """Reads the next message. Raises RewindError."""
        return await _read_message(self._reader)


class LoginClient(Struct, frozen=True):
    """The callbacks of the client's connection.

    Attributes:
        pause: Pauses or resumes reading.
        perform: Executes handshake events.
        note: Records whether the password was correct, for rate limiting.
        refusal: Returns why the user is rejected despite a correct password, or None.
        check_here: Restarts the handshake locally with the bytes received so far.
    """

    pause: Pause
    perform: Callable[[list[HandshakeEvent]], None]
    note: Callable[[bool], None]
    refusal: Callable[[], str | None]
    check_here: Callable[[bytes], None]


class DelegatedLogin:
    """Continues a `Handshake` that ended with `DelegateLogin`. Reading from the client must be paused initially."""

    def __init__(self, start: DelegateLogin, servers: AuthServers, client: LoginClient) -> None:
        self._start = start
        self._servers = servers
        self._client = client
        self._received = asyncio.StreamReader(MAX_MESSAGE_BYTES)
        self._received.feed_data(start.rest)
        self._link: AuthLink | None = None
        self._running = asyncio.ensure_future(self._run())

    def receive(self, data: bytes) -> list[HandshakeEvent]:
        """Takes bytes from the client. The resulting events are delivered later, through `perform`."""
        self._received.feed_data(data)
        return []

    def take_connection(self) -> Any:
        """Returns the authenticated transport to the other server. The caller must close it."""
        link, self._link = self._link, None
        assert link is not None
        return link.transport

    def close(self) -> None:
        """Call when the client has logged in or disconnected."""
        self._running.cancel()
        if self._link is not None:
            self._link.transport.close()

    async def _run(self) -> None:
        try:
            events = await self._log_in()
        except RewindError as error:
            reason = (
                f"The password of `{self._start.user}` could not be checked by the server that has it: {error.message}"
            )
            events = [_failure(_NOT_CHECKED, reason), HandshakeFailed(reason)]
        except Exception:
            log.exception("delegated login failed")
            reason = f"The password of `{self._start.user}` could not be checked."
            events = [_failure(_NOT_CHECKED, reason), HandshakeFailed(reason)]
        self._client.perform(events)

    async def _challenge(self) -> tuple[AuthLink, bytes]:
        """Returns the connection and the other server's challenge or rejection. Raises RewindError."""
        self._link = link = await self._servers.connect(AuthLink)
        link.transport.write(_GREETING + self._start.message)
        try:
            async with asyncio.timeout(CHALLENGE_TIMEOUT_S):
                greeting = await link.answer()
                if not _is_success(greeting):
                    return link, greeting
                challenge = await link.answer()
        except TimeoutError:
            raise RewindError("it does not answer") from None
        if _is_success(challenge) and not self._servers.is_trusted(self._start.user, _salt_of(challenge)):
            raise RewindError("it is not the cluster that had the password")
        return link, challenge

    async def _log_in(self) -> list[HandshakeEvent]:
        """Returns the events that end the handshake."""
        try:
            link, challenge = await self._challenge()
        except RewindError:
            if not self._servers.allows_local_fallback(self._start.user):
                raise
            if self._link is not None:
                self._link.transport.close()
            self._client.check_here(_GREETING + self._start.message + self._start.rest)
            return []
        if not _is_success(challenge):
            return [challenge, HandshakeFailed("the server that has the password refused the user")]
        self._client.perform([challenge])
        self._client.pause(is_paused=False)
        try:
            proof = await _read_message(self._received)
        except RewindError:
            return [_failure(_TOO_LONG, "Limited read buffer size."), HandshakeFailed("a message was too long")]
        self._client.pause(is_paused=True)
        link.transport.write(proof)
        outcome = await link.answer()
        is_correct = _is_success(outcome)
        self._client.note(is_correct)
        if not is_correct:
            return [outcome, HandshakeFailed("the server that has the password says that it is wrong")]
        refusal = self._client.refusal()
        if refusal is not None:
            return [_failure(_NOT_CHECKED, refusal), HandshakeFailed(refusal)]
        self._client.pause(is_paused=False)
        self._received.feed_eof()
        return [outcome, HandshakeDone(self._start.user, one_at_a_time=False, rest=await self._received.read())]


async def _read_message(reader: asyncio.StreamReader) -> bytes:
    """Reads one message, including its terminator. Raises RewindError."""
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


def _failure(code: int, reason: str) -> bytes:
    return orjson.dumps({"error": reason, "error_code": code, "success": False}) + b"\0"
