"""Minimal drivers for many queries or sockets in one thread.

Responses are not decoded, so that the client does not dominate measurements.
"""

import selectors
import socket
import struct
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from rethinkdb.ast import ReQLEncoder

HEADER = struct.Struct("<qI")
LOG_IN = struct.pack("<III", 0x400C2D20, 0, 0x7E6970C7)  # V0_4, no password, JSON
CONTINUE = b"[2]"
SERVER_INFO = b"[5]"


def encode(query: Any, **optargs: Any) -> bytes:
    """Encodes the body of a START."""
    return ReQLEncoder().encode([1, query, optargs]).encode()


def log_in(port: int) -> socket.socket:
    made = socket.create_connection(("127.0.0.1", port))
    made.sendall(LOG_IN)
    answer = b""
    while not answer.endswith(b"\0") and (data := made.recv(100)):
        answer += data
    if answer != b"SUCCESS\0":
        raise ConnectionError(answer)
    return made


class RawDriver:
    """One connection. `logged_in` is an authenticated socket; by default it logs in as `admin`."""

    def __init__(self, port: int, logged_in: socket.socket | None = None) -> None:
        self.socket = logged_in or log_in(port)
        self._received = bytearray()

    def send(self, token: int, body: bytes) -> None:
        self.socket.sendall(HEADER.pack(token, len(body)) + body)

    def receive(self) -> Iterator[tuple[int, bytes]]:
        """Reads from the socket once and yields (token, body) for each complete response."""
        received = self._received
        data = self.socket.recv(1 << 20)
        if not data:
            raise ConnectionError("the server closed a connection")
        received += data
        at = 0
        try:
            while len(received) - at >= HEADER.size:
                token, size = HEADER.unpack_from(received, at)
                end = at + HEADER.size + size
                if len(received) < end:
                    break
                body = bytes(received[at + HEADER.size : end])
                at = end
                yield token, body
        finally:  # if the caller stops early, the rest stays buffered
            del received[:at]

    def ask(self, body: bytes, token: int = -1) -> bytes:
        """Runs one query and returns its response. Other responses are discarded."""
        self.send(token, body)
        while True:
            for found, response in self.receive():
                if found == token:
                    return response

    def close(self) -> None:
        self.socket.close()


class DriverPool:
    """Many drivers and a loop that dispatches their responses. `driver` creates one for a port."""

    def __init__(self, port: int, count: int, driver: Callable[[int], RawDriver] = RawDriver) -> None:
        self.drivers: list[RawDriver] = []
        self._selector = selectors.DefaultSelector()
        for _ in range(count):
            one = driver(port)
            self.drivers.append(one)
            self._selector.register(one.socket, selectors.EVENT_READ, one)

    def poll(self, handle: Callable[[RawDriver, int, bytes], None], is_lost: Callable[[RawDriver], RawDriver]) -> None:
        """Handles the responses that arrive within half a second. `is_lost` returns a closed driver's replacement."""
        for key, _ in self._selector.select(0.5):
            driver: RawDriver = key.data
            try:
                for token, body in driver.receive():
                    handle(driver, token, body)
            except OSError:
                self._selector.unregister(driver.socket)
                driver.close()
                fresh = is_lost(driver)
                self.drivers[self.drivers.index(driver)] = fresh
                self._selector.register(fresh.socket, selectors.EVENT_READ, fresh)

    def listen(
        self, handle: Callable[[RawDriver, int, bytes], None], is_over: Callable[[], bool], deadline_s: float
    ) -> float:
        """Handles responses until `is_over`, and returns the elapsed seconds. Raises TimeoutError."""
        begun = time.monotonic()
        while not is_over():
            if time.monotonic() - begun > deadline_s:
                raise TimeoutError("timed out waiting for responses")
            for key, _ in self._selector.select(0.5):
                for token, body in key.data.receive():
                    handle(key.data, token, body)
        return time.monotonic() - begun

    def close(self) -> None:
        self._selector.close()
        for driver in self.drivers:
            driver.close()


def resident_bytes(pid: int) -> int:
    """The resident set size of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096
