"""Gives a branch the present users, passwords and grants of its server, so that a copy opens no more than the server.

A branch is writable, and a rehearsal may add users or change grants there. So the branch records what it last took
from the server, and takes a user's password or grants again only when the server's have changed.
"""

import hmac
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from typing import Final

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.log.effect import Effect, decode
from rewinddb.model.users import HISTORY, USERS, StoredCredential, User, UserGrants, with_credential
from rewinddb.proxy.auth import make_credential
from rewinddb.reql.context.historical_permissions import (
    HistoricalTable,
    first_readable_index,
    has_historical_permission,
)
from rewinddb.reql.context.permissions import ADMIN

PASSWORD_BYTES: Final = 12
RECORD_KEY: Final = "server"


class ServerAccounts(msgspec.Struct, frozen=True):
    """What a branch needs to follow its server.

    Attributes:
        catalog: see `table_successors.access_catalog`.
        credential: that of `admin` in a branch that has its own passwords.
    """

    catalog: bytes
    credential: StoredCredential | None


class Inheritance(Document, frozen=True, kw_only=True):
    """What a branch has taken from its server.

    Attributes:
        log_index: the server's entry whose state the branch began with.
        is_past: whether that state was requested by a recovery target.
        logins, grants: by user, the version of the password, and the permissions.
    """

    log_index: int
    is_past: bool
    logins: dict[str, str] = {}
    grants: dict[str, UserGrants] = {}


INHERITANCE: Final = Collection("inherited_accounts", Inheritance)


def branch_password(credential: StoredCredential, user: str) -> str:
    """Returns the password of a user other than `admin`. It reveals nothing about any other password."""
    digest = hmac.digest(credential.server_key.encode(), user.encode(), "sha256")
    return urlsafe_b64encode(digest[:PASSWORD_BYTES]).decode()


def with_branch_password(name: str, user: User, credential: StoredCredential | None) -> User:
    if credential is None or not (user.has_password or name == ADMIN):
        return user
    own = credential if name == ADMIN else make_credential(branch_password(credential, name)).to_document()
    return with_credential(user, own)


def account_effects(copy: Catalog, server: ServerAccounts, start: Inheritance | None = None) -> Iterator[Effect]:
    """Yields the effects that bring a branch's users up to date. With `start`, it is a new copy of the server."""
    today = Catalog()
    for effect in decode(server.catalog).effects:
        today.apply(effect)
    users, present = USERS.all(today), USERS.all(copy)
    stored = INHERITANCE.get(copy, RECORD_KEY)
    # A branch without a record is from before there were any, so all its users may be its own, and stay as they are.
    record = start or stored or Inheritance(log_index=1 << 62, is_past=False)
    logins = {name: _login_version(name, user, server.credential) for name, user in users.items()}
    grants = {name: _grants(copy, today, name, user, record) for name, user in users.items()}
    yield from map(USERS.delete, sorted((present.keys() if start else record.logins.keys()) - users.keys() - {ADMIN}))
    for name, user in users.items() if start or stored else ():
        new = old = present.get(name)
        if logins[name] != record.logins.get(name):
            new = replace(with_branch_password(name, user, server.credential), permissions=grants[name], read_since={})
            if old is not None and not start and old.incarnation == new.incarnation:
                new = replace(new, permissions=old.permissions)
        if new is not None and grants[name] != record.grants.get(name):
            new = replace(new, permissions=grants[name])
        if new is not None and new != old:
            yield USERS.put(copy, name, new)
    if (updated := replace(record, logins=logins, grants=grants)) != stored:
        yield INHERITANCE.put(copy, RECORD_KEY, updated)


def _login_version(name: str, user: User, credential: StoredCredential | None) -> str:
    is_replaced = credential is not None and (user.has_password or name == ADMIN)
    return f"{user.incarnation} {'replaced' if is_replaced else user.salt} {user.is_locked}"


def _grants(copy: Catalog, today: Catalog, name: str, user: User, record: Inheritance) -> UserGrants:
    """Returns a user's present grants, with `read` on each table only if the server would show those rows."""
    grants, tables = user.permissions, dict(user.permissions.tables)
    for table in copy.tables.values() if name != ADMIN else ():
        past = HistoricalTable(table.database, copy.database_name(table), table.uuid, table.name)
        needed = ("read", HISTORY) if record.is_past else ("read",)
        may_read = all(has_historical_permission(today, name, permission, past) for permission in needed)
        may_read = may_read and first_readable_index(today, name, past) <= record.log_index
        if may_read != grants.has("read", table.database, table.uuid):
            tables[table.uuid] = {**tables.get(table.uuid, {}), "read": may_read}
    return replace(grants, tables=tables)
