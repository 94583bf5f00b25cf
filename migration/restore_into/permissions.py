"""Reads the permissions on another server, to name a missing one before anything is written there."""

from collections.abc import Iterable

from rewinddb.dump.driver_client import DriverSession, PermissionDenied, r
from rewinddb.migration.cutover.worker.inventory import grants_by_user, is_granted
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.reql.context.permissions import ADMIN

Need = tuple[str, ...]
"""A permission, followed by the name of a database and that of a table unless its scope is wider."""


def row_needs(name: TableName, has_hook: bool) -> list[Need]:
    """Returns the permissions for repairing a table's rows. Bypassing its write hook also requires `config`."""
    needed = ("read", "write", "config") if has_hook else ("read", "write")
    return [(permission, name.database, str(name.table)) for permission in needed]


def missing_permissions(session: DriverSession, needs: Iterable[Need]) -> list[Need]:
    """Returns the permissions among `needs` that the session's user lacks."""
    user = session.target.user
    if user == ADMIN:
        return []
    try:
        rows = session.run("list permissions", r.db(SYSTEM_DATABASE).table("permissions").filter({"user": user}))
    except PermissionDenied:
        return [("read", SYSTEM_DATABASE, "permissions")]
    grants = grants_by_user(rows).get(user, {})
    return [need for need in dict.fromkeys(needs) if not is_granted(grants, need[0], ".".join(need[1:]))]


def require_permissions(session: DriverSession, needs: Iterable[Need]) -> None:
    """Raises ToolFailed, with a list of what to grant, if the session's user lacks any of these permissions."""
    if missing := missing_permissions(session, needs):
        listed = ", ".join(f"`{permission}` on {'.'.join(scope) or 'all databases'}" for permission, *scope in missing)
        raise ToolFailed(
            f"Nothing was written: the source's user `{session.target.user}` lacks {listed}.",
            "Grant that in the cluster, or replicate as another user.",
        )
