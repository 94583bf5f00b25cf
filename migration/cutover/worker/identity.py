"""Verifies that the server at the source's address still belongs to the source.

A server that starts with an empty disk answers at the same address and lists no tables. What it lacks says nothing
about the source, and what is written to it is lost. Every new connection is therefore checked.
"""

import re
import socket
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

import orjson
from rethinkdb.errors import ReqlError

from rewinddb.dump.driver_client import BUSY_CONNECT_TIMEOUT_S, HANDSHAKE_MAGIC, ConnectionParams, r
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.operating_system.tls_client import client_context


class SourceUnavailable(ToolFailed):
    """The source cannot be reached, or another cluster answers at its address. `DriverSession` does not retry this."""


@dataclass(frozen=True)
class VerifiedTarget(ConnectionParams):
    """`known_ids` are the source's server and database IDs. Each connection adds to them, as servers get replaced."""

    known_ids: set[str] = field(default_factory=set)

    def connect(self) -> Any:
        try:
            connection = super().connect()
        except ToolFailed as error:  # also a refused password, which is what an empty server answers
            raise SourceUnavailable(error.message) from error
        try:
            ids = {*_ids_in("server_config").union(_ids_in("db_config")).run(connection)}
            _check(self.known_ids, ids, f"{self.host}:{self.port}")
        except (ReqlError, SourceUnavailable) as error:
            connection.close(noreply_wait=False)
            raise SourceUnavailable(error.message) from error
        self.known_ids.update(ids)
        return connection


def _ids_in(table: str) -> Any:
    return r.db(SYSTEM_DATABASE).table(table)["id"]


def _check(known: Collection[str], found: set[str], address: str) -> None:
    if known and found.isdisjoint(known):
        raise SourceUnavailable(
            f"The server at {address} has none of the source's servers and databases: it has started with an empty "
            "disk, or belongs to another cluster. Changes wait until the source is back."
        )


def password_salt(target: ConnectionParams, user: str) -> str:
    """The salt of a user's password, in base64, as a server sends it in a login. Raises ToolFailed."""
    name = user.replace("=", "=3D").replace(",", "=2C")  # as SCRAM escapes them
    first = {"protocol_version": 0, "authentication_method": "SCRAM-SHA-256", "authentication": f"n,,n={name},r=salt"}
    try:
        with socket.create_connection((target.host, target.port), BUSY_CONNECT_TIMEOUT_S) as plain:
            context = client_context(target.tls_cert) if target.tls_cert else None
            with context.wrap_socket(plain, server_hostname=target.host) if context else plain as link:
                link.sendall(HANDSHAKE_MAGIC + orjson.dumps(first) + b"\0")
                received = b""
                while received.count(b"\0") < 2 and len(received) < 1 << 16 and (part := link.recv(4096)):
                    received += part
        challenge = orjson.loads(received.split(b"\0")[1])["authentication"]
        return str(re.findall(r",s=([^,]+)", challenge)[0])
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise ToolFailed(f"{target.host}:{target.port} did not begin a login of `{user}`: {error}") from error
