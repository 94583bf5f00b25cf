"""Sets the permissions on restored tables, which must not exceed those on the tables that they come from.

- A dropped table gets its grants back.
- A table that replaces another takes over its grants.
- What a user is denied on the original is denied on a copy, whatever its name and database.

If a user can still read restored rows but not their original, the restore reports it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.reql.historical_permissions import (
    DROPPED_GRANTS,
    HistoricalTable,
    current_grants,
    has_historical_permission,
    is_denied,
    is_known,
    restored_scope,
    successor_record,
)
from rewinddb.reql.permissions import ADMIN, LOCAL, USERS, UserGrants, scope_at, with_scope


@dataclass(frozen=True, slots=True)
class TableCopy:
    """A restored table (its display name, database UUID and table UUID) and its original."""

    original: HistoricalTable
    name: str
    database: str
    table: str

    @property
    def original_name(self) -> str:
        return f"{self.original.database_name}.{self.original.table_name}"


def grant_effects(
    catalog: Catalog, copies: Iterable[TableCopy], replaced: Mapping[str, str]
) -> tuple[list[Effect], list[str]]:
    """Returns the effects that set the permissions on restored tables, and the warnings of `exposure_warnings`.

    `replaced` maps the UUID of each replaced table to that of its replacement.
    """
    copies = list(copies)
    effects: list[Effect] = []
    result: list[str] = []
    old_of = {new: old for old, new in replaced.items()}
    for user, document in _non_admin_users(catalog):
        granted = before = document.get("permissions", {})
        for copy in copies:
            granted = _updated_grants(catalog, user, granted, copy, old_of.get(copy.table))
        if granted != before:
            effects.append((int(Kind.PUT_SYSTEM), USERS, user, {**document, "permissions": granted}))
        result += _user_warnings(catalog, user, UserGrants(granted), copies)
    effects += [
        (int(Kind.PUT_SYSTEM), DROPPED_GRANTS, old, successor_record(catalog, new)) for old, new in replaced.items()
    ]
    known = catalog.documents(DROPPED_GRANTS)
    effects += [(int(Kind.DELETE_SYSTEM), DROPPED_GRANTS, copy.table) for copy in copies if copy.table in known]
    return effects, result


def _updated_grants(
    catalog: Catalog, user: str, granted: dict[str, Any], copy: TableCopy, old: str | None
) -> dict[str, Any]:
    """Returns a user's grants, updated for one restored table. `old` is the table that it replaces."""
    target = ("", copy.table)
    if old is not None:
        scope = scope_at(granted, ("", old))
    elif copy.table == copy.original.table:
        permissions = UserGrants(granted)
        scope = restored_scope(
            catalog, user, copy.table, lambda permission: permissions.denies(permission, copy.database, "")
        )
    else:
        scope = {}
    now = UserGrants(with_scope(granted, target, scope))
    denied = {
        permission: False
        for permission in LOCAL
        if now.has(permission, copy.database, copy.table) and is_denied(catalog, user, permission, copy.original)
    }
    return with_scope(granted, target, {**scope, **denied})


def exposure_warnings(catalog: Catalog, copies: Iterable[TableCopy]) -> list[str]:
    """Returns a warning for each user who can read a copy but not its original."""
    copies = list(copies)
    return [
        text
        for user, _ in _non_admin_users(catalog)
        for text in _user_warnings(catalog, user, current_grants(catalog, user), copies)
    ]


def _user_warnings(catalog: Catalog, user: str, permissions: UserGrants, copies: Iterable[TableCopy]) -> Iterator[str]:
    """`permissions` are the user's new permissions; the catalog has the previous ones."""
    for copy in copies:
        if (
            is_known(catalog, copy.original)
            and permissions.has("read", copy.database, copy.table)
            and not has_historical_permission(catalog, user, "read", copy.original, include_dropped=True)
        ):
            original = "the older table of that name" if copy.name == copy.original_name else copy.original_name
            yield f"User `{user}` may read {copy.name}, but not {original}, where its rows come from."


def _non_admin_users(catalog: Catalog) -> Iterator[tuple[str, dict[str, Any]]]:
    return ((user, document) for user, document in catalog.documents(USERS).items() if user != ADMIN)
