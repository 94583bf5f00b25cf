"""Records the shards, users and grants of the source, so that a restore can recreate a table there as it was.

A replica holds the rows and indexes of a table, but neither its layout nor the source's own grants. Those are stored as
system documents, and so are part of every backup. `restore_into/placement` applies them.
"""

from collections.abc import Iterator

from rewinddb.migration.replication.documents import (
    ACCOUNTS,
    ONLY_KEY,
    PLACEMENTS,
    Placement,
    SourceAccounts,
    UserPermissions,
    replicas,
)
from rewinddb.migration.replication.worker.messages import SourceCatalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import Effect
from rewinddb.reql.context.permissions import ADMIN


def placement_effects(catalog: Catalog, source: SourceCatalog) -> Iterator[Effect]:
    """Yields the effects that update the recorded shards and grants of each replicated table.

    A table or a user that the source does not describe now keeps what was recorded.
    """
    local, database_ids = replicas(catalog), {name: key for key, name in source.databases.items()}
    by_scope: dict[tuple[str, ...], UserPermissions] = {}
    for user, grants in (source.users or {}).items():
        for scope, permissions in grants or ():
            by_scope.setdefault(scope, {})[user] = permissions
    unlisted = {user for user, grants in (source.users or {}).items() if grants is None}

    def grants_on(recorded: UserPermissions | None, *scope: str) -> UserPermissions | None:
        if source.users is None:
            return recorded
        return {user: one for user, one in (recorded or {}).items() if user in unlisted} | by_scope.get(scope, {})

    for schema in source.tables:
        if schema.id not in local:
            continue
        key, database_id = str(local[schema.id].table_id), database_ids[schema.db]
        stored = PLACEMENTS.get(catalog, key)
        old = stored or Placement(id=schema.id)
        placement = replace(
            old,
            shards=source.layouts.get(schema.id, []),
            servers=source.servers.get(schema.id, []),
            grants=grants_on(old.grants, database_id, schema.id),
            database_grants=grants_on(old.database_grants, database_id),
        )
        if placement != stored:
            yield PLACEMENTS.put(catalog, key, placement)


def account_effects(catalog: Catalog, source: SourceCatalog) -> Iterator[Effect]:
    """Records the users, and the grants that belong to no ordinary database."""
    if source.users is None:
        return
    stored = ACCOUNTS.get(catalog, ONLY_KEY)
    known, ordinary = {} if stored is None else stored.users, {*source.all_databases, *source.unlisted_databases}
    users = {
        user: known.get(user) if grants is None else [one for one in grants if ordinary.isdisjoint(one[0])]
        for user, grants in source.users.items()
        if user != ADMIN
    }
    if users != known:
        yield ACCOUNTS.put(catalog, ONLY_KEY, SourceAccounts(users=users))
