"""`AsyncClient`: the shell for asyncio. The queries and feeds of an event loop share one connection.

Invariant: a cancellation affects only the cancelled query. It never interrupts a login or a frame.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, Final, Literal, Self, Unpack, cast, overload

from rethinkdb.ast import RqlQuery
from rethinkdb.errors import ReqlDriverError

from rewinddb.client import feeds
from rewinddb.client.errors import Interruption
from rewinddb.client.link import NO_RESULT, POLL_S, READ_BYTES, Link, Login, connect_failure, connect_timeout_s
from rewinddb.client.operations import CLOSED, Call, Operation, Scan
from rewinddb.client.options import RunOptions, WatchOptions
from rewinddb.client.requests import Request
from rewinddb.client.session import Session
from rewinddb.client.settings import ClientOptions, read_settings

MAX_OPERATIONS: Final = 500  # on one connection. A server that is running 1,024 of its queries reads no more probes

_inherited_pools: Final[list[_Pool]] = []
"""A child keeps them for good. Closing a transport would remove the socket from the parent's epoll, which it shares."""


class AsyncClient:
    """Connections to a server or a cluster, for `await query.run(client)`. Event loops and forks can share it.

    It connects when it is first used. `url` is rethinkdb://[USER[:PASSWORD]@][HOST[:PORT],...][/DATABASE].
    """

    def __init__(self, url: str | None = None, **options: Unpack[ClientOptions]) -> None:
        self._session = Session(read_settings(url, os.environ, **options), time.monotonic)
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}
        self._pid = os.getpid()

    def __repr__(self) -> str:
        return f"<AsyncClient {self._session.settings}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    @property
    def db(self) -> str | None:
        """The default database."""
        return self._session.settings.db

    async def close(self) -> None:
        """Closes all connections. Queries and feeds that are still running fail."""
        self._session.is_closed = True
        own = self._pool().keeper
        for pool in list(self._pools.values()):
            if pool.keeper is not None:
                with suppress(RuntimeError):  # its loop is closed
                    pool.keeper.get_loop().call_soon_threadsafe(pool.keeper.cancel)
        if own is not None:
            await asyncio.wait([own])

    def stream[Row](self, query: RqlQuery[Any, Row], **options: Unpack[RunOptions]) -> AsyncStream[Row]:
        """Iterates over a query's rows while holding one batch of them at a time."""
        return AsyncStream(self, Scan(Request(self._session, query, dict(options))))

    @overload
    def watch(self, query: RqlQuery, *, live: Literal[True], **options: Unpack[WatchOptions]) -> AsyncFeed[Any]: ...
    @overload
    def watch[Row](
        self, query: RqlQuery[Any, Row], *, after: str | None = None, **options: Unpack[WatchOptions]
    ) -> AsyncFeed[Row]: ...
    def watch(self, query: Any, *, after: str | None = None, **options: Any) -> AsyncFeed[Any]:
        """Subscribes to the changes of a query's rows, from now or `after` a position, and across failovers."""
        return AsyncFeed(self, feeds.watch(self._session, query, after, options))

    def _start(self, query: Any, **options: Any) -> Any:
        """`query.run(client)` calls this. It is no coroutine, so that it sees the caller's tags and values."""
        return self._run(Request(self._session, query, options))

    async def _run(self, request: Request) -> Any:
        connection = self._pool().take_open(self._session.generation)
        result = Call(request) if connection is None else await connection.try_shortcut(request)
        return await self._complete(result, connection) if type(result) is Call else result

    async def _complete(self, call: Call, connection: _Connection | None) -> Any:
        runner = _Runner(self, call, connection)
        try:
            while not call.is_finished:
                await runner.step()
        finally:
            runner.release()
        return call.result

    def _pool(self) -> _Pool:
        if self._pid != os.getpid():
            _inherited_pools.extend(self._pools.values())
            self._pools, self._pid = {}, os.getpid()
        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None:
            for ended in [one for one in list(self._pools) if one.is_closed()]:
                self._pools.pop(ended, None)
            pool = self._pools[loop] = _Pool(self._session)
        return pool


class AsyncStream[Item]:
    """The rows of a query, which starts at `async with` or at the first read.

    Leaving that block, or a loop outside one, stops the query on the server. A cancelled `anext` loses nothing.
    """

    def __init__(self, client: AsyncClient, scan: Scan) -> None:
        self._scan = scan
        self._runner = _Runner(client, scan)
        self._is_closed = self._is_in_block = self._is_reading = False

    def __del__(self) -> None:
        self._runner.release_soon()

    async def __aenter__(self) -> Self:
        self._is_in_block = True
        try:
            await self._fill(needs_item=False)
        except BaseException:
            self._runner.release()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def __aiter__(self) -> AsyncIterator[Item]:
        scan = self._scan
        try:
            while (scan.queue and scan.has_begun and not self._is_closed) or await self._fill():
                yield scan.take()
        finally:
            if not self._is_in_block and not self._is_reading:
                self._runner.release()

    async def __anext__(self) -> Item:
        if not await self._fill():
            raise StopAsyncIteration
        item: Item = self._scan.take()
        return item

    async def close(self) -> None:
        """Stops the query, and ends the iteration, also that of another task."""
        self._is_closed = True
        self._runner.release()

    async def _fill(self, *, needs_item: bool = True) -> bool:
        """Waits until the query has begun, and for an item. Returns whether there is one."""
        if self._is_reading:
            raise ReqlDriverError("Another task is reading this stream.")
        scan = self._scan
        scan.renew_deadline()
        self._is_reading = True
        try:
            while not (self._is_closed or scan.is_finished or (scan.has_begun and (scan.queue or not needs_item))):
                await self._runner.step()
        finally:
            self._is_reading = False
            if self._is_closed or scan.is_finished:
                self._runner.release()
        return bool(scan.queue) and not self._is_closed


class AsyncFeed[Row](AsyncStream[feeds.Change[Row]]):
    """The changes of a query's rows."""

    _scan: feeds.Watch

    @property
    def position(self) -> str | None:
        """The value for `after` that continues behind the last change that was returned."""
        return self._scan.position


class _Runner:
    """Moves an operation's requests and responses over a client's connections."""

    def __init__(self, client: AsyncClient, operation: Operation, connection: _Connection | None = None) -> None:
        self._client = client
        self._operation = operation
        self._connection = connection

    async def step(self) -> None:
        """Waits for a response for a moment. After an interruption, waits until the next attempt is due."""
        operation = self._operation
        try:
            if self._connection is None:
                self._connection = self._client._pool().acquire(operation)
            if (response := await self._connection.exchange(operation)) is not None:
                operation.receive(response)
        except Interruption as interruption:
            self.release()
            await asyncio.sleep(operation.recover(interruption))
        except Exception:
            self.release()
            raise

    def release(self) -> None:
        if (connection := self._connection) is not None:
            self._connection = None
            connection.release(self._operation)

    def release_soon(self) -> None:
        """For the garbage collector, which runs in any thread and between any two statements."""
        if self._connection is not None and self._connection.pid == os.getpid():
            with suppress(RuntimeError):  # the loop is closed
                self._connection.loop.call_soon_threadsafe(self.release)


class _Pool:
    """The connections of one event loop.

    Attributes:
        keeper: a task that closes them when it is cancelled, which `asyncio.run` also does at its end.
    """

    def __init__(self, session: Session) -> None:
        self._session = session
        self._connections: list[_Connection] = []
        self.keeper: asyncio.Task[None] | None = None

    def take_open(self, generation: int) -> _Connection | None:
        """Adds a user to a connection that has room. It may still be logging in."""
        for connection in self._connections:
            if connection.generation == generation and not connection.failure and connection.users < MAX_OPERATIONS:
                connection.users += 1
                return connection
        return None

    def acquire(self, operation: Operation) -> _Connection:
        generation = operation.begin_attempt()
        if (connection := self.take_open(generation)) is None:
            for old in self._connections:
                old.close_if_unused()
            connection = _Connection(self._session, generation, connect_timeout_s(operation))
            self._connections = [one for one in self._connections if not one.failure] + [connection]
            if self.keeper is None:
                self.keeper = asyncio.Task(self._keep(), loop=connection.loop, name="rewinddb client", eager_start=True)
        return connection

    async def _keep(self) -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.keeper = None
            for connection in self._connections:
                connection.fail(Interruption(CLOSED))
            await asyncio.gather(*(one.opening for one in self._connections), return_exceptions=True)
            await asyncio.sleep(0)  # a transport closes its socket in the next iteration
            raise


class _Connection(asyncio.BufferedProtocol):
    """Logs in by itself, and then carries the frames of its `users`.

    Attributes:
        failure: why it has ended.
    """

    def __init__(self, session: Session, generation: int, timeout_s: float) -> None:
        self.pid = os.getpid()
        self.loop = asyncio.get_running_loop()
        self.generation = generation
        self.users = 1
        self.failure: Interruption | None = None
        self._session = session
        self._login = Login(session.settings, session.address(generation))
        self._link = Link(time.monotonic)
        self._transport: asyncio.Transport | None = None
        self._received = memoryview(bytearray(READ_BYTES))
        self._waiters: dict[int, asyncio.Future[None]] = {}  # by token, or else by the operation's negated ID
        self._poller: asyncio.TimerHandle | None = None
        self._logged_in = asyncio.Event()
        self.opening = self.loop.create_task(self._open(timeout_s))

    async def try_shortcut(self, request: Request) -> Any:
        """Returns the query's result, or else the Call that goes on as this connection's user. See `Link.shortcut`."""
        link = self._link
        if not self._login.is_done or (frame := link.shortcut(request)) is None:
            return Call(request, self.generation)
        token, sent_at = link.last_token, time.monotonic()
        self._send(frame)
        try:
            await self._next_event(token)
            result = link.shortcut_result(request, token)
        except BaseException:
            self.release(Call(request).take_over(token, sent_at))
            raise
        if result is NO_RESULT:
            return Call(request, self.generation).take_over(token, sent_at)
        self.users -= 1
        self.close_if_unused()
        return result

    async def exchange(self, operation: Operation) -> bytes | None:
        """Sends what is due, and returns the response if it arrives before the next poll. Raises Interruption."""
        if self.pid != os.getpid():
            raise Interruption("The connection belongs to the parent process.")
        if (response := self._link.take(operation)) is not None:
            return response
        if self.failure is not None:
            raise self.failure.with_traceback(None)
        if self._login.is_done:
            self._send(self._link.poll(operation))
        remaining_s, key = operation.remaining_s(), operation.token or -id(operation)
        timer = self.loop.call_later(remaining_s, self._wake, key) if remaining_s < POLL_S else None
        try:
            await self._next_event(key)
        finally:
            if timer is not None:
                timer.cancel()
        return self._link.take(operation)

    def release(self, operation: Operation) -> None:
        """Stops the operation's query if it is running."""
        stop = self._link.release(operation)
        self.users -= 1
        if self.pid == os.getpid() and not self.loop.is_closed():
            self._send(stop)
            self.close_if_unused()

    def close_if_unused(self) -> None:
        if not self.users and self.generation != self._session.generation:
            self.fail(Interruption("The client has moved to another member."))

    def fail(self, failure: Interruption) -> None:
        if self.failure is None:
            self.failure = failure
            self.opening.cancel()
            if self._transport is not None:
                self._transport.abort()
            self._wake(*self._waiters)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._send(self._login.greeting)

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._login.is_done:
            self._continue_login(b"")
        self.fail(Interruption(f"The connection was lost: {exc}" if exc else "The server has closed the connection."))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._received

    def buffer_updated(self, nbytes: int) -> None:
        if self._login.is_done:
            self._wake(*self._link.receive(self._received[:nbytes]))
        else:
            self._continue_login(bytes(self._received[:nbytes]))

    async def _open(self, timeout_s: float) -> None:
        address = self._session.address(self.generation)
        try:
            async with asyncio.timeout(timeout_s):
                await self.loop.create_connection(lambda: self, *address, ssl=self._session.settings.tls)
                await self._logged_in.wait()
        except OSError as error:
            self._session.leave(self.generation)  # its users may all have been cancelled
            self.fail(connect_failure(error, address))

    def _continue_login(self, data: bytes) -> None:
        try:
            self._send(self._login.receive(data))
        except Interruption as interruption:
            self.fail(interruption)
        if self._login.is_done:
            self._logged_in.set()
            self._wake(*self._waiters)

    def _send(self, data: bytes) -> None:
        if data and self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    def _next_event(self, key: int) -> asyncio.Future[None]:
        """Resolves at the response, or within POLL_S. One timer serves all waiters, since most need none."""
        if self._poller is None:
            self._poller = self.loop.call_later(POLL_S, self._poll)
        waiter = self._waiters[key] = self.loop.create_future()
        return waiter

    def _poll(self) -> None:
        self._poller = None
        self._wake(*self._waiters)

    def _wake(self, *keys: int) -> None:
        for key in keys:
            if (waiter := self._waiters.pop(key, None)) is not None and not waiter.done():
                waiter.set_result(None)
