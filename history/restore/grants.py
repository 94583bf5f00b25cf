"""Sets the permissions on restored tables, which must not exceed those on the tables that they come from.

- A dropped table gets its grants back.
- A table that replaces another takes over its grants.
- What a user is denied on the original is denied on a copy, whatever its name and database.
- A user who cannot read the original is denied `read` on the copy.

Single rows go into a table that has other rows too, where a denial would be wrong. That is refused instead.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import Effect
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.users import HISTORY, USERS, Scope, User, UserGrants
from rewinddb.reql.context.historical_permissions import (
    DROPPED_GRANTS,
    HistoricalTable,
    deciding_uuids,
    has_historical_permission,
    is_denied,
    is_known,
    restored_scope,
    successor_effect,
)
from rewinddb.reql.context.permissions import ADMIN, LOCAL


class TableCopy(Struct, frozen=True):
    """A restored table (its display name, database UUID and table UUID) and its original."""

    original: HistoricalTable
    name: str
    database: str
    table: str

    @property
    def original_name(self) -> str:
        return f"{self.original.database_name}.{self.original.table_name}"


def grant_effects(
    catalog: Catalog, copies: Iterable[TableCopy], replaced: Mapping[str, str], maybe_yield: MaybeYield = never_yield
) -> list[Effect]:
    """Returns the effects that set the permissions on restored tables.

    `replaced` maps the UUID of each replaced table to that of its replacement.
    """
    copies = list(copies)
    effects: list[Effect] = []
    old_of = {new: old for old, new in replaced.items()}
    for user, document, concerned in _concerned_users(catalog, copies, old_of, maybe_yield):
        before, tables = document.permissions, document.permissions.tables.copy()
        for copy in paced(concerned, maybe_yield):
            if scope := _scope_on(catalog, user, before, copy, old_of.get(copy.table)):
                tables[copy.table] = scope
            else:
                tables.pop(copy.table, None)
        grants = replace(before, tables=tables)
        if grants != before:
            effects.append(USERS.put(catalog, user, replace(document, permissions=grants)))
        maybe_yield()
    effects += [successor_effect(catalog, old, new) for old, new in paced(replaced.items(), maybe_yield)]
    effects += [DROPPED_GRANTS.delete(copy.table) for copy in copies if DROPPED_GRANTS.get(catalog, copy.table)]
    return effects


def _concerned_users(
    catalog: Catalog, copies: Iterable[TableCopy], old_of: Mapping[str, str], maybe_yield: MaybeYield
) -> Iterator[tuple[str, User, list[TableCopy]]]:
    """Yields users with the copies that their grants concern. Global ones apply alike to a copy and its original."""
    users = dict(_non_admin_users(catalog))
    holders: defaultdict[str, list[str]] = defaultdict(list)
    for user, document in paced(users.items(), maybe_yield):
        for uuid in (*document.permissions.databases, *document.permissions.tables):
            holders[uuid].append(user)
    concerned: defaultdict[str, list[TableCopy]] = defaultdict(list)
    for copy in paced(copies, maybe_yield):
        names: set[str] = set()
        for uuid in (*deciding_uuids(catalog, copy.original), copy.database, copy.table, old_of.get(copy.table, "")):
            record = DROPPED_GRANTS.get(catalog, uuid)
            names.update(holders.get(uuid, ()), (record and record.users) or ())
        for user in names:
            concerned[user].append(copy)
    return ((user, document, concerned[user]) for user, document in users.items() if user in concerned)


def _scope_on(catalog: Catalog, user: str, grants: UserGrants, copy: TableCopy, old: str | None) -> Scope:
    """Returns a user's grants and denials on one restored table. `old` is the table that it replaces."""
    if old is not None:
        scope = grants.scope_at(("", old))
    elif copy.table == copy.original.table:
        scope = restored_scope(
            catalog, user, copy.table, lambda permission: grants.denies(permission, copy.database, "")
        )
    else:
        scope = {}
    now = replace(grants, tables={copy.table: scope})
    denied = {
        permission: False
        for permission in (*LOCAL, HISTORY)
        if now.has(permission, copy.database, copy.table) and is_denied(catalog, user, permission, copy.original)
    }
    if _is_exposed(catalog, user, now, copy):
        denied["read"] = False
    return {**scope, **denied}


def refuse_exposure(catalog: Catalog, copy: TableCopy) -> None:
    """Raises BadSetting if a user can read the existing table `copy`, but not the original of its new rows."""
    for user, document in _non_admin_users(catalog):
        if _is_exposed(catalog, user, document.permissions, copy):
            original = "the older table of that name" if copy.name == copy.original_name else copy.original_name
            raise BadSetting(
                f"User `{user}` may read {copy.name}, but not {original}, where the rows come from.",
                "Choose another table, or change the permissions of that user first.",
            )


def _is_exposed(catalog: Catalog, user: str, grants: UserGrants, copy: TableCopy) -> bool:
    """`grants` are the user's new permissions; the catalog has the previous ones."""
    return (
        is_known(catalog, copy.original)
        and grants.has("read", copy.database, copy.table)
        and not has_historical_permission(catalog, user, "read", copy.original, include_dropped=True)
    )


def _non_admin_users(catalog: Catalog) -> Iterator[tuple[str, User]]:
    return ((user, document) for user, document in USERS.all(catalog).items() if user != ADMIN)
