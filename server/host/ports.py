"""The server's listening ports: checks that they are free, and lists the addresses at which they are reachable."""

import os
import socket
from typing import Final

import psutil

from rewinddb.conf.settings import Cluster, Driver, Http, Settings
from rewinddb.model.errors import RewindError
from rewinddb.proxy.sockets import bind_sockets

_WILDCARDS: Final = frozenset({"", "0.0.0.0", "::", "all"})
_LOOPBACK: Final = "127.0.0.1"


def cannot_listen(clients: str, section: str, address: str, port: int, error: OSError, advice: str = "") -> RewindError:
    """Builds the error for a port that cannot be bound.

    Args:
        clients: Who connects to this port.
        section: Its section of the settings.
        advice: An additional remedy, ending with a comma.
    """
    # Name resolution errors have their own codes, which os.strerror does not know.
    is_name = isinstance(error, socket.gaierror)
    reason = os.strerror(error.errno).lower() if error.errno and not is_name else (error.strerror or str(error)).lower()
    return RewindError(
        f"Cannot listen for {clients} on {error.filename or address} port {port}: {reason}.",
        f"Choose another {section}.port or {section}.address,{advice} or stop what uses this one.",
    )


def check_ports_free(settings: Settings) -> None:
    """Raises RewindError if one of the server's ports cannot be bound. Call before creating the data directory."""
    driver, cluster, http = settings.driver, settings.cluster, settings.http
    _check_port_free("drivers", "driver", driver)
    if cluster.enabled:
        _check_port_free("other servers", "cluster", cluster)
    if http.enabled:
        _check_port_free("HTTP", "http", http)


def _check_port_free(clients: str, section: str, listener: Driver | Cluster | Http) -> None:
    try:
        for bound in bind_sockets(listener.addresses, listener.port).sockets:
            bound.close()
    except OSError as error:
        raise cannot_listen(clients, section, listener.address, listener.port, error) from error


def reachable_addresses(address: str) -> tuple[str, ...]:
    """The addresses under which a port bound to `address` is reachable, for `server_status`.

    No name is resolved, because an unresponsive DNS server must not block startup.
    """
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
