"""Decides which users the source authenticates, because only it has their passwords.

These are the replicated users and, after a cutover, `admin`, so that clients keep their passwords. A user who has been
given a password here is always authenticated here.
"""

from collections.abc import Callable
from functools import lru_cache

from rewinddb.migration.replication.documents import SourceDocument, current_source
from rewinddb.migration.replication.ownership import ownership, replaced_source
from rewinddb.migration.replication.worker.address import parse_address
from rewinddb.migration.upstream.servers import UpstreamServers
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.text.user_paths import expand_home
from rewinddb.model.users import USERS
from rewinddb.proxy.delegated_login import AuthLink
from rewinddb.reql.context.permissions import ADMIN


def delegated_users(catalog: Catalog) -> list[str]:
    """Returns the users whom the source authenticates."""
    return sorted(name for name in USERS.all(catalog) if _is_delegated(catalog, name))


def _is_delegated(catalog: Catalog, user: str) -> bool:
    document = USERS.get(catalog, user)
    if document is None:
        return False
    if user == ADMIN:
        owner = ownership(catalog)
        return owner is not None and owner.admin_salt == document.salt
    return document.is_locked


class SourceLogins:
    """Implements `proxy.delegated_login.AuthServers` with the servers of the source."""

    def __init__(self, catalog: Callable[[], Catalog]) -> None:
        self._catalog = catalog
        self._servers = lru_cache(maxsize=1)(_source_servers)  # they remember which addresses have failed

    def have(self, user: str) -> bool:
        return _is_delegated(self._catalog(), user) and self._source() is not None

    def allows_local_fallback(self, user: str) -> bool:
        return user == ADMIN

    def is_trusted(self, user: str, salt: str) -> bool:
        """A server with an empty disk would admit anybody as `admin`. Its salt differs from the recorded one."""
        owner = ownership(self._catalog())
        return user != ADMIN or owner is None or owner.source_admin_salt in (None, salt)

    async def connect(self, make: Callable[[], AuthLink]) -> AuthLink:
        source = self._source()
        if source is None:
            raise RewindError("the source has been removed")
        return await self._servers(source.url, source.tls_ca_file).connect(make)

    def _source(self) -> SourceDocument | None:
        catalog = self._catalog()
        return current_source(catalog) or replaced_source(catalog)


def _source_servers(url: str, ca_file: str) -> UpstreamServers:
    return UpstreamServers(parse_address(url).servers, expand_home(ca_file), setting="tls_ca_file")
