"""Where a source is: `rethinkdb://USER@HOST:PORT,HOST:PORT`, several servers of one cluster.

One rule: a password never stands in it, because addresses are shown and logged.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from rewinddb.model.errors import BadSetting
from rewinddb.model.origin import Origin

SCHEME: Final = "rethinkdb://"
DEFAULT_PORT: Final = 28015
EXAMPLE: Final = "rethinkdb://admin@db1:28015,db2:28015"
_SERVER: Final = re.compile(r"(?P<host>\[[0-9A-Fa-f:.]+\]|[^\s:/@,\[\]]+)(:(?P<port>[0-9]{1,5}))?")


class SourceAddress(NamedTuple):
    """A cluster's servers, any of which will do, and the user to log in as."""

    user: str
    servers: tuple[tuple[str, int], ...]


def parse_address(text: str) -> SourceAddress:
    """The address in a URL. Raises BadSetting."""
    if not text.startswith(SCHEME):
        raise BadSetting(f"{text!r} is no address of a source.", f"An address looks like {EXAMPLE}.")
    user, at, places = text.removeprefix(SCHEME).removesuffix("/").rpartition("@")
    if ":" in user:
        raise BadSetting("The address of a source may not hold a password.", "Put the password into a file.")
    servers = []
    for place in places.split(","):
        found = _SERVER.fullmatch(place.strip())
        port = int(found["port"] or DEFAULT_PORT) if found else 0
        if found is None or not 0 < port < 1 << 16:
            raise BadSetting(f"{place!r} in the address of a source is no HOST:PORT.", f"An address is {EXAMPLE}.")
        servers.append((found["host"].strip("[]"), port))
    if at and not user:
        raise BadSetting("The address of a source has no user before the @.", f"An address looks like {EXAMPLE}.")
    return SourceAddress(user or "admin", tuple(servers))


def replication_origin(text: str) -> Origin:
    """Who writes the rows that follow the source at this address, as the log says it."""
    host = parse_address(text).servers[0][0]
    return Origin("", host, f"copied from {text}")
