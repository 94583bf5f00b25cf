"""Replicates the source's users, with their permissions on the replicas.

Passwords cannot be read, so a replicated user is locked here and authenticated by the source (`logins`).

A replicated user gets no permissions on anything but replicas: a global grant becomes a grant on each replicated
database, and grants on system tables are omitted. Local users are not changed, except locked ones, whom only the source
can admit. A cutover replaces these grants with exact copies (`cutover.accounts`).
"""

import secrets
from collections.abc import Iterable, Mapping

from rewinddb.migration.replication.documents import (
    ENDED_REPLICATION,
    ONLY_KEY,
    REPLICATED_USERS,
    ReplicatedUser,
    replicas,
)
from rewinddb.migration.replication.worker.messages import Grant, SourceCatalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.model.users import USERS, Scope, User, UserGrants, with_credential
from rewinddb.proxy.auth import DEFAULT_ITERATIONS, Credential
from rewinddb.reql.context.permissions import ADMIN, LOCAL


def user_effects(catalog: Catalog, source_id: str, source: SourceCatalog) -> list[Effect]:
    """Returns the effects that make the replicated users match the source's, if those are known."""
    if source.users is None:
        return []
    replicated, documents = REPLICATED_USERS.all(catalog), USERS.all(catalog)
    effects: list[Effect] = []
    for name, grants in source.users.items():
        old = documents.get(name)
        if grants is None or name == ADMIN or (old is not None and not old.is_locked and name not in replicated):
            continue
        document = replace(old or locked_user(), permissions=_permissions(catalog, source.databases, grants))
        if name not in replicated:
            effects.append(REPLICATED_USERS.put(catalog, name, ReplicatedUser(source=source_id)))
        if document != old:
            effects.append(USERS.put(catalog, name, document))
    ended = ENDED_REPLICATION.get(catalog, ONLY_KEY)
    inherited = {name for name in (ended.users if ended else ()) if name in documents and documents[name].is_locked}
    for name in sorted((replicated.keys() | inherited) - source.users.keys()):
        effects.append(REPLICATED_USERS.delete(name))
        if name in documents:
            effects.append(USERS.delete(name))
    return effects


def locked_user(user: User | None = None) -> User:
    """Returns `user`, or a new user, with random keys, which no password matches."""
    keys = Credential(secrets.token_bytes(16), DEFAULT_ITERATIONS, secrets.token_bytes(32), secrets.token_bytes(32))
    return replace(with_credential(user, keys.to_document()), is_locked=True)


def _permissions(catalog: Catalog, source_databases: Mapping[str, str], grants: Iterable[Grant]) -> UserGrants:
    """Translates a user's grants at the source to grants on the replicas."""
    by_scope: dict[tuple[str, ...], Scope] = {
        scope: {name: granted[name] for name in LOCAL if name in granted} for scope, granted in grants
    }
    source_ids = {table.uuid: key for key, table in replicas(catalog).items()}
    databases: dict[str, Scope] = {}
    tables: dict[str, Scope] = {}
    for database_id, name in source_databases.items():
        if (database := catalog.databases.get(name)) is None:
            continue
        inherited = {**by_scope.get((), {}), **by_scope.get((database_id,), {})}
        if inherited and all(table.uuid in source_ids for table in database.tables.values()):
            databases[database.uuid], inherited = inherited, {}
        for uuid in source_ids.keys() & {table.uuid for table in database.tables.values()}:
            if granted := {**inherited, **by_scope.get((database_id, source_ids[uuid]), {})}:
                tables[uuid] = granted
    return UserGrants(databases=databases, tables=tables)
