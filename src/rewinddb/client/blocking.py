"""`Client`: the shell for threads. Each running query, stream and feed has a connection to itself.

Invariant: a process never reads from, writes to or shuts down a socket that it has inherited through a fork.
"""

import os
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from queue import Empty, SimpleQueue
from typing import Any, Final, Literal, Self, Unpack, overload
from weakref import WeakSet

from rethinkdb.ast import RqlQuery

from rewinddb.client import feeds
from rewinddb.client.errors import Interruption
from rewinddb.client.link import NO_RESULT, POLL_S, READ_BYTES, Link, Login, connect_failure, connect_timeout_s
from rewinddb.client.operations import Call, Operation, Scan
from rewinddb.client.options import RunOptions, WatchOptions
from rewinddb.client.requests import Request
from rewinddb.client.session import Session
from rewinddb.client.settings import Address, ClientOptions, Settings, read_settings

MAX_IDLE_CONNECTIONS: Final = 64


class Client:
    """A pool of connections to a server or a cluster, for `query.run(client)`. Threads and forks can share it.

    It connects when it is first used. `url` is rethinkdb://[USER[:PASSWORD]@][HOST[:PORT],...][/DATABASE].
    """

    def __init__(self, url: str | None = None, **options: Unpack[ClientOptions]) -> None:
        self._session = Session(read_settings(url, os.environ, **options), time.monotonic)
        self._pool = _Pool(self._session)

    def __repr__(self) -> str:
        return f"<Client {self._session.settings}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    @property
    def db(self) -> str | None:
        """The default database."""
        return self._session.settings.db

    def close(self) -> None:
        """Closes all connections. Queries and feeds that are still running fail."""
        self._session.is_closed = True
        self._pool.close()

    def stream[Row](self, query: RqlQuery[Any, Row], **options: Unpack[RunOptions]) -> Stream[Row]:
        """Starts a query, and iterates over its rows while holding one batch of them at a time."""
        return Stream(self._pool, Scan(Request(self._session, query, dict(options))))

    @overload
    def watch(self, query: RqlQuery, *, live: Literal[True], **options: Unpack[WatchOptions]) -> Feed[Any]: ...
    @overload
    def watch[Row](
        self, query: RqlQuery[Any, Row], *, after: str | None = None, **options: Unpack[WatchOptions]
    ) -> Feed[Row]: ...
    def watch(self, query: Any, *, after: str | None = None, **options: Any) -> Feed[Any]:
        """Subscribes to the changes of a query's rows, from now or `after` a position, and across failovers."""
        return Feed(self._pool, feeds.watch(self._session, query, after, options))

    def _start(self, query: Any, **options: Any) -> Any:
        """`query.run(client)` calls this."""
        request = Request(self._session, query, options)
        connection = self._pool.take_idle(self._session.generation)
        if connection is None:
            return self._complete(Call(request), None)
        result = connection.try_shortcut(request)
        if type(result) is Call:
            return self._complete(result, connection)
        self._pool.keep(connection)
        return result

    def _complete(self, call: Call, connection: _Connection | None) -> Any:
        runner = _Runner(self._pool, call, connection)
        try:
            while not call.is_finished:
                runner.step()
        finally:
            runner.release()
        return call.result


class Stream[Item]:
    """The rows of a running query, for one reader at a time.

    Leaving its `with` block, or a loop outside one, stops the query on the server.
    """

    def __init__(self, pool: _Pool, scan: Scan) -> None:
        self._scan = scan
        self._runner = _Runner(pool, scan)
        self._reading = threading.Lock()
        self._is_closed = self._is_in_block = False
        while not scan.has_begun:
            self._step()

    def __enter__(self) -> Self:
        self._is_in_block = True
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Item]:
        queue, take = self._scan.queue, self._scan.take
        try:
            while not self._is_closed and (queue or self._fill(inf)):
                yield take()
        finally:
            if not self._is_in_block:
                self._release()

    def __next__(self) -> Item:
        return self.next()

    def next(self, timeout: float = inf) -> Item:
        """Returns the next item. After a TimeoutError, the stream can still be read."""
        if not self._fill(time.monotonic() + timeout):
            raise StopIteration
        item: Item = self._scan.take()
        return item

    def close(self) -> None:
        """Stops the query, and ends the iteration, also that of another thread."""
        self._is_closed = True
        self._release()

    def _fill(self, until: float) -> bool:
        """Waits for an item, and returns whether there is one."""
        scan = self._scan
        scan.renew_deadline()
        while not (scan.queue or scan.is_finished or self._is_closed):
            self._step(until - time.monotonic())
            if not scan.queue and not scan.is_finished and time.monotonic() >= until:
                raise TimeoutError("No item has arrived in time.")
        return bool(scan.queue) and not self._is_closed

    def _step(self, wait_s: float = inf) -> None:
        with self._reading:
            if not self._scan.is_finished:
                self._runner.step(wait_s)
        if self._is_closed or self._scan.is_finished:
            self._release()

    def _release(self) -> None:
        if self._reading.acquire(blocking=False):  # or else the reader does it after its step
            self._runner.release()
            self._reading.release()


class Feed[Row](Stream[feeds.Change[Row]]):
    """The changes of a query's rows."""

    _scan: feeds.Watch

    @property
    def position(self) -> str | None:
        """The value for `after` that continues behind the last change that was returned."""
        return self._scan.position


class _Runner:
    """Moves an operation's requests and responses over the connections of a pool."""

    def __init__(self, pool: _Pool, operation: Operation, connection: _Connection | None = None) -> None:
        self._pool = pool
        self._operation = operation
        self._connection = connection

    def step(self, wait_s: float = inf) -> None:
        """Waits for a response for a moment. After an interruption, waits until the next attempt is due."""
        operation = self._operation
        try:
            if self._connection is None:
                self._connection = self._pool.acquire(operation)
            if (response := self._connection.exchange(operation, wait_s)) is not None:
                operation.receive(response)
        except Interruption as interruption:
            self.release()
            time.sleep(operation.recover(interruption))
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        if (connection := self._connection) is not None:
            self._connection = None
            if connection.release(self._operation):
                self._pool.keep(connection)
            else:
                connection.close()


class _Pool:
    """Idle connections. A deque needs no lock, and so a fork cannot leave one locked."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._idle: deque[_Connection] = deque()
        self._all: WeakSet[_Connection] = WeakSet()

    def take_idle(self, generation: int) -> _Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            if connection.generation == generation and connection.pid == os.getpid():
                return connection
            connection.close()

    def acquire(self, operation: Operation) -> _Connection:
        generation = operation.begin_attempt()
        if (connection := self.take_idle(generation)) is None:
            timeout_s = min(connect_timeout_s(operation), operation.remaining_s())
            connected = _connect(self._session.settings, self._session.address(generation), timeout_s)
            self._all.add(connection := _Connection(connected, generation))
        return connection

    def keep(self, connection: _Connection) -> None:
        if len(self._idle) < MAX_IDLE_CONNECTIONS and not self._session.is_closed:
            self._idle.append(connection)
        else:
            connection.close()

    def close(self) -> None:
        for connection in self._all.copy():
            connection.shut_down()  # its thread closes it
        with suppress(IndexError):
            while True:
                self._idle.pop().close()


class _Connection:
    def __init__(self, connected: socket.socket, generation: int) -> None:
        self.generation = generation
        self.pid = os.getpid()
        self._socket = connected
        self._timeout_s = connected.gettimeout()
        self._link = Link(time.monotonic)
        self._unsent = bytearray()
        self._is_intact = True

    def __del__(self) -> None:
        self._socket.close()  # of a stream that was dropped, or of a client that was never closed

    def try_shortcut(self, request: Request) -> Any:
        """Returns the query's result, or else the Call that goes on with this connection. See `Link.shortcut`."""
        link, sent, data = self._link, 0, b""
        if (frame := link.shortcut(request)) is None:
            return Call(request, self.generation)
        sent_at = time.monotonic()
        try:
            try:
                if self._timeout_s != POLL_S:
                    self._set_timeout(POLL_S)
                sent = self._socket.send(frame)
                data = self._socket.recv(READ_BYTES) if sent == len(frame) else b""
            except OSError:
                pass  # the call's first transfer finds the connection as slow or as broken
            if (result := link.shortcut_result(request, link.last_token, data)) is not NO_RESULT:
                return result
        except BaseException:
            self.close()
            raise
        self._unsent += frame[sent:]
        return Call(request, self.generation).take_over(link.last_token, sent_at)

    def exchange(self, operation: Operation, wait_s: float) -> bytes | None:
        """Sends what is due, and returns the response if the next read completes it. Raises Interruption."""
        link = self._link
        if self.pid != os.getpid():
            raise Interruption("The connection belongs to the parent process.")
        # An answer to a probe, or the end of the connection, may have arrived while nobody was reading.
        if link.probed_at is not None or operation.is_single_attempt:
            self._transfer(0)
        if (response := link.take(operation)) is not None:
            return response
        self._unsent += link.poll(operation)
        self._transfer(max(0, min(POLL_S, wait_s, operation.remaining_s())))
        return link.take(operation)

    def release(self, operation: Operation) -> bool:
        """Stops the operation's query if it is running. Returns whether another one can use the connection."""
        stop = self._link.release(operation)
        if self._unsent or not self._is_intact or self.pid != os.getpid():
            return False
        if stop:
            self._unsent += stop
            with suppress(Interruption):  # closing the connection stops the query too
                self._transfer(0)
        return self._is_intact and not self._unsent

    def shut_down(self) -> None:
        """Ends the connection, even if a child has inherited it, and wakes a thread that waits for it."""
        if self.pid == os.getpid():
            with suppress(OSError):  # it has ended already
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # SSLSocket's own would go on without TLS

    def close(self) -> None:
        self.shut_down()
        self._socket.close()
        if isinstance(self._socket, ssl.SSLSocket):
            # Python leaves a broken pipe in OpenSSL's error queue, which belongs to the thread, and then reports it
            # again for healthy connections. Creating a TLS object empties that queue.
            self._socket.context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="unused")

    def _set_timeout(self, timeout_s: float) -> None:
        self._socket.settimeout(timeout_s)
        self._timeout_s = timeout_s

    def _transfer(self, timeout_s: float) -> None:
        self._is_intact = False  # a KeyboardInterrupt may lose bytes at any point below
        try:
            if timeout_s != self._timeout_s:
                self._set_timeout(timeout_s)
            while self._unsent:
                del self._unsent[: self._socket.send(self._unsent)]
            data = self._socket.recv(READ_BYTES)
            if not data:
                raise Interruption("The server has closed the connection.")
            self._link.receive(data)
        except (TimeoutError, BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
            if isinstance(error, TimeoutError) and error.errno:  # TCP has given up
                raise Interruption(f"The connection was lost: {error}") from None
        except OSError as error:
            raise Interruption(f"The connection was lost: {error}") from None
        self._is_intact = True


def _connect(settings: Settings, address: Address, timeout_s: float) -> socket.socket:
    """Connects in another thread, because nothing else limits the wait for a name server. Raises Interruption."""
    results: SimpleQueue[socket.socket | Exception] = SimpleQueue()

    def connect() -> None:
        try:
            results.put(_log_in(settings, address, timeout_s))
        except Exception as error:
            results.put(connect_failure(error, address) if isinstance(error, OSError) else error)

    thread = threading.Thread(target=connect, name=f"connect to {address}", daemon=True)
    thread.start()
    try:
        result = results.get(timeout=timeout_s)
    except Empty:
        raise connect_failure(TimeoutError(), address) from None
    thread.join()  # so that the process can fork
    if isinstance(result, Exception):
        raise result
    return result


def _log_in(settings: Settings, address: Address, timeout_s: float) -> socket.socket:
    connected = socket.create_connection(address, timeout_s / 2)  # leaves time for the name's next address
    try:
        connected.settimeout(timeout_s)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if settings.tls is not None:
            connected = settings.tls.wrap_socket(connected, server_hostname=address.host)
        login = Login(settings, address)
        connected.sendall(login.greeting)
        while not login.is_done:
            connected.sendall(login.receive(connected.recv(READ_BYTES)))
    except BaseException:
        connected.close()
        raise
    return connected
