"""A port on several addresses."""

import errno
import socket

import pytest

from rewinddb.model.listen_address import ListenAddress
from rewinddb.proxy.sockets import open_sockets
from tests.platforms import needs_linux


def bound(port, *addresses):
    sockets = open_sockets(addresses, port)
    names = [one.getsockname()[:2] for one in sockets]
    for one in sockets:
        one.close()
    return names


@needs_linux("several loopback addresses")
def test_each_address_is_bound_once_with_the_same_free_number():
    first, second = bound(0, *map(ListenAddress, ("127.0.0.2", "127.0.0.1", "127.0.0.2")))
    assert (first[0], second) == ("127.0.0.2", ("127.0.0.1", first[1]))


@needs_linux("several loopback addresses")
def test_address_in_use_is_skipped_only_if_it_is_implied():
    with socket.create_server(("127.0.0.1", 0)) as other:
        port, named = other.getsockname()[1], ListenAddress("127.0.0.2")
        with pytest.raises(OSError, match=r"127\.0\.0\.1"):
            bound(port, named, ListenAddress("127.0.0.1"))
        assert bound(port, named, ListenAddress("127.0.0.1", is_implied=True)) == [("127.0.0.2", port)]


def test_machine_without_ipv6(monkeypatch):
    real = socket.socket

    def ipv4_only(family, *arguments):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        return real(family, *arguments)

    monkeypatch.setattr(socket, "socket", ipv4_only)
    ((host, _),) = bound(0, ListenAddress("localhost"), ListenAddress("::1", is_implied=True))
    assert host == "127.0.0.1"
    with pytest.raises(OSError, match="::1"):
        bound(0, ListenAddress("::1"))
