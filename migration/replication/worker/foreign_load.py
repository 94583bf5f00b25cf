"""Whether anybody else uses a source: a source that answers nobody else can be read as fast as it goes.

The servers of the source count the queries they answer (system table `stats`). What is more than this process sent is
others'. One rule: a source that does not tell its counts is taken to be in use.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import ConnectionParams, r

IDLE_QUERIES_PER_S: Final = (
    5.0  # queries that a source has without being in use, as those of somebody who looks at its state
)


class QueryCount:
    """Queries that were sent, by several threads. ports: of this machine, from which they went."""

    def __init__(self) -> None:
        self.total = 0
        self.ports: set[int] = set()
        self._lock = threading.Lock()

    def add(self) -> None:
        with self._lock:
            self.total += 1


@dataclass(frozen=True)
class CountingTarget(ConnectionParams):
    """Counts what is sent on its connections: whole queries, and requests for more of an answer."""

    sent: QueryCount = field(default_factory=QueryCount)

    def connect(self) -> Any:
        connection = super().connect()
        self.sent.ports.add(connection.client_port())
        instance = connection._instance
        send = instance.run_query

        def counted(query: Any, noreply: bool) -> Any:
            self.sent.add()
            return send(query, noreply)

        instance.run_query = counted
        return connection


class ForeignLoad:
    """answered: by the source in all, to anybody; None if it does not tell. sent: by this process."""

    def __init__(
        self, answered: Callable[[], int | None], sent: Callable[[], int], seconds: Callable[[], float]
    ) -> None:
        self._answered = answered
        self._sent = sent
        self._seconds = seconds
        self._last: tuple[int, int, float] | None = None  # answered and sent so far, and when

    def is_present(self) -> bool:
        """Whether others have sent queries since this was asked last."""
        last, self._last = self._last, None
        answered = self._answered()
        if answered is None:
            return True
        sent, now_s = self._sent(), self._seconds()
        self._last = answered, sent, now_s
        if last is None or answered < last[0]:  # a server counts anew, or is away
            return True
        return (answered - last[0]) - (sent - last[1]) > IDLE_QUERIES_PER_S * max(now_s - last[2], 1.0)


def total_queries(connection: Any) -> int | None:
    """How many queries the source's servers have answered; None if this user may not know.

    Each server is asked for by its key. Any other look at `stats` has RethinkDB work out the figures of all tables.
    """
    system = r.db("rethinkdb")

    def answered(key: Any) -> Any:
        return system.table("stats").get(["server", key])["query_engine"]["queries_total"].default(0)

    try:
        return int(system.table("server_config")["id"].map(answered).sum().run(connection))
    except ReqlError:
        if not connection.is_open():
            raise
        return None
