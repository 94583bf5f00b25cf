"""Passes client sockets between the server and one reader, over a dedicated socket pair (SCM_RIGHTS).

Each message carries one file descriptor, so the kernel preserves message boundaries.
"""

import logging
import socket

import msgspec

from rewinddb.proxy.connection import HandoffState

log = logging.getLogger("rewinddb.readers")

MAX_MESSAGE_BYTES = 16 << 10  # enough for the longest user name

SocketState = HandoffState | int | None
"""The state of a passed socket: the login, None if nothing has been read from it yet, or a number for a listening
socket (see `ReaderHandle.accept`).
"""


class SocketPassing:
    """One end of the socket pair."""

    def __init__(self, end: socket.socket) -> None:
        self._end = end
        end.setblocking(False)  # noqa: FBT003
        self.fileno = end.fileno
        self.close = end.close

    def send(self, fd: int, state: SocketState = None) -> bool:
        """Sends a descriptor, which the caller then closes. Returns False if it cannot be sent now."""
        try:
            socket.send_fds(self._end, [msgspec.msgpack.encode(state)], [fd])
        except OSError:
            return False
        return True

    def receive(self) -> tuple[socket.socket, SocketState] | None:
        """The next socket, or None if there is none. Raises EOFError if the other process has exited."""
        try:
            message, fds, _, _ = socket.recv_fds(self._end, MAX_MESSAGE_BYTES, 1)
        except BlockingIOError:
            return None
        except OSError as error:
            raise EOFError from error
        if not message:
            raise EOFError
        if not fds:
            log.error("lost a client connection during handoff: too many open files")
            return None
        return socket.socket(fileno=fds[0]), msgspec.msgpack.decode(message, type=SocketState)
