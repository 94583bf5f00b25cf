"""Registry of a server's client connections: shared state, limits, running queries and shutdown.

Invariant: a connection is registered from its first byte to its last, so limits and system tables cover all of them.
"""

import hashlib
import logging
import os
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import Any, Final, Protocol

import orjson
from msgspec import Struct
from twisted.internet import defer

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.garbage_collector import COLLECTOR
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.proxy.connection_scheduler import ConnectionScheduler
from rewinddb.proxy.delegated_login import NO_AUTH_SERVERS, AuthServers
from rewinddb.proxy.fibers import FiberPool, Timers
from rewinddb.proxy.frames import MAX_QUERY_BYTES
from rewinddb.proxy.handshake import Authenticator
from rewinddb.proxy.latencies import LatencyHistogram
from rewinddb.proxy.logins import Logins
from rewinddb.proxy.query_log import QueryLog
from rewinddb.proxy.query_slots import QuerySlots
from rewinddb.proxy.scan_throttle import ScanThrottle
from rewinddb.proxy.session import KILLED, MAX_RUNNING, SHUTTING_DOWN, Query, Session
from rewinddb.proxy.unsent_responses import UnsentResponses
from rewinddb.proxy.user_connections import ABORT_AFTER_S, UserConnections, UserLimitsLookup, no_limits
from rewinddb.proxy.write_batch import WriteBatch
from rewinddb.reql.context.responses import Evaluator

log = logging.getLogger("rewinddb.proxy")

FAILURE_LOG_INTERVAL_S: Final = 10.0  # failed noreply queries get two lines in this time


class ClientLimits(Struct, frozen=True):
    """Per-connection and server-wide limits."""

    max_connections: int = 10_000
    max_unauthenticated: int = 500
    handshake_timeout_s: float = 20.0
    max_running: int = MAX_RUNNING  # queries in flight on one connection
    max_query_bytes: int = MAX_QUERY_BYTES
    drain_timeout_s: float = 300.0  # time allowed for discarding an oversized query
    max_receiving_bytes: int = 1 << 30  # total size of all partially received queries
    write_high_bytes: int = 1 << 20  # above this many unsent bytes, the connection stops reading and running queries
    write_abort_bytes: int = 256 << 20  # above this many unsent bytes, the connection is aborted


class LoginService(Authenticator, Protocol):
    """The part of `proxy.auth.UserDirectory` that connections use."""

    on_next_failure: Callable[[], object] | None

    def verify_key(self, user: str, key: bytes) -> bool: ...
    def is_cheap_to_verify(self, user: str) -> bool: ...
    def needs_password(self, user: str = "admin") -> bool: ...


class ClientConnection(Protocol):
    """A connection of a client, over the driver port or over HTTP."""

    connection_id: int
    address: tuple[str, int]
    user: str
    since_s: float
    session: Session | None

    @property
    def query_count(self) -> int: ...
    def kill(self, query: Query, message: str) -> None: ...
    def close_when_idle(self) -> None:
        """Ends the changefeeds, and closes as soon as no query is running. Until then, new queries run as usual."""

    def finish(self, message: str | None) -> None:
        """Refuses new queries, and closes once running ones finish. With a message, cancels them immediately."""

    def abort(self) -> None:
        """Closes immediately."""


class RunningQuery(Struct, frozen=True):
    """A row of `rethinkdb.jobs`. `body` is the query's JSON text; `duration_s` is the time since its START."""

    query_id: str
    connection_id: int
    user: str
    address: tuple[str, int]
    duration_s: float
    body: bytes


class PeerProcessClients(Protocol):
    """Statistics of the connections that other processes serve on the same port."""

    @property
    def connection_count(self) -> int: ...
    @property
    def active(self) -> int: ...
    @property
    def queries_total(self) -> int: ...
    @property
    def users(self) -> Mapping[str, int]:
        """Connection counts by user."""


class _NoPeerProcesses:
    connection_count = active = queries_total = 0
    users: Final[Mapping[str, int]] = {}


NO_PEER_PROCESSES: Final = _NoPeerProcesses()


class Clients:
    """The registry of connections. One per process, shared by all listeners."""

    def __init__(
        self,
        evaluator: Evaluator,
        login: LoginService,
        fibers: FiberPool,
        timers: Timers,
        server_id: str,
        server_name: str,
        limits: ClientLimits | None = None,
        *,
        server_version: str = "2.4.4",
        random_bytes: Callable[[int], bytes] = os.urandom,
        seconds: MonotonicClock = monotonic_seconds,
        waited_s: Callable[[], float] = lambda: 0.0,
        query_log: QueryLog | None = None,
        limits_of: UserLimitsLookup = no_limits,
        logins: Logins | None = None,
        other_servers: AuthServers = NO_AUTH_SERVERS,
        others: PeerProcessClients = NO_PEER_PROCESSES,
        feed_target: Callable[[], Any] | None = None,
    ) -> None:
        """Creates an empty registry.

        Args:
            waited_s: See `ScanThrottle`.
            feed_target: Selects the process to which a connection moves before it opens a changefeed (see
                `Connection.move`). None keeps connections in this process.
        """
        self.query_log = query_log or QueryLog()
        self.slow_s = self.query_log.slow_s
        self.evaluator = evaluator
        self.login = login
        self.logins = logins or Logins()
        self.other_servers = other_servers
        self.fibers = fibers
        self.timers = timers
        self.limits = limits or ClientLimits()
        self.server_version = server_version
        self.random_bytes = random_bytes
        self.seconds = seconds
        self.connections: dict[int, ClientConnection] = {}
        self.others = others
        self.feed_target = feed_target
        self.users = UserConnections(self, limits_of)
        self.pending_logins: dict[int, ClientConnection] = {}  # not yet authenticated, oldest first
        self.receiving_bytes = 0
        self.queries_total = 0
        self.latencies = LatencyHistogram()
        self.connections_total = 0
        self.noreply_failures = 0
        self._unlogged_failures: int | None = None  # None unless one was logged within the last interval
        self.is_draining = False
        self.throttle = ScanThrottle(fibers, lambda: self.queries_total, waited_s)
        self.set_server(server_id, server_name)
        self._secret = random_bytes(16)
        self._next_id = 0
        self._when_empty: defer.Deferred[None] | None = None
        self.write_batch = WriteBatch()
        self.scheduler = ConnectionScheduler(timers, fibers.seconds)
        self.unsent = UnsentResponses(timers, fibers.seconds, self.scheduler)
        self.slots = QuerySlots(fibers, self.scheduler, self.unsent)
        self.login_scheduler = ConnectionScheduler(timers, fibers.seconds)  # so that logins never wait for queries
        self.tls_scheduler = ConnectionScheduler(timers, fibers.seconds)  # the first step of each TLS handshake

    def set_server(self, server_id: str, server_name: str) -> None:
        """Sets the SERVER_INFO response. Call it again when the server is renamed."""
        self.server_info = orjson.dumps({"id": server_id, "name": server_name, "proxy": False})

    def new_id(self) -> int:
        self._next_id += 1
        return self._next_id

    def enter(self, connection: ClientConnection, is_new: bool = True) -> None:
        """Registers a connection. `is_new` is False if another process has already counted it."""
        self.connections[connection.connection_id] = connection
        self.connections_total += is_new
        COLLECTOR.note_client()

    def leave(self, connection: ClientConnection) -> None:
        if self.connections.pop(connection.connection_id, None) is not None and connection.session is not None:
            self.users.left(connection.user)
        if not self.connections and self._when_empty is not None:
            when_empty, self._when_empty = self._when_empty, None
            when_empty.callback(None)

    def refusal(self) -> str | None:
        """Returns the reason to refuse a new connection, or None."""
        if self.is_draining:
            return SHUTTING_DOWN
        return "Too many connections." if self.connection_count >= self.limits.max_connections else None

    @property
    def unauthenticated(self) -> int:
        """How many connections have not logged in yet."""
        return len(self.pending_logins)

    def evict_unauthenticated(self) -> None:
        """Evicts an unauthenticated connection if a connection limit has been reached.

        It picks the oldest from the address that has the most, so clients that log in promptly get in even while others
        hold idle connections open. While there is room, each has half of the handshake timeout: otherwise, thousands of
        clients that reconnect at once would keep evicting each other.
        """
        is_full = self.connection_count >= self.limits.max_connections
        if self.pending_logins and (is_full or self.unauthenticated >= self.limits.max_unauthenticated):
            waited_s = self.seconds() - next(iter(self.pending_logins.values())).since_s
            if not is_full and waited_s < self.limits.handshake_timeout_s / 2:
                return
            candidates = islice(self.pending_logins.values(), self.limits.max_unauthenticated)
            addresses = Counter(connection.address[0] for connection in candidates)
            [(busiest_host, count)] = addresses.most_common(1)
            oldest = next(other for other in self.pending_logins.values() if other.address[0] == busiest_host)
            log.info(
                "closing connection from %s:%d: %d unauthenticated connections from that host", *oldest.address, count
            )
            oldest.abort()

    def on_noreply_failed(self, connection: ClientConnection, body: bytes, reason: str) -> None:
        """Counts and logs a `noreply` query that failed as unavailable, since its client will not learn of that."""
        self.noreply_failures += 1
        if self._unlogged_failures is None:
            name = self.query_log.name(connection.user, connection.address, body)
            log.warning("a noreply query failed: %s: %s", name, reason)
            self._unlogged_failures = 0
            self.timers.callLater(FAILURE_LOG_INTERVAL_S, self._log_further_failures)
        else:
            self._unlogged_failures += 1

    def _log_further_failures(self) -> None:
        if self._unlogged_failures:
            log.warning("%d more noreply queries failed", self._unlogged_failures)
        self._unlogged_failures = None

    # -- for the system tables ------------------------------------------------------------------------------------

    def running(self, query_id: str = "") -> list[RunningQuery]:
        """Lists running queries and open streams, or only the one with this ID."""
        now_s = self.fibers.seconds()
        return [
            RunningQuery(
                self._query_id(connection, query.serial),
                connection.connection_id,
                connection.user,
                connection.address,
                max(0.0, now_s - query.started_s),
                query.body,
            )
            for connection, query in (self._queries_with(query_id) if query_id else self._queries())
        ]

    @property
    def connection_count(self) -> int:
        """The number of connections across all processes."""
        return len(self.connections) + self.others.connection_count

    @property
    def query_count(self) -> int:
        """The total of queries and CONTINUE requests across all processes."""
        return self.queries_total + self.others.queries_total

    @property
    def active(self) -> int:
        """How many connections have a query that is running."""
        active = {connection.connection_id for connection, query in self._queries() if query.is_running}
        return len(active) + self.others.active

    def kill(self, query_id: str) -> bool:
        """Cancels a query listed by `running`. Returns False if the ID is unknown.

        The calling query is spared, so that it can cancel the others that its filter matches, and count them.
        """
        for connection, query in self._queries_with(query_id):
            if query.fiber is None or query.fiber is not self.fibers.current:
                connection.kill(query, KILLED)
            return True
        return False

    def connection_of(self, item: Any) -> ClientConnection | None:
        """Returns the connection of a fiber's item, or None if the item is not a client query."""
        return next((connection for connection, query in self._queries() if query is item), None)

    def describe_item(self, item: Any) -> str | None:
        """Describes a fiber's item for the log. Returns None if the item is not a client query."""
        for connection, query in self._queries():
            if query is item:
                return self.query_log.name(connection.user, connection.address, query.body)
        return None

    def _queries(self) -> Iterator[tuple[ClientConnection, Query]]:
        for connection in list(self.connections.values()):
            if connection.session is not None:
                for query in list(connection.session.queries.values()):
                    if query.killed is None:
                        yield connection, query

    def _queries_with(self, query_id: str) -> Iterator[tuple[ClientConnection, Query]]:
        connection = self._connection_in(query_id)
        if connection is not None and connection.session is not None:
            for query in list(connection.session.queries.values()):
                if query.killed is None and self._query_id(connection, query.serial) == query_id:
                    yield connection, query

    def _query_id(self, connection: ClientConnection, serial: int) -> str:
        """Derives the query's UUID on demand; most queries finish before it is needed."""
        return self._uuid(connection, b".%d" % serial)

    def connection_uuid(self, connection: ClientConnection) -> str:
        """The connection's id in system tables."""
        return self._uuid(connection, b"")

    def find_connection(self, connection_uuid: str) -> ClientConnection | None:
        connection = self._connection_in(connection_uuid)
        return connection if connection is not None and self.connection_uuid(connection) == connection_uuid else None

    def _uuid(self, connection: ClientConnection, suffix: bytes) -> str:
        """The last group is the connection's number, so that deleting many rows does not search all for each."""
        number = connection.connection_id
        digest = hashlib.blake2b(b"%d%b" % (number, suffix), digest_size=10, key=self._secret).digest()
        return str(uuid.UUID(bytes=digest + number.to_bytes(6), version=4))

    def _connection_in(self, row_id: str) -> ClientConnection | None:
        try:
            return self.connections.get(uuid.UUID(row_id).node)
        except ValueError:
            return None

    # -- shutting down --------------------------------------------------------------------------------------------

    def close_feeds(self) -> None:
        """Closes the connections that have changefeeds, once their other queries are answered."""
        for connection in list(self.connections.values()):
            if connection.session is not None and any(query.is_feed for query in connection.session.queries.values()):
                connection.close_when_idle()

    def drain(self, grace_s: float) -> defer.Deferred[None]:
        """Closes each connection once it is idle. The Deferred fires when all are closed.

        Busy ones refuse new queries after half of `grace_s`, and cancel the running ones at its end.
        """
        self.is_draining = True
        if not self.connections:
            return defer.succeed(None)
        when_empty: defer.Deferred[None] = defer.Deferred()
        self._when_empty = when_empty
        for connection in list(self.connections.values()):
            connection.close_when_idle()
        later = self.timers.callLater
        timers = later(grace_s / 2, self._refuse_queries), later(grace_s, self._cancel_remaining)

        def stop_waiting(result: Any) -> Any:
            for timer in timers:
                if timer.active():
                    timer.cancel()
            self._log_further_failures()
            return result

        return when_empty.addBoth(stop_waiting)

    def _refuse_queries(self) -> None:
        for connection in list(self.connections.values()):
            connection.finish(None)

    def _cancel_remaining(self) -> None:
        log.warning("%d connections did not close in time; cancelling their queries", len(self.connections))
        for connection in list(self.connections.values()):
            connection.finish(SHUTTING_DOWN)
        self.timers.callLater(ABORT_AFTER_S, self._abort_remaining)

    def _abort_remaining(self) -> None:
        for connection in list(self.connections.values()):
            connection.abort()
