"""Names the users and grants that a restore into a rebuilt cluster leaves to its operator.

A restore creates no user, and sets grants only on the databases and tables that it creates.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from rewinddb.dump.driver_client import DriverSession, PermissionDenied, r
from rewinddb.migration.replication.documents import Placement
from rewinddb.migration.restore_into.target_tables import TableAtTarget
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.reql.context.permissions import ADMIN


class _Grant(NamedTuple):
    """A former grant. `scope` has the IDs of its object at the destination, or is None if the restore creates that."""

    user: str
    label: str
    scope: tuple[str, ...] | None
    permissions: dict[str, bool]
    query: str


def account_notices(
    session: DriverSession, tables: Sequence[tuple[TableAtTarget, TableName]], table_ids: Mapping[TableName, str]
) -> Iterator[str]:
    """Compares the recorded accounts with the destination's, whose tables have `table_ids`. Raises ToolFailed.

    A table that still exists there keeps its grants, and needs no check.
    """
    placed = [
        (past.placement, past.name, name)
        for past, name in tables
        if past.placement is not None and past.placement.id != table_ids.get(name)
    ]
    if not placed:
        return
    accounts, system = placed[0][0].accounts, r.db(SYSTEM_DATABASE)
    if placed[0][0].grants is None:
        yield "The former users and grants are unknown, because replication was not permitted to read them."
        return
    if accounts is not None and not accounts.users:
        return
    try:
        users = set(session.run("", system.table("users")["id"]))
        present = {tuple(row["id"]): row["permissions"] for row in session.run("", system.table("permissions"))}
        database_ids = {row["name"]: row["id"] for row in session.run("", system.table("db_config"))}
    except PermissionDenied as error:
        yield f"The users and grants of the destination cannot be checked: {error}"
        return
    found = (one for table in placed for one in _object_grants(*table, database_ids, table_ids))
    grants = list({one[:2]: one for one in found}.values())
    needed = {one.user for one in grants}
    if accounts is not None and {one.id for one, _, _ in placed}.isdisjoint(table_ids.values()):  # it is no mere copy
        needed.update(accounts.users)
        grants += [_outer_grant(user, *one) for user, many in accounts.users.items() for one in many or ()]
        if unknown := [f"`{user}`" for user, many in accounts.users.items() if many is None]:
            yield f"The global grants of {', '.join(unknown)} were not recorded, and are not restored."
    for user in sorted(needed - users - {ADMIN}):
        labels = ", ".join(one.label for one in grants if one.user == user and one.scope is None)
        when = f" before the restore, or it will lack its grants and denials on {labels}" if labels else ""
        yield f"The user `{user}` is missing. Create it with its password{when}."
    for one in grants:
        if one.scope is not None and present.get((one.user, *one.scope)) != one.permissions:
            yield f"The permissions of `{one.user}` on {one.label} are not restored. To set them, run `{one.query}`."


def _object_grants(
    placement: Placement,
    former: TableName,
    name: TableName,
    database_ids: Mapping[str, str],
    table_ids: Mapping[TableName, str],
) -> Iterator[_Grant]:
    database, database_id = f"r.db({json.dumps(name.database)})", database_ids.get(name.database)
    if database_id is None or former.database == name.database:
        for user, granted in (placement.database_grants or {}).items():
            scope = None if database_id is None else (database_id,)
            yield _Grant(user, name.database, scope, granted, grant_query(database, user, granted))
    for user, granted in (placement.grants or {}).items():
        query = grant_query(f"{database}.table({json.dumps(name.table)})", user, granted)
        ids = (database_id, table_ids[name]) if database_id and name in table_ids else None
        yield _Grant(user, str(name), ids, granted, query)


def _outer_grant(user: str, scope: tuple[str, ...], granted: dict[str, bool]) -> _Grant:
    """The system database and its tables have the same IDs in every cluster."""
    if not scope:
        return _Grant(user, "the whole cluster", scope, granted, grant_query("r", user, granted))
    row = f'{{"id": {json.dumps([user, *scope])}, "permissions": {_literal(granted)}}}'
    query = f'r.db("{SYSTEM_DATABASE}").table("permissions").insert({row}, conflict="replace")'
    return _Grant(user, "a system table" if scope[1:] else "the system database", scope, granted, query)


def grant_query(scope: str, user: str, granted: Mapping[str, bool | None]) -> str:
    return f"{scope}.grant({json.dumps(user, ensure_ascii=False)}, {_literal(granted)})"


def _literal(granted: Mapping[str, bool | None]) -> str:
    return "{" + ", ".join(f"{json.dumps(name)}: {value}" for name, value in sorted(granted.items())) + "}"
