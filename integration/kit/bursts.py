"""Many requests at one instant, and what they cost a server and its other clients."""

import selectors
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import psutil

from integration import DEADLINE_S
from integration.kit.raw_driver import CONTINUE, RawDriver

Exchange = Callable[[Any], Iterator[None]]
"""Logs in on a nonblocking socket, and yields whenever it waits for input. Raises OSError if it is refused."""


def receive(sock: Any, count: int) -> Iterator[None]:
    """Waits for `count` messages of a login, and returns them."""
    received = b""
    while received.count(0) < count:
        try:
            data = sock.recv(4096)
        except ssl.SSLWantReadError:
            yield
            continue
        if not data:
            raise ConnectionError("the server closed the connection")
        received += data
    return received.split(b"\0")[:-1]


def log_in_at_once(port: int, count: int, exchange: Exchange) -> int:
    """Begins the TLS handshakes of all clients before it continues any. Returns how many got in, without retries."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    def client(plain: socket.socket) -> Iterator[None]:
        sock = stack.enter_context(context.wrap_socket(plain, do_handshake_on_connect=False))
        while sock.version() is None:
            try:
                sock.do_handshake()
            except ssl.SSLWantReadError:
                yield
        yield from exchange(sock)

    succeeded = 0
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for _ in range(count):
            sock = stack.enter_context(socket.socket())
            sock.settimeout(0)
            sock.connect_ex(("127.0.0.1", port))
            selector.register(sock.fileno(), selectors.EVENT_WRITE, client(sock))
        while selector.get_map() and (ready := selector.select(DEADLINE_S)):
            for key, _ in ready:
                try:
                    next(key.data)
                    selector.modify(key.fileobj, selectors.EVENT_READ, key.data)
                except (StopIteration, OSError) as end:
                    succeeded += isinstance(end, StopIteration)
                    selector.unregister(key.fileobj)
    return succeeded


def send_at_once(driver: RawDriver, bodies: Sequence[bytes], *, continues: bool = False) -> list[bytes]:
    """Starts all queries on one connection, and returns the beginning of the last response to each.

    With `continues`, each cursor is read to its end.
    """
    for token, body in enumerate(bodies):
        driver.send(token, body)
    last: dict[int, bytes] = {}
    while len(last) < len(bodies):
        for token, response in driver.receive():
            if continues and response.startswith(b'{"t":3,'):
                driver.send(token, CONTINUE)
            else:
                last[token] = response[:300]
    return [last[token] for token in range(len(bodies))]


@dataclass
class Peaks:
    """`stall_s` is the longest wait of another client, as far as the server's main thread was running meanwhile."""

    stall_s: float = 0.0
    server_bytes: int = 0
    total_bytes: int = 0  # with the proportional share of each descendant
    descendants: int = 0


@contextmanager
def watching(pid: int, ping: Callable[[], object] | None = None) -> Iterator[Peaks]:
    """Samples a server during the block. With `ping`, a short query, it measures stalls instead of memory."""
    peaks, is_over, server = Peaks(), threading.Event(), psutil.Process(pid)

    def thread_s() -> float:
        with open(f"/proc/{pid}/schedstat") as file:  # noqa: PTH123
            return int(file.read().split()[0]) / 1e9

    def sample() -> None:
        while not is_over.wait(0.02 if ping is None else 0.002):
            if ping is not None:
                before_s = thread_s()
                ping()
                peaks.stall_s = max(peaks.stall_s, thread_s() - before_s)
                continue
            with suppress(psutil.NoSuchProcess):  # a worker has ended
                own, others = server.memory_info().rss, server.children(recursive=True)
                peaks.server_bytes, peaks.descendants = (
                    max(peaks.server_bytes, own),
                    max(peaks.descendants, len(others)),
                )
                peaks.total_bytes = max(peaks.total_bytes, own + sum(one.memory_full_info().pss for one in others))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield peaks
    finally:
        is_over.set()
        thread.join()
