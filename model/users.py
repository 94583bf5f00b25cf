"""Users as the catalog stores them: password verifiers, limits and grants.

A permission is granted, denied or unset at three scopes: table, database and global. The narrowest scope that sets it
wins, and the default is to deny, except for HISTORY. The system database does not inherit from the global scope. Grants
do not apply to the tables that a restore is still building (`scratch_databases`).
"""

from typing import Final

import msgspec

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.scratch_databases import SCRATCH_UUID

SYSTEM_DB_UUID: Final = "b99b9572-8e53-5fef-9a2b-5e6aba3edf1c"
HISTORY: Final = "history"  # the permission that reading the past requires in addition to `read`

Scope = dict[str, bool]
"""Whether each permission is granted or denied. An unset one is absent."""
Target = tuple[str, ...]
"""What a scope applies to: (), (database UUID,) or (database UUID, table UUID)."""


class UserGrants(Document, frozen=True, kw_only=True, omit_defaults=True):
    """A user's permissions. `databases` and `tables` are keyed by UUID."""

    global_scope: Scope = msgspec.field(name="global", default_factory=dict)
    databases: dict[str, Scope] = {}
    tables: dict[str, Scope] = {}

    def has(self, permission: str, database: str | None = None, table: str | None = None) -> bool:
        """Whether the user has the permission on a table, on a database, or globally."""
        setting = self._setting(permission, database, table)
        if setting is None and database != SYSTEM_DB_UUID:
            setting = self.global_scope.get(permission)
        if setting is None:
            setting = permission == HISTORY
        return setting and not (database is not None and database.startswith(SCRATCH_UUID))

    def grants_history(self, database: str, table: str | None) -> bool:
        """Whether HISTORY is granted explicitly, which opens the time before the user could read."""
        setting = self._setting(HISTORY, database, table)
        return self.global_scope.get(HISTORY, False) if setting is None else setting

    def denies(self, permission: str, database: str, table: str) -> bool:
        """Whether the permission is explicitly denied on the table or its database."""
        return self._setting(permission, database, table) is False

    def scope_at(self, target: Target) -> Scope:
        if not target:
            return self.global_scope
        return (self.databases if len(target) == 1 else self.tables).get(target[-1], {})

    def with_scope(self, target: Target, scope: Scope) -> UserGrants:
        if not target:
            return replace(self, global_scope=scope)
        scopes = {**(self.databases if len(target) == 1 else self.tables), target[-1]: scope}
        if not scope:
            del scopes[target[-1]]
        return replace(self, databases=scopes) if len(target) == 1 else replace(self, tables=scopes)

    def _setting(self, permission: str, database: str | None, table: str | None) -> bool | None:
        setting = None
        if table is not None:
            setting = self.tables.get(table, {}).get(permission)
        if setting is None and database is not None:
            setting = self.databases.get(database, {}).get(permission)
        return setting


NO_GRANTS: Final = UserGrants()


class StoredKeys(Document, frozen=True, kw_only=True):
    """The salt, StoredKey and ServerKey of RFC 5802, in base64."""

    salt: str
    stored_key: str
    server_key: str


class StoredCredential(StoredKeys, frozen=True, kw_only=True, omit_defaults=True):
    """The stored form of `proxy.auth.Credential`.

    Attributes:
        latin1: The keys of the password's Latin-1 encoding. Valid only if it has the same salt, because the first
            release leaves this field in place when the password changes.
    """

    iterations: int
    latin1: StoredKeys | None = None


class User(StoredCredential, frozen=True, kw_only=True, omit_defaults=True):
    """A user.

    Attributes:
        has_password: False if the password is empty.
        is_locked: No password matches until one is set.
        copied_salt: The salt of a password that equalled the source's at a cutover. Only `admin` has it.
        first_salt: The salt that the user was created with, once the password has changed.
        read_since: See `reql.context.read_periods`.
    """

    has_password: bool
    is_locked: bool = False
    copied_salt: str | None = None
    first_salt: str | None = None
    max_connections: int | None = None
    max_query_seconds: int | None = None
    permissions: UserGrants = NO_GRANTS
    read_since: dict[str, int] = {}

    @property
    def incarnation(self) -> str:
        """Distinguishes this user from earlier and later ones of the same name. A salt is random, and every version
        stores one.
        """
        return self.first_salt or self.salt


class Login(msgspec.Struct, array_like=True, weakref=True):
    """The user that a connection belongs to.

    Attributes:
        incarnation: That of the user. None for `admin`, who cannot be deleted, and for a user without a document.
        unconfirmed_key: The StoredKey that the password was checked against, until a leader has confirmed it.
    """

    user: str
    incarnation: str | None = None
    unconfirmed_key: str | None = None

    @property
    def is_bound(self) -> bool:
        """Whether any change of the user's document can invalidate it."""
        return self.incarnation is not None or self.unconfirmed_key is not None

    def matches(self, user: User | None) -> bool:
        """Whether it is valid while `user` is the document under its name."""
        if user is None:
            return not self.is_bound
        return self.incarnation in (None, user.incarnation) and self.unconfirmed_key in (None, user.stored_key)


USERS: Final = Collection("users", User)


def with_credential(user: User | None, credential: StoredCredential, has_password: bool = True) -> User:
    """Returns `user`, unlocked and with another password, or a new user."""
    kept = {} if user is None else msgspec.structs.asdict(user) | {"first_salt": user.incarnation}
    return User(**{**kept, **msgspec.structs.asdict(credential), "has_password": has_password, "is_locked": False})


def current_grants(catalog: Catalog, user: str) -> UserGrants:
    """Returns a user's grants; none for an unknown user."""
    document = USERS.get(catalog, user)
    return NO_GRANTS if document is None else document.permissions
