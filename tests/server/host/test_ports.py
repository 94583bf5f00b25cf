"""Checks of the listening ports, and the addresses at which they are reachable."""

import socket

import pytest

from rewinddb.conf.settings import load
from rewinddb.model.errors import RewindError
from rewinddb.server.host.ports import check_ports_free, reachable_addresses


@pytest.mark.parametrize(("section", "whom"), [("driver", "drivers"), ("cluster", "other servers"), ("http", "HTTP")])
def test_each_port_is_checked(section, whom):
    free = {f"{name}.port": 0 for name in ("driver", "cluster", "http")}
    check_ports_free(load(None, free))
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        settings = load(None, {**free, f"{section}.port": port})
        with pytest.raises(RewindError, match=rf"for {whom} on 127.0.0.1 port {port}: address already in use\. Choose"):
            check_ports_free(settings)
    check_ports_free(settings)


def test_disabled_port_is_not_checked():
    with socket.create_server(("127.0.0.1", 0)) as other:
        flags = {"driver.port": 0, "cluster.port": 0, "http.port": other.getsockname()[1]}
        check_ports_free(load(None, flags | {"http.enabled": False}))
        with pytest.raises(RewindError, match=f"for HTTP on 127.0.0.1 port {flags['http.port']}"):
            check_ports_free(load(None, flags | {"http.enabled": True}))


def test_specific_address() -> None:
    assert reachable_addresses("10.1.2.3") == ("10.1.2.3",)
    assert reachable_addresses("localhost") == ("localhost", "127.0.0.1")


@pytest.mark.parametrize("address", ["0.0.0.0", "::", ""])
def test_wildcard_address_lists_interfaces_without_dns(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*arguments: object) -> None:
        raise AssertionError("nothing is to be resolved")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    found = reachable_addresses(address)
    assert found[:2] == (socket.gethostname(), "127.0.0.1")
    assert len(set(found)) == len(found)
