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
from rewinddb.proxy.reql.dropped_rights import (
    DROPPED,
    Place,
    heir_record,
    is_denied,
    is_known,
    may_in_past,
    returning,
    rights_now,
)
from rewinddb.proxy.reql.permissions import ADMIN, LOCAL, USERS, Rights, scope_at, with_scope


@dataclass(frozen=True, slots=True)
class Copied:
    """A restored table (its display name, database UUID and table UUID) and its original."""

    original: Place
    name: str
    database: str
    table: str

    @property
    def original_name(self) -> str:
        return f"{self.original.database_name}.{self.original.table_name}"


def grants_on(
    catalog: Catalog, copies: Iterable[Copied], replaced: Mapping[str, str]
) -> tuple[list[Effect], list[str]]:
    """Returns the effects that set the permissions on restored tables, and the warnings of `opened_by`.

    `replaced` maps the UUID of each replaced table to that of its replacement.
    """
    copies = list(copies)
    effects: list[Effect] = []
    told: list[str] = []
    old_of = {new: old for old, new in replaced.items()}
    for user, document in _others(catalog):
        granted = before = document.get("permissions", {})
        for copy in copies:
            granted = _granted_on(catalog, user, granted, copy, old_of.get(copy.table))
        if granted != before:
            effects.append((int(Kind.PUT_SYSTEM), USERS, user, {**document, "permissions": granted}))
        told += _opened(catalog, user, Rights(granted), copies)
    effects += [(int(Kind.PUT_SYSTEM), DROPPED, old, heir_record(catalog, new)) for old, new in replaced.items()]
    known = catalog.documents(DROPPED)
    effects += [(int(Kind.DELETE_SYSTEM), DROPPED, copy.table) for copy in copies if copy.table in known]
    return effects, told


def _granted_on(catalog: Catalog, user: str, granted: dict[str, Any], copy: Copied, old: str | None) -> dict[str, Any]:
    """Returns a user's grants, updated for one restored table. `old` is the table that it replaces."""
    target = ("", copy.table)
    if old is not None:
        scope = scope_at(granted, ("", old))
    elif copy.table == copy.original.table:
        rights = Rights(granted)
        scope = returning(catalog, user, copy.table, lambda right: rights.denies(right, copy.database, ""))
    else:
        scope = {}
    now = Rights(with_scope(granted, target, scope))
    denied = {
        right: False
        for right in LOCAL
        if now.has(right, copy.database, copy.table) and is_denied(catalog, user, right, copy.original)
    }
    return with_scope(granted, target, {**scope, **denied})


def opened_by(catalog: Catalog, copies: Iterable[Copied]) -> list[str]:
    """Returns a warning for each user who can read a copy but not its original."""
    copies = list(copies)
    return [text for user, _ in _others(catalog) for text in _opened(catalog, user, rights_now(catalog, user), copies)]


def _opened(catalog: Catalog, user: str, rights: Rights, copies: Iterable[Copied]) -> Iterator[str]:
    """`rights` are the user's new permissions; the catalog has the previous ones."""
    for copy in copies:
        if (
            is_known(catalog, copy.original)
            and rights.has("read", copy.database, copy.table)
            and not may_in_past(catalog, user, "read", copy.original, with_former=True)
        ):
            original = "the older table of that name" if copy.name == copy.original_name else copy.original_name
            yield f"User `{user}` may read {copy.name}, but not {original}, where its rows come from."


def _others(catalog: Catalog) -> Iterator[tuple[str, dict[str, Any]]]:
    return ((user, document) for user, document in catalog.documents(USERS).items() if user != ADMIN)
