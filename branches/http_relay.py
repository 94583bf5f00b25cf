"""Relays the console's queries to a branch, which has no HTTP port of its own.

    browser ── HTTP ── the server ── socket pair ── the branch's process

Each HTTP connection has its own socket pair. The server has authenticated `admin`, so the branch runs the queries as
`admin` without a login. A message is a request number followed by a token and a query, by a response frame, or, to
cancel the request, by nothing.
"""

import socket
import struct
from collections.abc import Callable, Iterable
from itertools import count
from typing import Any, Final

from twisted.internet.protocol import Factory
from twisted.protocols.basic import Int32StringReceiver

from rewinddb.branches.branch import Branch
from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError
from rewinddb.model.users import Login
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.frames import error_frame
from rewinddb.proxy.web.http_reql import HttpConnection, Reply, split_request
from rewinddb.reql.context.permissions import ADMIN

MAX_PENDING: Final = 64  # requests per connection

_NUMBER: Final = struct.Struct("<q")


class _Messages(Int32StringReceiver):
    MAX_LENGTH = 2**32 - 1  # both ends enforce the limits on queries and responses

    def attach(self, reactor: Any, end: socket.socket) -> None:
        """Serves one end of a socket pair, and takes ownership of it."""
        with end:
            end.setblocking(False)  # noqa: FBT003
            reactor.adoptStreamConnection(end.fileno(), socket.AF_UNIX, Factory.forProtocol(lambda: self))

    def _send(self, number: int, payload: bytes = b"") -> None:
        self.sendString(_NUMBER.pack(number) + payload)  # type: ignore[no-untyped-call]

    def close(self) -> None:
        transport: Any = self.transport
        transport.loseConnection()


class RelayedConnection(_Messages):
    """The server's end. It implements `proxy.http_reql.QueryConnection`."""

    user = ADMIN

    def __init__(self, on_close: Callable[[], None]) -> None:
        self._on_close = on_close
        self._numbers = count()
        self._pending: dict[int, tuple[int, Reply]] = {}  # request number -> (token, reply callback)

    @property
    def is_full(self) -> bool:
        return len(self._pending) >= MAX_PENDING

    def run_query(self, token: int, body: bytes, reply: Reply) -> None:
        number = next(self._numbers)
        self._pending[number] = token, reply
        self._send(number, _NUMBER.pack(token) + body)

    def cancel_request(self, token: int, reply: Reply) -> None:
        for number in [number for number, request in self._pending.items() if request[1] is reply]:
            del self._pending[number]
            self._send(number)

    def stringReceived(self, string: bytes) -> None:
        if request := self._pending.pop(_NUMBER.unpack_from(string)[0], None):
            request[1](string[_NUMBER.size :])

    def connectionLost(self, reason: Any = None) -> None:
        self._on_close()
        error = ReqlOpIndeterminateError("The connection to the branch ended: it was reset, dropped or stopped.")
        while self._pending:
            token, reply = self._pending.popitem()[1]
            reply(error_frame(token, error))


class RelayServer(_Messages):
    """The branch's end, which runs the queries."""

    def __init__(self, clients: Clients, address: tuple[str, int]) -> None:
        self._connection = HttpConnection(clients, Login(ADMIN), address, self.close)
        self._pending: dict[int, tuple[int, Reply]] = {}

    def stringReceived(self, string: bytes) -> None:
        [number], payload = _NUMBER.unpack_from(string), string[_NUMBER.size :]
        if not payload:
            if request := self._pending.pop(number, None):
                self._connection.cancel_request(*request)
            return

        def reply(frame: bytes) -> None:
            del self._pending[number]
            self._send(number, frame)

        token, body = split_request(payload)
        if self._connection.is_full:
            self._send(number, error_frame(token, ReqlOpFailedError("Too many queries are open on this connection.")))
            return
        self._pending[number] = token, reply
        self._connection.run_query(token, body, reply)

    def connectionLost(self, reason: Any = None) -> None:
        self._connection.abort()


def connect_to_branch(
    branches: Iterable[Branch], reactor: Any, name: str, address: tuple[str, int], on_close: Callable[[], None]
) -> RelayedConnection | None:
    """Connects to a branch, and starts its process if necessary. Returns None if the branch is not being served."""
    branch = next((branch for branch in branches if branch.record.name == name and branch.has_port), None)
    if branch is None:
        return None
    ours, theirs = socket.socketpair()
    branch.wake().serve_relay(theirs, address)
    connection = RelayedConnection(on_close)
    connection.attach(reactor, ours)
    return connection
