"""Opens the sockets of a port: one for each of its addresses, all with the same port number."""

import errno
import logging
import socket
from collections.abc import Sequence
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, gatherResults, maybeDeferred
from twisted.protocols.tls import TLSMemoryBIOFactory

from rewinddb.model.listen_address import ListenAddress

log = logging.getLogger("rewinddb.proxy")

BACKLOG: Final = 4096  # Linux's default maximum; a client beyond it retries after seconds
FREE_PORT_ATTEMPTS: Final = 10  # a number that is free on the first address may be taken on another
_NO_SUCH_ADDRESS: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT)


class BoundSockets(NamedTuple):
    """`skipped` has the errors of implied addresses."""

    sockets: list[socket.socket]
    skipped: list[OSError]


def bind_sockets(addresses: Sequence[ListenAddress], port: int, *, is_dual_stack: bool = False) -> BoundSockets:
    """Raises OSError, whose `filename` is the address. With `is_dual_stack`, `::` may accept IPv4 too."""
    for _ in range(0 if port else FREE_PORT_ATTEMPTS):
        try:
            return _bind_all(addresses, port, is_dual_stack, may_skip_used=False)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind_all(addresses, port, is_dual_stack, may_skip_used=True)


def open_sockets(addresses: Sequence[ListenAddress], port: int, *, is_dual_stack: bool = False) -> list[socket.socket]:
    """Returns non-blocking, listening sockets, which any process may serve. Raises as `bind_sockets`."""
    sockets, skipped = bind_sockets(addresses, port, is_dual_stack=is_dual_stack)
    with ExitStack() as cleanup:
        for one in list(map(cleanup.enter_context, sockets)):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # accepted sockets inherit it
            one.setblocking(False)  # noqa: FBT003
            one.listen(BACKLOG)
        cleanup.pop_all()
    for error in skipped:
        level = logging.INFO if error.errno in _NO_SUCH_ADDRESS else logging.WARNING
        log.log(level, "not listening on %s port %d: %s", error.filename, sockets[0].getsockname()[1], error.strerror)
    return sockets


def _bind_all(addresses: Sequence[ListenAddress], port: int, is_dual_stack: bool, may_skip_used: bool) -> BoundSockets:
    by_ip: dict[tuple[Any, ...], socket.socket] = {}
    skipped = []
    with ExitStack() as cleanup:
        for address in addresses:
            try:
                resolved = _resolve(address.host)
                absent = 0
                for family, ip in resolved:
                    try:
                        if ip not in by_ip:
                            by_ip[ip] = cleanup.enter_context(_bind(family, (ip[0], port, *ip[2:]), is_dual_stack))
                            port = by_ip[ip].getsockname()[1]
                    except OSError as error:  # `localhost` may resolve to ::1 on a machine without IPv6
                        absent += 1
                        if error.errno not in _NO_SUCH_ADDRESS or absent == len(resolved):
                            raise
            except OSError as error:
                error.filename = address.host
                if not address.is_implied or (error.errno == errno.EADDRINUSE and not may_skip_used):
                    raise
                skipped.append(error)
        cleanup.pop_all()
    return BoundSockets(list(by_ip.values()), skipped)


def _resolve(host: str) -> list[tuple[int, tuple[Any, ...]]]:
    try:
        return [(found[0], found[4]) for found in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)]
    except ValueError as error:
        raise socket.gaierror(socket.EAI_NONAME, "Not a valid host name") from error


def _bind(family: int, address: tuple[Any, ...], is_dual_stack: bool) -> socket.socket:
    with ExitStack() as cleanup:
        bound = cleanup.enter_context(socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP))
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6 and not is_dual_stack:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bound.bind(address)
        cleanup.pop_all()
    return bound


class TwistedPort:
    """Serves a port with a Twisted factory, over TLS unless `tls` is None. Raises as `bind_sockets`."""

    def __init__(self, reactor: Any, addresses: Sequence[ListenAddress], port: int, factory: Any, tls: Any) -> None:
        served = factory if tls is None else TLSMemoryBIOFactory(tls, isClient=False, wrappedFactory=factory)
        with ExitStack() as originals:  # the reactor makes copies
            opened = open_sockets(addresses, port, is_dual_stack=len(addresses) == 1)
            sockets = list(map(originals.enter_context, opened))
            self.number: int = sockets[0].getsockname()[1]
            self._ports = [reactor.adoptStreamPort(one.fileno(), one.family, served) for one in sockets]

    def stopListening(self) -> Deferred[Any]:
        ports, self._ports = self._ports, []
        return gatherResults([maybeDeferred(port.stopListening) for port in ports])
