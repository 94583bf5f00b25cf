"""Per-user connection limits and query time limits, and the closing of a user's connections.

A connection counts toward its user's limit from login to close, whichever server process serves it.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

from msgspec import Struct

from rewinddb.operating_system import open_files
from rewinddb.proxy.user_slots import UserSlots

log = logging.getLogger("rewinddb.proxy")

RESERVED_FOR_ADMIN: Final = 20  # connections, or a fiftieth of a smaller limit
FAIR_SHARE_FACTOR: Final = 9  # see `UserSlots`
ABORT_AFTER_S: Final = 1.0  # time for a last error to reach a driver


class UserLimits(Protocol):
    """The limits in a user's document. None means no limit."""

    @property
    def max_connections(self) -> int | None: ...
    @property
    def max_query_seconds(self) -> int | None: ...


UserLimitsLookup = Callable[[str], UserLimits | None]
"""Returns a user's limits, or None for an unknown user."""


def no_limits(user: str) -> None:
    """The `UserLimitsLookup` of a server whose users have no limits."""


class OpenConnection(Struct, frozen=True):
    """A row of `rethinkdb.connections`.

    Attributes:
        since_s: Start time on the clock of `Clients`, which all processes on a machine share.
        queries: Queries run so far in this process.
        running: Running queries and open streams.
    """

    connection_id: str
    user: str
    address: tuple[str, int]
    since_s: float
    queries: int
    running: int


class UserConnections:
    """The per-user accounting of `clients.Clients`."""

    def __init__(self, clients: Any, limits_of: UserLimitsLookup) -> None:
        maximum = clients.limits.max_connections
        self._clients = clients
        self._limits_of = limits_of
        self._slots = UserSlots(maximum, min(RESERVED_FOR_ADMIN, maximum // 50), FAIR_SHARE_FACTOR)
        self.on_next_login: Callable[[], object] | None = None  # called once, before any query of that connection
        self._is_short_of_files = open_files.limit() < 2 * maximum

    @property
    def counts(self) -> Counter[str]:
        """The connections in this process by user."""
        return self._slots.held

    def refusal(self, user: str) -> str | None:
        """Returns the reason to refuse an authenticated user another connection, or None."""
        other_processes = self._clients.others.users
        limits = self._limits_of(user)
        limit = None if limits is None else limits.max_connections
        if limit is not None and self.counts[user] + other_processes.get(user, 0) >= limit:
            return f"User `{user}` has reached the limit of {limit} connections (field `max_connections`)."
        max_free = open_files.DESCRIPTORS.free() if self._is_short_of_files else None
        if not self._slots.can_acquire(user, other_processes, max_free):
            return f"Too many connections: the rest are reserved for users other than `{user}` (`limits.connections`)."
        return None

    def entered(self, user: str) -> None:
        """Counts a connection that has logged in."""
        self._slots.acquire(user)
        if self.on_next_login is not None:
            notify, self.on_next_login = self.on_next_login, None
            notify()

    def left(self, user: str) -> None:
        """Releases the slot of a closed connection."""
        self._slots.release(user)

    # -- for the system table

    def connections(self, connection_id: str = "") -> list[OpenConnection]:
        """Lists the authenticated connections, or only the one with this ID."""
        return [
            OpenConnection(
                self._clients.connection_uuid(connection),
                connection.user,
                connection.address,
                connection.since_s,
                connection.query_count,
                len(connection.session.queries),
            )
            for connection in (self._with_id(connection_id) if connection_id else self._logged_in())
        ]

    def close(self, connection_id: str) -> bool:
        """Closes a connection of `connections`; False if there is none with this id."""
        for connection in self._with_id(connection_id):
            self._close(connection, "The connection was closed by the `rethinkdb.connections` table.")
            return True
        return False

    def _with_id(self, connection_id: str) -> list[Any]:
        connection = self._clients.find_connection(connection_id)
        return [] if connection is None or connection.session is None else [connection]

    # -- closing connections and cancelling queries

    def pick_largest_receiver(self, receiving: Any) -> Any:
        """Picks the connection to close when partially received queries exceed their memory limit.

        It is the other with the largest partial query of the user with the highest total. `receiving`, the connection
        that received last, is picked if its user has that total.
        """
        parts = {
            other: other.partial_query_bytes for other in self._logged_in() if hasattr(other, "partial_query_bytes")
        }
        bytes_by_user: Counter[str] = Counter()
        for connection, size in parts.items():
            bytes_by_user[connection.user] += size
        [(user, maximum)] = bytes_by_user.most_common(1)
        if bytes_by_user[receiving.user] == maximum:
            return receiving
        return max((other for other in parts if other.user == user), key=parts.__getitem__)

    def check_logins(self, user: str | None = None) -> None:
        """Closes the connections that a change of a user, or with None of all users, has invalidated."""
        if user is not None and user not in self.counts:
            return
        closed: Counter[str] = Counter()
        for connection in self._logged_in():
            if user not in (None, connection.user):
                continue
            login, document = connection.login, self._clients.logins.user_of(connection.user)
            if connection.is_local_user and (document is None or not login.matches(document)):
                connection.revoke()
                closed[connection.user] += 1
            elif not connection.is_local_user or login.incarnation is None:  # an upstream server authenticated it
                login.incarnation = self._clients.logins.create(connection.user, is_confirmed=True).incarnation
        for name, count in closed.items():
            log.info("closed %d connections of the deleted or changed user %r", count, name)

    def cancel_overdue_queries(self) -> None:
        """Cancels queries that exceed their user's time limit. Must be called periodically."""
        limits = {user: found.max_query_seconds for user in self.counts if (found := self._limits_of(user))}
        if not any(limits.values()):
            return
        now_s = self._clients.fibers.seconds()
        for connection in self._logged_in():
            limit_s = limits.get(connection.user)
            if limit_s is None:
                continue
            for query in list(connection.session.queries.values()):
                start_s = query.resumed_s or query.started_s
                if query.is_running and not query.is_feed and query.killed is None and now_s - start_s >= limit_s:
                    name = self._clients.query_log.name(connection.user, connection.address, query.body)
                    log.warning("cancelled a query after its user's time limit of %g s: %s", limit_s, name)
                    connection.kill(
                        query,
                        f"The query was cancelled after {limit_s:g} seconds, the time limit of user "
                        f"`{connection.user}` (field `max_query_seconds`).",
                    )

    def _logged_in(self) -> Iterator[Any]:
        return (connection for connection in list(self._clients.connections.values()) if connection.session is not None)

    def _close(self, connection: Any, reason: str) -> None:
        connection.finish(reason)
        self._clients.timers.callLater(ABORT_AFTER_S, self._abort, connection)

    def _abort(self, connection: Any) -> None:
        if self._clients.connections.get(connection.connection_id) is connection:
            connection.abort()
