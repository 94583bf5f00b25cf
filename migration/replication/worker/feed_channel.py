"""Reads a changefeed, and runs the queries of its barriers on the same connection without pausing it.

The driver would block on each query, so it only logs in and encodes them. One thread uses a channel.
"""

import os
import select
import struct
import weakref
from collections.abc import Iterator
from itertools import count
from typing import Any, Final, Protocol

import msgspec
from rethinkdb import net
from rethinkdb.errors import ReqlDriverError
from rethinkdb.ql2_pb2 import Query, Response

from rewinddb.dump.driver_client import get_socket, r
from rewinddb.migration.replication.worker.feed_barrier import BATCH_BYTES, QUEUE_CHANGES, FeedBarrier
from rewinddb.migration.replication.worker.messages import RECEIVING_INTERVAL_S, TableSchema
from rewinddb.migration.replication.worker.outbox import decode_event
from rewinddb.operating_system.os_calls import monotonic_seconds

_HEADER: Final = struct.Struct("<qL")  # the token, and the length of the body
_PARTIAL: Final = Response.ResponseType.SUCCESS_PARTIAL
_LAST: Final = Response.ResponseType.SUCCESS_SEQUENCE


class _Response(msgspec.Struct, rename={"kind": "t", "items": "r"}):
    kind: int
    items: list[msgspec.Raw]


_decode: Final = msgspec.json.Decoder(_Response).decode


class _Signal:
    """A descriptor that becomes readable at `fire`. It is closed when no feed refers to it any more."""

    def __init__(self) -> None:
        self.fd, write_fd = os.pipe()
        self.fire = weakref.finalize(self, os.close, write_fd)
        weakref.finalize(self, os.close, self.fd).atexit = self.fire.atexit = False


class FeedWaker:
    """Makes all channels of the process look for a new barrier. They share one pipe."""

    def __init__(self) -> None:
        self.signal = _Signal()

    def wake(self) -> None:
        old, self.signal = self.signal, _Signal()
        old.fire()


class FeedOwner(Protocol):
    """`barrier` is the number of the newest barrier that was requested."""

    table: TableSchema
    barrier: int

    def query(self) -> Any: ...
    def on_barrier_passed(self, number: int) -> None: ...
    def on_receiving(self) -> None: ...


class FeedChannel:
    """Takes over a new connection. Implements `BarrierPort`."""

    def __init__(self, connection: Any, owner: FeedOwner, waker: FeedWaker) -> None:
        self._connection = connection
        self._socket = get_socket(connection)
        self._socket.settimeout(None)
        self._owner = owner
        self._waker = waker
        self._barrier = FeedBarrier(self)
        self._tokens = count(1)
        self._marker = self._ping = 0  # their tokens

    def batches(self) -> Iterator[list[bytes]]:
        """Yields the feed's events as JSON texts. Raises the driver's errors, or RewindError."""
        changes = self._owner.query().changes(include_states=True, changefeed_queue_size=QUEUE_CHANGES)
        feed = self._start(changes, max_batch_bytes=BATCH_BYTES)
        while True:
            token, size = _HEADER.unpack(self._receive(_HEADER.size))
            body = self._receive(size)
            if token == feed.token:
                response = _decode(body)
                if response.kind == _PARTIAL:
                    self._send(Query.QueryType.CONTINUE, token)
                elif response.kind != _LAST:
                    raise net.Response(token, body).make_error(feed)
                yield list(map(bytes, response.items))
                if response.kind == _LAST:
                    return
                self._barrier.on_batch(len(response.items), size)
            elif token == self._marker:
                self._on_marker(_decode(body))
            elif token == self._ping:
                self._barrier.on_pong()
            self._wait_for_response()

    def start_marker(self) -> None:
        nothing = self._owner.query().order_by(index=self._owner.table.primary_key).limit(0)
        self._marker = self._start(nothing.changes(include_states=True)).token

    def ping(self) -> None:
        self._ping = self._start(r.expr(0)).token

    def report_passed(self, number: int) -> None:
        self._owner.on_barrier_passed(number)

    def _on_marker(self, response: _Response) -> None:
        if response.kind != _PARTIAL:
            reasons = (str(msgspec.json.decode(item)) for item in response.items)
            self._barrier.on_marker_failed(next(reasons, "The source ended the feed."))
        elif any(decode_event(bytes(item)).state == "ready" for item in response.items):
            self._send(Query.QueryType.STOP, self._marker)
            self._marker = 0
            self._barrier.on_marker_ready()
        else:
            self._send(Query.QueryType.CONTINUE, self._marker)

    def _start(self, term: Any, **options: int) -> Any:
        return self._send(Query.QueryType.START, next(self._tokens), term, options)

    def _send(self, kind: int, token: int, term: Any = None, options: dict[str, int] | None = None) -> Any:
        query = net.Query(kind, token, term, options)
        self._connection._instance.run_query(query, noreply=True)  # returns without reading the response
        return query

    def _wait_for_response(self) -> None:
        barrier, wire = self._barrier, self._socket
        while True:
            signal = self._waker.signal  # before the request is read, so that no wakeup is lost
            barrier.request(self._owner.barrier)
            if getattr(wire, "pending", int)():  # TLS data that was received but not read yet
                return
            poll, began_s = select.poll(), monotonic_seconds()
            poll.register(wire, select.POLLIN)
            poll.register(signal.fd, select.POLLIN)
            ready = poll.poll(None if barrier.timeout_s is None else 1000 * barrier.timeout_s)
            barrier.on_waited(monotonic_seconds() - began_s)
            if any(fd != signal.fd for fd, _ in ready):
                return

    def _receive(self, size: int) -> bytearray:
        data, reported_s = bytearray(size), monotonic_seconds()
        rest = memoryview(data)
        while rest:
            try:
                received = self._socket.recv_into(rest)
            except OSError as error:
                raise ReqlDriverError(f"Connection is closed: {error.strerror or error}.") from error
            if not received:
                raise ReqlDriverError("Connection is closed.")
            rest = rest[received:]
            if rest and monotonic_seconds() - reported_s >= RECEIVING_INTERVAL_S:
                reported_s = monotonic_seconds()
                self._owner.on_receiving()
        return data
