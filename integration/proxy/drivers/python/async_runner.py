"""Runs the scenario with an asynchronous driver. The event loops differ only in a few calls."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from rethinkdb import r
from scenario import Changefeed, Concurrent, PartialRead, Query, Reconnect, Scenario, Step

Gather = Callable[[list[Callable[[], Awaitable[Any]]]], Awaitable[list[Any]]]


class AsyncRunner:
    """`connect` opens a connection, `gather` awaits calls concurrently, and `rows` iterates over a cursor."""

    def __init__(
        self,
        connect: Callable[[], Awaitable[Any]],
        gather: Gather,
        rows: Callable[[Any], AsyncIterator[Any]],
    ) -> None:
        self._connect = connect
        self._gather = gather
        self._rows = rows
        self._conn: Any = None

    async def run(self, scenario: Scenario) -> None:
        self._conn = await self._connect()
        answer: Any = None
        error: Exception | None = None
        while True:
            try:
                step = scenario.send(answer) if error is None else scenario.throw(error)
            except StopIteration:
                await self._conn.close()
                return
            answer, error = None, None
            try:
                answer = await self._perform(step)
            except r.errors.ReqlError as refused:
                error = refused

    async def _query(self, query: Any, options: dict[str, Any]) -> Any:
        answer = await query.run(self._conn, **options)
        if not hasattr(answer, "fetch_next"):
            return answer
        return [row async for row in self._rows(answer)]

    async def _perform(self, step: Step) -> Any:
        match step:
            case Query(query, options):
                return await self._query(query, options)
            case Concurrent(queries):
                return await self._gather([lambda query=query: self._query(query, {}) for query in queries])
            case Changefeed(feed, writes, changes):
                cursor = await feed.run(self._conn)
                for write in writes:
                    await write.run(self._conn)
                return await self._first(cursor, changes)
            case PartialRead(query, rows):
                return await self._first(await query.run(self._conn, max_batch_rows=20), rows)
            case Reconnect():
                await self._conn.noreply_wait()
                await self._conn.close()
                self._conn = await self._connect()

    async def _first(self, cursor: Any, count: int) -> list[Any]:
        read: list[Any] = []
        async for row in self._rows(cursor):
            read.append(row)
            if len(read) == count:
                break
        closed = cursor.close()  # returns None with Tornado and Twisted
        if closed is not None:
            await closed
        return read
