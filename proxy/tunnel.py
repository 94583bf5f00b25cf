"""Terminates TLS for a driver connection that another process serves.

    driver ── TLS ── this process ── socket pair ── the other process

The session keys never leave this process. Decrypted data is relayed in order, with back-pressure in both directions.
"""

import asyncio
import socket
from collections.abc import Callable
from typing import Any, Final

from rewinddb.operating_system.open_files import DESCRIPTORS
from rewinddb.proxy.tls_transport import TlsTransport

HIGH_WATER_BYTES: Final = 1 << 20  # above this many bytes unsent to the other process, reading from the driver pauses
UNSENT_BYTES: Final = 16 << 10  # to the driver; more stays in the other process, which counts it (`unsent_responses`)


class Tunnel:
    """Replaces the `Connection` behind the TLS transport, and relays to the socket pair."""

    open_count = 0  # in this process, which has to outlive them

    def __init__(self, driver: TlsTransport, address: tuple[str, int], end: socket.socket) -> None:
        """`end` is this process's end of the socket pair."""
        self.address = address
        self._plain: Any = None
        self._buffered: list[bytes] = []
        self._is_lost = False
        Tunnel.open_count += 1
        driver.set_write_buffer_limits(UNSENT_BYTES)
        loop = asyncio.get_running_loop()
        self._connecting = loop.create_task(
            loop.create_unix_connection(lambda: _SocketPairProtocol(driver, self), sock=end)
        )

    def data_received(self, data: bytes) -> None:
        if self._plain is None:
            self._buffered.append(data)
        else:
            self._plain.write(data)

    def connection_lost(self, reason: BaseException | None) -> None:
        Tunnel.open_count -= not self._is_lost
        self._is_lost = True
        if self._plain is not None:
            self._plain.close()

    def pause_writing(self) -> None:
        """The driver does not read."""
        if self._plain is not None:
            self._plain.pause_reading()

    def resume_writing(self) -> None:
        if self._plain is not None:
            self._plain.resume_reading()

    def connected(self, plain: Any) -> None:
        """Called when the socket pair is ready for writing."""
        self._plain = plain
        plain.set_write_buffer_limits(HIGH_WATER_BYTES)
        plain.writelines(self._buffered)
        self._buffered.clear()
        if self._is_lost:
            plain.close()


class _SocketPairProtocol(asyncio.Protocol):
    """This process's end of the pair."""

    def __init__(self, driver: TlsTransport, tunnel: Tunnel) -> None:
        self._driver = driver
        self._tunnel = tunnel

    def connection_made(self, transport: Any) -> None:
        self._tunnel.connected(transport)

    def data_received(self, data: bytes) -> None:
        self._driver.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self._driver.close()

    def pause_writing(self) -> None:
        self._driver.pause_reading()

    def resume_writing(self) -> None:
        self._driver.resume_reading()


def open_tunnel(driver: TlsTransport, address: tuple[str, int], send: Callable[[int], bool]) -> Tunnel | None:
    """Hands the decrypted side of a connection to another process. Returns None if that is not possible now."""
    if DESCRIPTORS.free() <= 0:
        return None
    ours, theirs = socket.socketpair()
    with theirs:
        if not send(theirs.fileno()):
            ours.close()
            return None
    return Tunnel(driver, address, ours)
