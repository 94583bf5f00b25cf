"""Connections as an ordinary user, like an application's.

`admin` bypasses all permission checks, so measured queries run as this user. `admin` is used only for setup and for
operations that require it.
"""

import base64
import functools
import hashlib
import hmac
import json
import secrets
import socket
from typing import Any, Final

from rethinkdb import r
from rethinkdb.errors import ReqlAuthError

from integration.kit.raw_driver import RawDriver

V1_0: Final = (0x34C2BDC3).to_bytes(4, "little")
USER: Final = "app"
PASSWORD: Final = "benchmark"
PERMISSIONS: Final = {"read": True, "write": True, "config": True}


def create(admin: Any) -> None:
    r.db("rethinkdb").table("users").insert({"id": USER, "password": PASSWORD}).run(admin)
    r.grant(USER, PERMISSIONS).run(admin)
    r.db("rethinkdb").grant(USER, PERMISSIONS).run(admin)  # the system database inherits no permissions


def connect(port: int, **options: Any) -> Any:
    """Connects with the official driver, creating the user if it does not exist."""
    try:
        return r.connect(port=port, user=USER, password=PASSWORD, **options)
    except ReqlAuthError:
        with r.connect(port=port) as admin:
            create(admin)
        return r.connect(port=port, user=USER, password=PASSWORD, **options)


class Login:
    """The messages of a SCRAM login, for clients that connect by the thousand. The server sends three in return."""

    def __init__(self) -> None:
        self._first = f"n={USER},r={secrets.token_hex(12)}"

    def greeting(self) -> bytes:
        method = {"protocol_version": 0, "authentication_method": "SCRAM-SHA-256"}
        return b"%b%b\0" % (V1_0, json.dumps(method | {"authentication": f"n,,{self._first}"}).encode())

    def proof(self, challenge: str) -> bytes:
        """Answers the field `authentication` of the server's second message."""
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        key, final = _client_key(fields["s"], int(fields["i"])), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{self._first},{challenge},{final}".encode(), "sha256")
        proof = (int.from_bytes(key) ^ int.from_bytes(signature)).to_bytes(len(key))
        return b'{"authentication":"%b,p=%b"}\0' % (final.encode(), base64.b64encode(proof))


@functools.cache
def _client_key(salt: str, iterations: int) -> bytes:
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(salt), iterations)
    return hmac.digest(salted, b"Client Key", "sha256")


def logged_in(port: int) -> socket.socket:
    """Returns an authenticated socket, for clients that use less CPU than the driver."""
    conn = connect(port)
    sock: socket.socket = conn._instance._socket._socket
    sock.settimeout(None)
    return sock


def driver(port: int) -> RawDriver:
    return RawDriver(port, logged_in(port))


def quick_driver(port: int) -> RawDriver:
    """Like `driver`, at a fraction of its CPU time. The user must exist."""
    sock, login = socket.create_connection(("127.0.0.1", port)), Login()

    def exchange(message: bytes, answers: int) -> Any:
        sock.sendall(message)
        received = b""
        while received.count(0) < answers and (data := sock.recv(4096)):
            received += data
        return json.loads(received.split(b"\0")[-2])["authentication"]

    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    exchange(login.proof(exchange(login.greeting(), 2)), 1)
    return RawDriver(port, sock)
