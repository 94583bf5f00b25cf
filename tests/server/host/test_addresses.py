"""The addresses at which a port is reachable."""

from __future__ import annotations

import socket

import pytest

from rewinddb.server.host.ports import reachable_addresses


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
