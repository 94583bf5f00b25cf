"""TCP keepalive for connections to database servers. Without it, a wait for a host that has vanished never ends."""

import socket
from typing import Final

_TIMINGS: Final = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 4}
"""macOS calls the idle time TCP_KEEPALIVE."""


def enable_keepalive(connected: socket.socket) -> None:
    """Makes a waiting connection fail about 30 seconds after its peer has vanished. Raises OSError."""
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in _TIMINGS.items():
        if hasattr(socket, option):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
