"""The connections of each user: how many there may be, how long their queries may take, and how they are ended.

One rule: a connection counts for its user from the login to its end, in whichever process of the server it is.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from rewinddb import open_files
from rewinddb.proxy.places import Places

log = logging.getLogger("rewinddb.proxy")

MAX_CONNECTIONS: Final = "max_connections"  # fields of a user's document
MAX_QUERY_SECONDS: Final = "max_query_seconds"
KEPT_FOR_ADMIN: Final = 20  # connections, or a fiftieth of a smaller limit
SHARE: Final = 9  # see `Places`
ABORT_AFTER_S: Final = 1.0  # time for a last error to reach a driver

LimitsOf = Callable[[str], Mapping[str, Any]]
"""A user's name -> what limits this user, under the names above."""


def no_limits(user: str) -> Mapping[str, Any]:
    """The LimitsOf of a server whose users have none."""
    return {}


@dataclass(frozen=True, slots=True)
class OpenConnection:
    """A row for `rethinkdb.connections`. since_s: on the clock of `Clients`, which all processes of a machine share.

    queries: how many so far in this process; running: how many run or are open streams.
    """

    connection_id: str
    user: str
    address: tuple[str, int]
    since_s: float
    queries: int
    running: int


class UserConnections:
    """The users' part of `clients.Clients`. limits_of: see `LimitsOf`."""

    def __init__(self, clients: Any, limits_of: LimitsOf) -> None:
        most = clients.limits.max_connections
        self._clients = clients
        self._limits_of = limits_of
        self._places = Places(most, min(KEPT_FOR_ADMIN, most // 50), SHARE)
        self.on_next_login: Callable[[], object] | None = None  # called once, before any query of that connection
        self._is_short_of_files = open_files.limit() < 2 * most

    @property
    def counts(self) -> Counter[str]:
        """The connections in this process by user."""
        return self._places.held

    def refusal(self, user: str) -> str | None:
        """Why a user who has given the password gets no further connection, or None."""
        elsewhere = self._clients.others.users
        limit = self._limits_of(user).get(MAX_CONNECTIONS)
        if limit is not None and self.counts[user] + elsewhere.get(user, 0) >= limit:
            return (
                f"The user `{user}` has {limit} connections already, and may have no more (field `{MAX_CONNECTIONS}`)."
            )
        room = open_files.PLACES.free() if self._is_short_of_files else None
        if not self._places.has_one_for(user, elsewhere, room):
            return f"Too many connections: those that are left are for others than `{user}` (`limits.connections`)."
        return None

    def entered(self, user: str) -> None:
        """A connection has logged in."""
        self._places.take(user)
        if self.on_next_login is not None:
            notify, self.on_next_login = self.on_next_login, None
            notify()

    def left(self, user: str) -> None:
        """One of these is over."""
        self._places.leave(user)

    # -- for the system table

    def connections(self) -> list[OpenConnection]:
        """All that have logged in."""
        return [
            OpenConnection(
                self._clients.connection_uuid(connection),
                connection.user,
                connection.address,
                connection.since_s,
                connection.query_count,
                len(connection.session.queries),
            )
            for connection in self._logged_in()
        ]

    def close(self, connection_id: str) -> bool:
        """Closes a connection of `connections`; False if there is none with this id."""
        for connection in self._logged_in():
            if self._clients.connection_uuid(connection) == connection_id:
                self._end(connection, "The connection was closed by the `rethinkdb.connections` table.")
                return True
        return False

    # -- ends

    def most_received(self, receiving: Any) -> Any:
        """The connection to be cut when too much is being received in part: the largest part of the user with the most.

        receiving: the one that received last, and is cut if its user has as much.
        """
        parts = {one: one.received_part_bytes for one in self._logged_in() if hasattr(one, "received_part_bytes")}
        of_users: Counter[str] = Counter()
        for connection, size in parts.items():
            of_users[connection.user] += size
        [(user, most)] = of_users.most_common(1)
        if of_users[receiving.user] == most:
            return receiving
        return max((one for one in parts if one.user == user), key=parts.__getitem__)

    def end_of(self, user: str) -> None:
        """The user was deleted. Another one of the same name has to log in."""
        ended = [one for one in self._logged_in() if one.user == user and one.is_of_user_here]
        for connection in ended:
            self._end(connection, f"The user `{user}` was deleted.")
        if ended:
            log.info("closed %d connections of the deleted user %r", len(ended), user)

    def keep_only(self, users: Mapping[str, Any]) -> None:
        """These are all the users that there are now."""
        for user in self.counts.keys() - users.keys():
            self.end_of(user)

    def end_long_queries(self) -> None:
        """To be called regularly: ends the queries that take longer than their users' may."""
        limits = {user: self._limits_of(user).get(MAX_QUERY_SECONDS) for user in self.counts}
        if not any(limits.values()):
            return
        now_s = self._clients.fibers.seconds()
        for connection in self._logged_in():
            limit_s = limits.get(connection.user)
            if limit_s is None:
                continue
            for query in list(connection.session.queries.values()):
                begun_s = query.resumed_s or query.started_s
                if query.is_running and not query.is_feed and query.killed is None and now_s - begun_s >= limit_s:
                    name = self._clients.query_log.name(connection.user, connection.address, query.body)
                    log.warning("ended a query after %g s, which is all that its user has: %s", limit_s, name)
                    connection.kill(
                        query,
                        f"The query was ended after {limit_s:g} seconds, the most that queries of the user "
                        f"`{connection.user}` may take (field `{MAX_QUERY_SECONDS}`).",
                    )

    def _logged_in(self) -> Iterator[Any]:
        return (connection for connection in list(self._clients.connections.values()) if connection.session is not None)

    def _end(self, connection: Any, why: str) -> None:
        connection.finish(why)
        self._clients.timers.callLater(ABORT_AFTER_S, self._abort, connection)

    def _abort(self, connection: Any) -> None:
        if self._clients.connections.get(connection.connection_id) is connection:
            connection.abort()
