"""Logins of users whose passwords only the source has: it checks them, and this server answers their queries.

Those are copied users, and `admin` once this cluster has taken the source's place: clients go on with the password that
they know. One rule: a user who was given a password here is never asked for the one at the source.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rewinddb.migration.replication.ownership import ownership, replaced_source
from rewinddb.migration.replication.schema import SOURCES
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.migration.upstream.servers import UpstreamServers
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.user_paths import expand_home
from rewinddb.proxy.auth import LOCKED
from rewinddb.proxy.delegated_login import AuthLink
from rewinddb.reql.permissions import ADMIN, USERS

Row = dict[str, Any]


def delegated_users(catalog: Catalog) -> list[str]:
    """The users who depend on the source."""
    return sorted(name for name in catalog.documents(USERS) if _is_delegated(catalog, name))


def _is_delegated(catalog: Catalog, user: str) -> bool:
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
        return _is_delegated(self._catalog(), user) and self._source() is not None

    def allows_local_fallback(self, user: str) -> bool:
        return user == ADMIN

    def is_trusted(self, user: str, salt: str) -> bool:
        """A server that starts with an empty disk has an `admin` without a password, and would admit anybody. It has
        another salt than the one that was recorded at the cutover."""
        recorded = (ownership(self._catalog()) or {}).get("source_admin_salt")
        return user != ADMIN or recorded in (None, salt)

    async def connect(self, make: Callable[[], AuthLink]) -> AuthLink:
        """Raises RewindError."""
        source = self._source()
        if source is None:
            raise RewindError("no server is followed any more")
        place = source["url"], source["tls_ca_file"]
        if place != self._place:
            ca_file = expand_home(source["tls_ca_file"])
            self._servers = UpstreamServers(parse_address(source["url"]).servers, ca_file, setting="tls_ca_file")
            self._place = place
        return await self._servers.connect(make)

    def _source(self) -> Row | None:
        catalog = self._catalog()
        return next(iter(catalog.documents(SOURCES).values()), None) or replaced_source(catalog)
