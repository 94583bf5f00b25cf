"""Ports are checked before the data directory is created."""

import socket

import pytest

from rewinddb.conf.settings import load
from rewinddb.model.errors import RewindError
from rewinddb.server.host.ports import check_ports_free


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
        flags = {"driver.port": 0, "cluster.port": 0, "http.port": other.getsockname()[1], "http.enabled": False}
        check_ports_free(load(None, flags))
