"""Connections as an ordinary user, like an application's.

`admin` bypasses all permission checks, so measured queries run as this user. `admin` is used only for setup and for
operations that require it.
"""

from __future__ import annotations

import socket
from typing import Any, Final

from rethinkdb import r
from rethinkdb.errors import ReqlAuthError

from integration.kit.raw_driver import RawDriver

USER: Final = "app"
PASSWORD: Final = "benchmark"
PERMISSIONS: Final = {"read": True, "write": True, "config": True}


def connect(port: int, **options: Any) -> Any:
    """Connects with the official driver, creating the user if it does not exist."""
    try:
        return r.connect(port=port, user=USER, password=PASSWORD, **options)
    except ReqlAuthError:
        with r.connect(port=port) as admin:
            r.db("rethinkdb").table("users").insert({"id": USER, "password": PASSWORD}).run(admin)
            r.grant(USER, PERMISSIONS).run(admin)
            r.db("rethinkdb").grant(USER, PERMISSIONS).run(admin)  # the system database inherits no permissions
        return r.connect(port=port, user=USER, password=PASSWORD, **options)


def logged_in(port: int) -> socket.socket:
    """Returns an authenticated socket, for clients that use less CPU than the driver."""
    conn = connect(port)
    sock: socket.socket = conn._instance._socket._socket
    sock.settimeout(None)
    return sock


def driver(port: int) -> RawDriver:
    return RawDriver(port, logged_in(port))
