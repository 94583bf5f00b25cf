"""The source's users here, with their permissions on what is copied.

Passwords cannot be read. So a copied user cannot log in until somebody sets a password here: a user without one could
be anybody.

One rule: nobody gets rights here on anything but copies. What is granted on all of the source's databases is granted on
each copied one, and grants on the system tables are not copied. A user that this server already had stays as it is.
A cutover replaces these grants with exact copies (`cut_over.accounts`).
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from typing import Any

from rewinddb.migration.replication.schema import REPLICATED_USERS, replicated_tables
from rewinddb.model.catalog import Catalog, Database
from rewinddb.model.effect import Effect, Kind
from rewinddb.proxy.auth import DEFAULT_ITERATIONS, LOCKED, Credential
from rewinddb.reql.permissions import ADMIN, LOCAL, USERS, Scope

Row = dict[str, Any]


def user_effects(catalog: Catalog, source_id: str, told: Row) -> list[Effect]:
    """Makes the copied users what the source says.

    told: with `users`, {name: [[place, permissions], ...]}, or None for one that is not listed at the moment.
    """
    ours = {name for name, row in catalog.documents(REPLICATED_USERS).items() if row["source"] == source_id}
    documents = catalog.documents(USERS)
    effects: list[Effect] = []
    for name, grants in told["users"].items():
        old = documents.get(name)
        if grants is None or name == ADMIN or (old is not None and name not in ours):
            continue
        document = {**(old or locked_user()), "permissions": _permissions(catalog, source_id, told, grants)}
        if name not in ours:
            effects.append((int(Kind.PUT_SYSTEM), REPLICATED_USERS, name, {"source": source_id}))
        if document != old:
            effects.append((int(Kind.PUT_SYSTEM), USERS, name, document))
    for name in sorted(ours - told["users"].keys()):
        effects.append((int(Kind.DELETE_SYSTEM), REPLICATED_USERS, name))
        if name in documents:
            effects.append((int(Kind.DELETE_SYSTEM), USERS, name))
    return effects


def detach_users(catalog: Catalog, source_id: str) -> list[Effect]:
    """The effects that make copied users this server's own."""
    followed = catalog.documents(REPLICATED_USERS)
    return [
        (int(Kind.DELETE_SYSTEM), REPLICATED_USERS, name)
        for name, row in followed.items()
        if row["source"] == source_id
    ]


def locked_user() -> Row:
    """A user whom no password lets in: the keys are those of none."""
    keys = Credential(secrets.token_bytes(16), DEFAULT_ITERATIONS, secrets.token_bytes(32), secrets.token_bytes(32))
    return {**keys.to_document(), "has_password": True, LOCKED: True}


def _permissions(catalog: Catalog, source_id: str, told: Row, grants: Iterable[tuple[list[str], Scope]]) -> Row:
    """A user's grants at the source as those on the copies."""
    said = {tuple(place): _table_permissions(scope) for place, scope in grants}
    tables = {
        key: catalog.tables_by_uuid[document["table"]]
        for key, document in replicated_tables(catalog, source_id).items()
        if document["table"] in catalog.tables_by_uuid
    }
    databases: dict[str, Scope] = {}
    of_tables: dict[str, Scope] = {}
    for database in told["databases"]:
        here = catalog.databases.get(database["name"])
        if here is None:
            continue
        general = {**said.get((), {}), **said.get((database["id"],), {})}
        is_copy = _has_only_replicas(here, {table.uuid for table in tables.values()})
        if is_copy and general:
            databases[here.uuid] = general
        for key, table in tables.items():
            if table.database == here.uuid:
                scope = {**({} if is_copy else general), **said.get((database["id"], key), {})}
                if scope:
                    of_tables[table.uuid] = scope
    return {"databases": databases, "tables": of_tables}


def _has_only_replicas(database: Database, copies: set[str]) -> bool:
    """Whether a database holds copies only."""
    return all(table.uuid in copies for table in database.tables.values())


def _table_permissions(scope: Scope) -> Scope:
    return {name: value for name, value in scope.items() if name in LOCAL}
