"""Applies the log's changes of users and permissions to the source.

The log holds only the keys of a password, and RethinkDB accepts only the password itself. The leader therefore passes
each new password to this process in memory. Where that did not happen, the user gets a random password at the source,
so that the former one does not become valid again, and the comparison before a rollback reports it.
"""

import secrets
from collections.abc import Mapping
from typing import Final

from rewinddb.dump.driver_client import r
from rewinddb.migration.cutover.worker.inventory import EVERYTHING, Grants, grants_by_user
from rewinddb.migration.cutover.worker.schema_replay import SchemaReplay
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import PutSystem, SystemEffect
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.model.selection import SYSTEM_DATABASE
from rewinddb.model.users import HISTORY, USERS, User, UserGrants

_USERS: Final = r.db(SYSTEM_DATABASE).table("users")
_PERMISSIONS: Final = r.db(SYSTEM_DATABASE).table("permissions")


def is_user_change(effect: Effect) -> bool:
    return (change := SystemEffect.of(effect)) is not None and change.collection == USERS.name


def apply_user_change(replay: SchemaReplay, effect: Effect, passwords: Mapping[str, str]) -> None:
    """`passwords` are by salt. Raises ToolFailed.

    The user that this process logs in as is never changed, because that would end the replication.
    """
    [change] = SystemEffect.among([effect])
    name = change.key
    if name == replay.user or not replay.may_write("users", "permissions"):
        return
    replay.is_changed = True
    if not isinstance(change, PutSystem):
        replay.run(f"delete user {name}", _USERS.get_all(name).delete())
        replay.state.passwords.pop(name, None)
        return
    user = USERS.decode(change.document)
    _put_password(replay, name, user, passwords)
    if name != "admin" and replay.run(f"find user {name}", _USERS.get(name)) is not None:
        _put_grants(replay, name, _desired_grants(replay, user.permissions))


def _put_password(replay: SchemaReplay, name: str, user: User, passwords: Mapping[str, str]) -> None:
    shared, salt = replay.state.passwords, user.salt
    if shared.get(name) == salt:
        return
    password = passwords.get(salt) if user.has_password else ""
    if password is None and name == "admin":  # a random one would lock the operator out
        return
    row = {"id": name, "password": secrets.token_hex(32) if password is None else password or False}
    replay.run(f"set the password of {name}", _USERS.insert(row, conflict="update"))
    if password is None:
        shared.pop(name, None)
    else:
        shared[name] = salt


def _desired_grants(replay: SchemaReplay, permissions: UserGrants) -> Grants:
    """A user's permissions under the names of the source, without those on objects that it does not have."""
    local = replay.local
    grants: Grants = {EVERYTHING: permissions.global_scope}
    for uuid, scope in permissions.databases.items():
        if uuid in local.system:
            grants[local.system[uuid]] = scope
        elif (uuid in local.databases or uuid in replay.state.databases) and not uuid.startswith(SCRATCH_UUID):
            grants[replay.database(uuid)] = scope
    for uuid, scope in permissions.tables.items():
        if uuid in local.system:
            grants[local.system[uuid]] = scope
        elif uuid in local.tables and (table := replay.table(local.tables[uuid])) is not None:
            grants[table.label] = scope
    return grants


def _put_grants(replay: SchemaReplay, name: str, desired: Grants) -> None:
    present = grants_by_user(replay.run(f"read permissions of {name}", _PERMISSIONS.filter({"user": name}))).get(
        name, {}
    )
    for scope in sorted({*present, *desired}, key=len, reverse=True):  # a denial comes before the grant that it limits
        old = present.get(scope, {})
        new = {one: setting for one, setting in desired.get(scope, {}).items() if one != HISTORY}  # unknown there
        if old != new:
            database, _, table = scope.partition(".")
            on = r.db(database).table(table) if table else r.db(database) if database else r
            replay.run(f"grant to {name} on {scope or 'everything'}", on.grant(name, {**dict.fromkeys(old), **new}))
