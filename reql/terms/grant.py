"""The `grant` term: sets a user's permissions globally, on a database or on a table (auth/grant.cc)."""

from __future__ import annotations

from typing import Any

from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.reql.env import Env
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import convert_argument
from rewinddb.reql.permissions import ADMIN, SYSTEM_DB, SYSTEM_DB_UUID, apply_grant, scope_at, with_scope
from rewinddb.reql.registry import NEVER, term
from rewinddb.reql.terms.select import find_table
from rewinddb.reql.traits import ADMINISTERS
from rewinddb.reql.values import Db, as_datum, as_string, as_table


@term(Term.GRANT, "grant", "2..3", determinism=NEVER, traits=ADMINISTERS)
def grant(env: Env, *arguments: Any) -> dict[str, Any]:
    """Grants, denies or unsets permissions. Those not mentioned are unchanged."""
    user = convert_argument(as_string, env, arguments[-2], len(arguments) - 2)
    wanted = as_datum(env, arguments[-1])
    target: tuple[str, ...] = ()
    if len(arguments) == 3:
        scope = arguments[0]
        if isinstance(scope, Db):
            target = (scope.uuid,)
        else:
            table = convert_argument(as_table, env, scope, 0)
            target = (table.db.uuid, table.source.uuid)
    if user == ADMIN:
        raise ReqlOpFailedError(f"The permissions of the user `{user}` can't be modified.")
    _require_grant_permission(env)

    def change(catalog: Catalog, unused: Any) -> tuple[list[Any], tuple[Any, Any]]:
        document = catalog.documents("users").get(user)
        if document is None:
            raise ReqlOpFailedError(f"User `{user}` not found.")
        granted = document.get("permissions", {})
        old = scope_at(granted, target)
        new = apply_grant(old, wanted, not target)
        if new == old:
            return [], (old, new)
        document = {**document, "permissions": with_scope(granted, target, new)}
        return [(int(Kind.PUT_SYSTEM), "users", user, document)], (old, new)

    old, new = env.data.change_catalog(change, env.query)
    return {"granted": 1, "permissions_changes": [{"old_val": old or None, "new_val": new or None}]}


def _require_grant_permission(env: Env) -> None:
    """Granting requires read and write permission on the `permissions` table."""
    if env.permissions is not None:
        uuid = find_table(env, Db(SYSTEM_DB, SYSTEM_DB_UUID), "permissions").source.uuid
        env.permissions.require("read", SYSTEM_DB_UUID, uuid)
        env.permissions.require("write", SYSTEM_DB_UUID, uuid)
