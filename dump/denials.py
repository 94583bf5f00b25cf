"""Keeps a server's users from reading rows of a restored archive that they cannot read in the original table."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from rewinddb.dump.cleanup import CreatedObjects
from rewinddb.dump.driver_client import DriverSession, PermissionDenied, r, table_configs
from rewinddb.dump.schema import TableLoadPlan
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, TableName

Grants = dict[str, dict[TableName | None, dict[str, bool]]]
"""By user, the permissions on each table or database, and under None those on the server."""


def new_readers(session: DriverSession, plans: Sequence[TableLoadPlan], *, force: bool) -> list[tuple[str, TableName]]:
    """Returns each user who could read a renamed table but cannot read its original, with the table.

    Raises ToolFailed if that table exists, since a denial would also hide the rows that it has.
    """
    renamed = [plan for plan in plans if plan.source != plan.target]
    if not renamed or not (grants := _present_grants(session)):
        return []
    databases = set(session.run("list dbs", r.db_list()))
    existing, found = table_configs(session), []
    for plan in (plan for plan in renamed if plan.source.database in databases):
        for user, scopes in grants.items():
            if _setting(scopes, plan.target).get("read") and not _setting(scopes, plan.source).get("read"):
                if force and plan.target in existing:
                    raise ToolFailed(
                        f"User `{user}` may read {plan.target}, but not {plan.source}, where the rows come from.",
                        "Choose another table, or change the permissions of that user first.",
                    )
                found.append((user, plan.target))
    return found


def deny_reading(
    session: DriverSession, readers: Iterable[tuple[str, TableName]], notify: Callable[[str], None]
) -> None:
    for user, name in readers:
        _deny(session, user, name, ["read"], notify)


def restore_denials(
    session: DriverSession,
    plans: Sequence[TableLoadPlan],
    created: CreatedObjects,
    archived: Iterable[Mapping[str, Any]],
    notify: Callable[[str], None],
) -> None:
    """Denies the server's users on each new table what the archive denies them on its original.

    A database that the server still has keeps its present permissions, so its archived denials apply only elsewhere.
    """
    then = _parse(archived)
    has_denials = any(False in scope.values() for scopes in then.values() for scope in scopes.values())
    present = _present_grants(session) if has_denials else {}
    for plan in (plan for plan in plans if plan.target in created.tables):
        is_same_database = plan.source.database == plan.target.database not in created.databases
        for user in sorted(then.keys() & present.keys()):
            scopes = {
                name: scope for name, scope in then[user].items() if name and (name.table or not is_same_database)
            }
            allowed = _setting(present[user], plan.target)
            denied = [
                name
                for name, value in _setting(scopes, plan.source).items()
                if not value and allowed.get(name, name == "history")
            ]
            if denied:
                _deny(session, user, plan.target, denied, notify)


def _deny(session: DriverSession, user: str, name: TableName, denied: list[str], notify: Callable[[str], None]) -> None:
    table = r.db(name.database).table(name.table)
    session.run(f"permissions of {user}", table.grant(user, dict.fromkeys(denied, False)))
    notify(f"NOTE: `{user}` is denied {', '.join(denied)} on {name}, as on its original.")


def _present_grants(session: DriverSession) -> Grants:
    """Returns nothing for a user who may not read the permissions, and so may not change them either."""
    try:
        return _parse(session.run("list permissions", r.db(SYSTEM_DATABASE).table("permissions").coerce_to("array")))
    except PermissionDenied:
        return {}


def _parse(rows: Iterable[Mapping[str, Any]]) -> Grants:
    grants: Grants = {}
    for row in rows:
        user, database, permissions = row.get("user"), row.get("database"), row.get("permissions")
        if isinstance(user, str) and user != "admin" and isinstance(permissions, dict):
            name = TableName(database, row.get("table")) if isinstance(database, str) else None
            grants.setdefault(user, {})[name] = permissions
    return grants


def _setting(scopes: Mapping[Any, dict[str, bool]], name: TableName) -> dict[str, bool]:
    """The narrowest scope that sets a permission wins."""
    return scopes.get(None, {}) | scopes.get(TableName(name.database), {}) | scopes.get(name, {})
