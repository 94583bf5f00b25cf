"""Classifies host names."""

import pytest

from rewinddb.proxy.web.request_origin import is_loopback


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "127.8.9.1", "::1", "127.example.com", "0.0.0.0", "::", ""])
def test_only_localhost_and_loopback_addresses_are_loopback(host):
    assert is_loopback(host) == (host in ("localhost", "127.0.0.1", "127.8.9.1", "::1"))
