"""Parses a source's URL: `rethinkdb://USER@HOST:PORT,HOST:PORT`.

A URL must not contain a password, because it is displayed and logged.
"""

import re
from typing import Final, NamedTuple

from rewinddb.model.errors import BadSetting
from rewinddb.model.log.origin import Origin

SCHEME: Final = "rethinkdb://"
DEFAULT_PORT: Final = 28015
EXAMPLE: Final = "rethinkdb://admin@db1:28015,db2:28015"
_SERVER: Final = re.compile(r"(?P<host>\[[0-9A-Fa-f:.]+\]|[^\s:/@,\[\]]+)(:(?P<port>[0-9]{1,5}))?")


class SourceAddress(NamedTuple):
    """The user to log in as, and interchangeable servers of one cluster."""

    user: str
    servers: tuple[tuple[str, int], ...]


def parse_address(text: str) -> SourceAddress:
    """Raises BadSetting."""
    if not text.startswith(SCHEME):
        raise BadSetting(f"{text!r} is not a valid source URL.", f"A URL looks like {EXAMPLE}.")
    user, at, servers_text = text.removeprefix(SCHEME).removesuffix("/").rpartition("@")
    if ":" in user:
        raise BadSetting("The source URL must not contain a password.", "Put the password into a file.")
    servers = []
    for server in servers_text.split(","):
        match = _SERVER.fullmatch(server.strip())
        port = int(match["port"] or DEFAULT_PORT) if match else 0
        if match is None or not 0 < port < 1 << 16:
            raise BadSetting(f"{server!r} in the source URL is not HOST:PORT.", f"A URL looks like {EXAMPLE}.")
        servers.append((match["host"].strip("[]"), port))
    if at and not user:
        raise BadSetting("The source URL has no user before the @.", f"A URL looks like {EXAMPLE}.")
    return SourceAddress(user or "admin", tuple(servers))


def replication_origin(text: str) -> Origin:
    """Returns the origin that the log records for rows replicated from this URL."""
    host = parse_address(text).servers[0][0]
    return Origin("", host, f"copied from {text}")
