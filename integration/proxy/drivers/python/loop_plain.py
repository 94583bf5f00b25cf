"""Runs the scenario with plain sockets: python loop_plain.py PORT."""

import sys
from typing import Any

from rethinkdb import r
from scenario import Changefeed, Concurrent, PartialRead, Query, Reconnect, Scenario, Step, full_scenario


def value_of(answer: Any) -> Any:
    """Returns a query's value, with a cursor read into a list."""
    return list(answer) if isinstance(answer, r.Cursor) else answer


class BlockingRunner:
    """Runs the scenario with a blocking driver, or one that appears to block."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._conn = r.connect(port=port)

    def run(self, scenario: Scenario) -> None:
        answer: Any = None
        error: Exception | None = None
        while True:
            try:
                step = scenario.send(answer) if error is None else scenario.throw(error)
            except StopIteration:
                self._conn.close()
                return
            answer, error = None, None
            try:
                answer = self._perform(step)
            except r.errors.ReqlError as refused:
                error = refused

    def _perform(self, step: Step) -> Any:
        match step:
            case Query(query, options):
                return value_of(query.run(self._conn, **options))
            case Concurrent(queries):
                return self.run_concurrently(queries)
            case Changefeed(feed, writes, changes):
                return self._read_feed(feed, writes, changes)
            case PartialRead(query, rows):
                cursor = query.run(self._conn, max_batch_rows=20)
                read = [next(cursor) for _ in range(rows)]
                cursor.close()
                return read
            case Reconnect():
                self._conn.noreply_wait()
                self._conn.close()
                self._conn = r.connect(port=self._port)

    def run_concurrently(self, queries: list[Any]) -> list[Any]:
        """A blocking connection runs one query at a time, but can have many open cursors."""
        return [value_of(answer) for answer in [query.run(self._conn) for query in queries]]

    def _read_feed(self, feed: Any, writes: list[Any], changes: int) -> list[Any]:
        cursor = feed.run(self._conn)
        for write in writes:
            write.run(self._conn)
        read = [cursor.next(wait=30) for _ in range(changes)]
        cursor.close()
        return read


if __name__ == "__main__":
    BlockingRunner(int(sys.argv[1])).run(full_scenario())
