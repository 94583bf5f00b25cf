"""Logins of users whose passwords only the source has: it checks them, and this server answers their queries.

Those are copied users, and `admin` once this cluster has taken the source's place: clients go on with the password that
they know. One rule: a user who was given a password here is never asked for the one at the source.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rewinddb.backup.following.address import parse_address
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.file_names import with_home
from rewinddb.proxy.auth import LOCKED
from rewinddb.proxy.reql.permissions import ADMIN, USERS
from rewinddb.proxy.upstream.passed_login import Link
from rewinddb.proxy.upstream.servers import UpstreamServers
from rewinddb.server.following.ownership import other_owner, ownership
from rewinddb.server.following.schema import SOURCES

Row = dict[str, Any]


def without_password(catalog: Catalog) -> list[str]:
    """The users who depend on the source."""
    return sorted(name for name in catalog.documents(USERS) if _is_elsewhere(catalog, name))


def _is_elsewhere(catalog: Catalog, user: str) -> bool:
    document = catalog.documents(USERS).get(user)
    if document is None:
        return False
    if user == ADMIN:
        now = ownership(catalog)
        return now is not None and now.get("admin_salt") == document["salt"]
    return bool(document.get(LOCKED))


class SourceLogins:
    """The servers of the source that is followed, as `proxy.upstream.passed_login` asks them."""

    def __init__(self, catalog: Callable[[], Catalog]) -> None:
        self._catalog = catalog
        self._place: tuple[str, str] | None = None  # of these servers:
        self._servers: UpstreamServers

    def have(self, user: str) -> bool:
        return _is_elsewhere(self._catalog(), user) and self._source() is not None

    def may_do_without(self, user: str) -> bool:
        return user == ADMIN

    def is_trusted(self, user: str, salt: str) -> bool:
        """A server that starts with an empty disk has an `admin` without a password, and would admit anybody. It has
        another salt than the one that was recorded at the cutover."""
        recorded = (ownership(self._catalog()) or {}).get("source_admin_salt")
        return user != ADMIN or recorded in (None, salt)

    async def connect(self, make: Callable[[], Link]) -> Link:
        """Raises RewindError."""
        source = self._source()
        if source is None:
            raise RewindError("no server is followed any more")
        place = source["url"], source["tls_ca_file"]
        if place != self._place:
            ca_file = with_home(source["tls_ca_file"])
            self._servers = UpstreamServers(parse_address(source["url"]).servers, ca_file, setting="tls_ca_file")
            self._place = place
        return await self._servers.connect(make)

    def _source(self) -> Row | None:
        catalog = self._catalog()
        return next(iter(catalog.documents(SOURCES).values()), None) or other_owner(catalog)
