"""Lists this machine's network addresses for `server_status`, where monitors look for the one they connected to.

No name is resolved, because an unresponsive DNS server must not block startup.
"""

from __future__ import annotations

import socket
from typing import Final

import psutil

_WILDCARDS: Final = frozenset({"", "0.0.0.0", "::", "all"})
_LOOPBACK: Final = "127.0.0.1"


def reachable_addresses(address: str) -> tuple[str, ...]:
    """The addresses under which a port bound to `address` can be reached from this machine or its networks."""
    if address == "localhost":
        return ("localhost", _LOOPBACK)
    if address not in _WILDCARDS:
        return (address,)
    return (socket.gethostname(), *dict.fromkeys((_LOOPBACK, *_interfaces())))


def _interfaces() -> list[str]:
    """The IPv4 address of each network interface that has one."""
    return [
        address.address
        for addresses in psutil.net_if_addrs().values()
        for address in addresses
        if address.family == socket.AF_INET
    ]
