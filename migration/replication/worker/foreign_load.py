"""Detects whether other clients use the source, by comparing its query counters with this process's own.

A source whose `stats` table cannot be read is assumed to be in use.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.model.clocks import MonotonicClock

IDLE_QUERIES_PER_S: Final = 5.0  # tolerated from monitoring


class QueryCount:
    """A thread-safe count of sent queries, and the local ports of the connections that sent them."""

    def __init__(self) -> None:
        self.total = 0
        self.ports: set[int] = set()
        self._lock = threading.Lock()

    def add(self) -> None:
        with self._lock:
            self.total += 1


@dataclass(frozen=True)
class CountingTarget(ConnectionParams):
    """Counts the queries, including CONTINUE, that are sent on its connections."""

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
    """Samples the query counters.

    Args:
        answered: Returns the source's total query count, or None if it is unknown.
        sent: Returns the number of queries that this process has sent.
    """

    def __init__(self, answered: Callable[[], int | None], sent: Callable[[], int], seconds: MonotonicClock) -> None:
        self._answered = answered
        self._sent = sent
        self._seconds = seconds
        self._last: tuple[int, int, float] | None = None  # the previous sample: answered, sent, time

    def is_present(self) -> bool:
        """Whether other clients have sent queries since the previous call."""
        last, self._last = self._last, None
        answered = self._answered()
        if answered is None:
            return True
        sent, now_s = self._sent(), self._seconds()
        self._last = answered, sent, now_s
        if last is None or answered < last[0]:  # a server has restarted or is down
            return True
        return (answered - last[0]) - (sent - last[1]) > IDLE_QUERIES_PER_S * max(now_s - last[2], 1.0)


def total_queries(connection: Any) -> int | None:
    """Returns the number of queries that the source's servers have served, or None without permission.

    Each server's row is fetched by key, because a scan of `stats` makes RethinkDB compute the metrics of all tables.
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
