"""ReQL over HTTP: server-side connections identified by secret IDs, with one query per request.

An immediate response frame goes to the request that caused it. Later frames go to the pending requests with the same
token, in request order.
"""

import base64
import struct
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from rewinddb.model.errors import ReqlClientError, ReqlError
from rewinddb.model.users import Login
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.fibers import DelayedCall
from rewinddb.proxy.frames import answer_frame, error_frame, unpack_header
from rewinddb.proxy.session import Query
from rewinddb.proxy.session_runner import SessionRunner
from rewinddb.proxy.user_connections import RESERVED_FOR_ADMIN
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.reql.context.responses import ATOM, Interrupted, Response

TIMEOUT_S: Final = 300
MAX_CONNECTIONS: Final = 1000
_KEY_BYTES: Final = 16
_TERMINATED: Final = "This ReQL connection has been terminated."
_TIMED_OUT: Final = f"HTTP ReQL query timed out after {TIMEOUT_S} seconds."

Reply = Callable[[bytes], None]
"""Sends one response frame to the client of the request."""


class QueryConnection(Protocol):
    """What the HTTP routes need of a connection. See `HttpConnection`."""

    @property
    def user(self) -> str: ...
    @property
    def is_full(self) -> bool: ...
    def run_query(self, token: int, body: bytes, reply: Reply) -> None: ...
    def cancel_request(self, token: int, reply: Reply) -> None: ...
    def close(self) -> None: ...


ConnectToBranch = Callable[[str, tuple[str, int], Callable[[], None]], QueryConnection | None]
"""(name, client address, on_close) -> a connection as `admin`, or None if there is no such branch."""


def not_open_frame(token: int) -> bytes:
    """Builds the error frame for an unknown connection ID."""
    return error_frame(token, ReqlClientError("This HTTP connection is not open."))


class HttpConnection(SessionRunner):
    """A session without a socket. It expires when it is not used."""

    def __init__(self, clients: Clients, login: Login, address: tuple[str, int], on_close: Callable[[], None]) -> None:
        """`on_close` is called when the connection has ended."""
        super().__init__(clients)
        self.address = address
        self._on_close = on_close
        self._waiting: dict[int, deque[tuple[Reply, float]]] = {}  # by token: (reply callback, start time)
        self._is_closed = False
        self._last_used_s = clients.seconds()
        self._timer: DelayedCall = clients.timers.callLater(TIMEOUT_S, self._check_idle)
        clients.enter(self)
        self._open_session(login, one_at_a_time=False, returns_empty_batches=True)

    @property
    def is_full(self) -> bool:
        """Whether as many queries are open as one connection may have."""
        assert self.session is not None
        return len(self.session.queries) >= self.clients.limits.max_running - 1

    def run_query(self, token: int, body: bytes, reply: Reply) -> None:
        """Runs one query and calls `reply` once, now or later. Not for noreply queries, or while `is_full`."""
        session = self.session
        assert session is not None
        self._last_used_s = self.clients.seconds()
        if self._is_finishing:
            reply(not_open_frame(token))
            return
        self._waiting.setdefault(token, deque()).append((reply, self._last_used_s))
        actions = session.receive(struct.pack("<qI", token, len(body)) + body)
        for action in actions or ():
            if isinstance(action, bytes):
                self._pop_request(token, -1)(action)
            else:
                self._perform([action])

    def cancel_request(self, token: int, reply: Reply) -> None:
        """Cancels the query of a request whose client has disconnected."""
        waiting = self._waiting.get(token, deque())
        if not any(waiting_reply is reply for waiting_reply, _ in waiting):
            return
        self._waiting[token] = deque(entry for entry in waiting if entry[0] is not reply)
        session = self.session
        query = session.queries.get(token) if session is not None else None
        if query is not None:
            self.kill(query, _TERMINATED)

    def close(self) -> None:
        """Cancels all queries and closes the connection."""
        self.finish(_TERMINATED)

    def abort(self) -> None:
        """Closes immediately."""
        self._disconnect()

    def _check_idle(self) -> None:
        idle_s = self.clients.seconds() - self._last_used_s
        if idle_s < TIMEOUT_S:
            self._timer = self.clients.timers.callLater(TIMEOUT_S - idle_s, self._check_idle)
        else:
            self.finish(_TIMED_OUT)

    def _disconnect(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._is_finishing = True
        if self._timer.active():
            self._timer.cancel()
        assert self.session is not None
        self._perform(self.session.closed())
        self.clients.leave(self)
        self._on_close()

    def _answered(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        super()._answered(query, self._with_duration_profile(query.token, answer), error)

    def _done(self, query: Query, answer: Response | None, error: ReqlError | Interrupted | None) -> None:
        super()._done(query, self._with_duration_profile(query.token, answer), error)

    def _send_datum(self, token: int, text: bytes) -> None:
        answer = self._with_duration_profile(token, Response(ATOM, [text]))
        assert answer is not None
        self._send(answer_frame(token, answer))

    def _with_duration_profile(self, token: int, answer: Response | None) -> Response | None:
        """Adds a profile with the request's duration. Returns a copy, since responses may be shared."""
        waiting = self._waiting.get(token)
        if answer is None or answer.profile is not None or not waiting:
            return answer
        profile = b'[{"duration(ms)":%.3f}]' % ((self.clients.seconds() - waiting[0][1]) * 1000)
        return Response(answer.kind, answer.items, answer.notes, profile, answer.cursor, answer.body)

    def _send(self, data: bytes) -> None:
        token, _ = unpack_header(data)
        if self._waiting.get(token):
            self._pop_request(token, 0)(data)

    def _pop_request(self, token: int, position: int) -> Reply:
        """Removes and returns the token's oldest (`position` 0) or newest (-1) pending request."""
        waiting = self._waiting[token]
        reply, _ = waiting.popleft() if position == 0 else waiting.pop()
        if not waiting:
            del self._waiting[token]
        return reply


class HttpConnections:
    """The HTTP connections of a server, by unguessable ID."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._by_key: dict[str, QueryConnection] = {}
        self._slots = UserSlots(MAX_CONNECTIONS, RESERVED_FOR_ADMIN)

    def refusal(self, user: str) -> str | None:
        """Returns the reason to refuse the user a new connection, or None."""
        if not self._slots.can_acquire(user):
            return "Too many connections."
        return self._clients.refusal() or self._clients.users.refusal(user)

    def create(self, user: str, address: tuple[str, int], is_confirmed: bool) -> str:
        """Opens a connection and returns its ID. `is_confirmed`: the user was authenticated by a current catalog."""
        key = self._new_key()
        login = self._clients.logins.create(user, is_confirmed)
        self._by_key[key] = HttpConnection(self._clients, login, address, lambda: self._drop(key))
        self._slots.acquire(user)
        return key

    def create_in_branch(self, connect: ConnectToBranch, name: str, address: tuple[str, int]) -> str | None:
        """Opens a connection to a branch and returns its ID, or None if there is no such branch."""
        key = self._new_key()
        connection = connect(name, address, lambda: self._drop(key))
        if connection is None:
            return None
        self._by_key[key] = connection
        self._slots.acquire(connection.user)
        return key

    def _new_key(self) -> str:
        return base64.urlsafe_b64encode(self._clients.random_bytes(_KEY_BYTES)).decode().rstrip("=")

    def find(self, key: str, user: str) -> QueryConnection | None:
        """Returns the connection with this ID if it belongs to the user."""
        connection = self._by_key.get(key)
        return connection if connection is not None and connection.user == user else None

    def _drop(self, key: str) -> None:
        connection = self._by_key.pop(key, None)
        if connection is not None:
            self._slots.release(connection.user)


def split_request(body: bytes) -> tuple[int, bytes]:
    """Splits a request body into (token, query). Raises ValueError if it is too short."""
    if len(body) < 8:
        raise ValueError("Client is buggy (request too small).")
    token: int = struct.unpack_from("<q", body)[0]
    return token, body[8:]
