"""Closed-loop load generator: each connection sends its next query when the previous one completes.

Queries are encoded before the clock starts, and responses are parsed only far enough to detect their end and errors, so
that the client uses little CPU compared with the server. Unlike the faster `benchmarks.load`, it also takes a stream
of queries that is endless or does not fit in memory.
"""

import selectors
import struct
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle
from typing import Any, Final

import psutil
from rethinkdb import r
from rethinkdb.net import Query, pQuery

from benchmarks import app_user

_HEADER: Final = struct.Struct("<QI")
_CONTINUE: Final = b"[2]"
_PARTIAL: Final = b'{"t":3'
_ERROR: Final = b'{"t":1'  # followed by a digit: 16, 17, 18


def encode(term: Any, **options: Any) -> bytes:
    """Returns the JSON text of a query as the official driver sends it."""
    text: bytes = Query(pQuery.START, 0, term, {"db": r.db("test"), **options}).serialize()[12:]
    return text


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of a process and its descendants, such as readers, running or terminated."""
    process, total_s = psutil.Process(pid), 0.0
    for one in (process, *process.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # its parent has its time now
            total_s += _own_seconds(one.pid) + sum(one.cpu_times()[2:4])
    return total_s


def _own_seconds(pid: int) -> float:
    """Reads the clock that Linux's `clock_getcpuclockid` names. The times in /proc advance in steps of 10 ms."""
    try:
        return time.clock_gettime(~pid << 3 | 2)
    except OSError as error:
        raise psutil.NoSuchProcess(pid) from error


@dataclass(frozen=True, slots=True)
class Cost:
    """The result of a run. `cpu_s` is the server's CPU time."""

    operations: int
    wall_s: float
    cpu_s: float
    p50_ms: float
    p99_ms: float

    @property
    def cpu_us(self) -> float:
        """Microseconds of the server's CPU time per operation."""
        return self.cpu_s / self.operations * 1e6

    @property
    def per_second(self) -> float:
        return self.operations / self.wall_s


class _Client:
    """One connection, with one query in flight. Cursors are read to the end."""

    def __init__(self, port: int, bodies: Iterator[bytes]) -> None:
        self.socket = app_user.logged_in(port)
        self._bodies = bodies
        self._token = 0
        self._buffer = b""
        self._sent_s = 0.0

    def send_next(self) -> None:
        self._token += 1
        self._sent_s = time.perf_counter()
        self._send(next(self._bodies))

    def _send(self, body: bytes) -> None:
        self.socket.sendall(_HEADER.pack(self._token, len(body)) + body)

    def receive(self) -> float | None:
        """Reads available data; returns the latency in seconds once the result is complete. Raises RuntimeError."""
        data = self.socket.recv(1 << 20)
        if not data:
            raise RuntimeError("the server closed the connection")
        buffer = self._buffer = self._buffer + data if self._buffer else data
        if len(buffer) < 12 or len(buffer) < 12 + _HEADER.unpack_from(buffer)[1]:
            return None
        self._buffer = b""
        body = buffer[12:20]
        if body.startswith(_PARTIAL):
            self._send(_CONTINUE)
            return None
        if body.startswith(_ERROR) and body[6:7].isdigit():
            raise RuntimeError(buffer[12:500].decode(errors="replace"))
        return time.perf_counter() - self._sent_s


def run(
    port: int, pid: int, bodies: Iterable[bytes], connections: int, seconds: float, count: int | None = None
) -> Cost:
    """Sends `bodies` repeatedly for `seconds`, or `count` of them once. Raises RuntimeError on an error response."""
    source = iter(bodies) if count is not None else cycle(bodies)
    clients = [_Client(port, source) for _ in range(connections)]
    times: list[float] = []
    with selectors.DefaultSelector() as selector:
        cpu_s, start_s = cpu_seconds(pid), time.perf_counter()
        deadline_s = start_s + seconds if count is None else float("inf")
        for client in clients[: count or connections]:
            selector.register(client.socket, selectors.EVENT_READ, client)
            client.send_next()
        sent = running = len(selector.get_map())
        while running:
            for key, _ in selector.select():
                latency_s = key.data.receive()
                if latency_s is None:
                    continue
                times.append(latency_s)
                if time.perf_counter() < deadline_s and (count is None or sent < count):
                    sent += 1
                    key.data.send_next()
                else:
                    running -= 1
        cost = Cost(len(times), time.perf_counter() - start_s, cpu_seconds(pid) - cpu_s, *_p50_and_p99_ms(times))
    for client in clients:
        client.socket.close()
    return cost


def _p50_and_p99_ms(times: list[float]) -> tuple[float, float]:
    ordered = sorted(times)
    return ordered[len(ordered) // 2] * 1000, ordered[len(ordered) * 99 // 100] * 1000
