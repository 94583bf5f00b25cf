"""The system tables `users` (auth/user.cc, password.cc) and `user_credentials`, which holds password verifiers.

Invariant: a password is converted to keys immediately and never appears in the log, a table or a response.
"""

import base64
import binascii
from collections.abc import Callable, Iterator
from typing import Any, Final, TypedDict

from twisted.internet import threads

from rewinddb.model.documents import Row, replace, to_datum
from rewinddb.model.errors import ReqlError, ReqlOpFailedError
from rewinddb.model.pacing import paced
from rewinddb.model.users import USERS, User, with_credential
from rewinddb.model.values import datum as d
from rewinddb.proxy.auth import Credential, make_credential
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import ADMIN, reject_unexpected_keys
from rewinddb.server.system_tables import fields
from rewinddb.server.system_tables.table import RowChange, SystemTable

MAX_ITERATIONS: Final = 10_000_000  # about four seconds of work; more is a mistake or an attack
MAX_LIMIT: Final = 1_000_000_000
LIMITS: Final = ("max_connections", "max_query_seconds")  # row fields that are present only when set
CHEAP_ITERATIONS: Final = 8192  # about three milliseconds

MakeCredential = Callable[[Any, str, int | None], Credential]
"""(env, password, iterations or None for the default) -> credential. May wait: many iterations take seconds."""


class UserRow(TypedDict):
    """The fields that every row of `users` has. `password` is None if a replication source checks it."""

    id: str
    password: bool | None


def derive_inline(env: Env, password: str, iterations: int | None) -> Credential:
    return make_credential(password) if iterations is None else make_credential(password, iterations)


def derive_in_thread(env: Env, password: str, iterations: int | None) -> Credential:
    """A MakeCredential that moves expensive key derivation to a thread, so that other queries keep running."""
    if iterations is None or iterations <= CHEAP_ITERATIONS:
        return derive_inline(env, password, iterations)
    credential: Credential = env.fibers.wait(threads.deferToThread(make_credential, password, iterations))
    return credential


def users_table(make: MakeCredential, guarded_address: Callable[[], str] = str) -> SystemTable:
    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        return (
            user_row(name, document) for name, document in paced(USERS.all(env.rows.catalog).items(), env.maybe_yield)
        )

    def row(env: Env, key: Any, identifier_format: str) -> Row | None:
        document = USERS.get(env.rows.catalog, key) if key.__class__ is str else None
        return None if document is None else user_row(key, document)

    def write(change: RowChange) -> Row | None:
        written = _write_user(change, make)
        if change.key == ADMIN and written is not None and written["password"] is False and guarded_address():
            raise ReqlOpFailedError(
                f"The user `{ADMIN}` needs a password, because other machines can connect to {guarded_address()}.  "
                "To allow none, set `admin.require_password` to false."
            )
        return written

    return SystemTable("users", rows, row, write, is_listed=True, changes_catalog=True, has_secrets=True)


def user_row(name: str, user: User) -> Row:
    row: UserRow = {"id": name, "password": None if user.is_locked else user.has_password}
    return dict(row) | {field: limit for field in LIMITS if (limit := getattr(user, field)) is not None}


def _write_user(change: RowChange, make: MakeCredential) -> Row | None:
    name = change.key
    if name.__class__ is not str or change.is_key_generated:
        raise ReqlOpFailedError(f"Expected a username as the primary key, got {d.print_datum(name)}.")
    document = USERS.get(change.catalog, name)
    if change.new is None:
        if name == ADMIN:
            raise ReqlOpFailedError(f"The user `{name}` can't be deleted.")
        if document is None:
            raise ReqlOpFailedError(f"User `{name}` not found.")
        change.effects.append(USERS.delete(name))
        return None
    changed = _updated_document(change, document, make)
    if changed != document:
        change.effects.append(USERS.put(change.catalog, name, changed))
    return user_row(name, changed)


def _updated_document(change: RowChange, document: User | None, make: MakeCredential) -> User:
    new = change.new
    assert new is not None
    if not change.key:
        raise ReqlOpFailedError("Empty username")
    if "password" not in new:
        raise ReqlOpFailedError("Expected a field named `password`.")
    reject_unexpected_keys(set(new) - {"id", "password", *LIMITS})
    connections, query_seconds = (_limit(change.key, new, field) for field in LIMITS)
    requested = new["password"]
    if requested is None and document is not None and document.is_locked:
        requested = True  # keep the current password
    iterations = None
    if requested.__class__ is bool:
        has_password = document is not None and document.has_password
        if requested and not has_password:
            raise ReqlOpFailedError(
                "Expected an object or string to set the password, or `false` to keep it unset, got true."
            )
        if document is not None and requested == has_password:
            return replace(document, max_connections=connections, max_query_seconds=query_seconds)
        requested = ""
    elif d.type_name(requested) == "OBJECT":
        requested, iterations = _parse_password_object(requested)
    elif requested.__class__ is not str:
        raise ReqlOpFailedError(
            f"Expected an object, string or boolean for `password`, got {d.print_datum(requested)}."
        )
    changed = with_credential(document, make(change.env, requested, iterations).to_document(), requested != "")
    return replace(changed, max_connections=connections, max_query_seconds=query_seconds)


def _limit(name: str, new: Row, field: str) -> int | None:
    """Validates and returns one of a user's limits. A null or missing field means no limit."""
    value = new.get(field)
    if value is None:
        return None
    if name == ADMIN:
        raise ReqlOpFailedError(f"The user `{name}` cannot have limits.")
    if not d.is_number(value) or value != int(value) or not 1 <= value <= MAX_LIMIT:
        raise ReqlOpFailedError(
            f"Expected `{field}` to be an integer from 1 to {MAX_LIMIT}, or null for no limit, "
            f"got {d.print_datum(value)}."
        )
    return int(value)


def _parse_password_object(requested: dict[str, Any]) -> tuple[str, int]:
    """(password, iterations) of the long form of a password."""
    row = fields.FieldReader(requested)
    given = row.require("iterations")
    try:
        iterations = d.to_int(given) if d.is_number(given) else 0
    except ReqlError:
        iterations = 0
    if iterations < 1:
        raise ReqlOpFailedError(
            f"Expected `iterations` to be an integer greater than zero, got {d.print_datum(given)}."
        )
    if iterations > MAX_ITERATIONS:
        raise ReqlOpFailedError(f"Expected `iterations` to be at most {MAX_ITERATIONS}, got {iterations}.")
    password = row.require("password")
    if password.__class__ is not str:
        raise ReqlOpFailedError(f"Expected `password` to be a string, got {d.print_datum(password)}.")
    reject_unexpected_keys(set(requested) - {"iterations", "password"})
    return password, iterations


# ---- user_credentials --------------------------------------------------------------------------------------------


def credentials_table() -> SystemTable:
    """The `user_credentials` table, for backups. Writing a row changes an existing user's password.

    A row is {"id", "iterations", "salt", "stored_key", "server_key"}, the last three in base64, plus `latin1` for some
    passwords (see Credential). These can verify a password but cannot be used to log in.
    """

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        for name, document in paced(USERS.all(env.rows.catalog).items(), env.maybe_yield):
            if document.has_password:
                yield {"id": name, **credential_fields(document)}

    def write(change: RowChange) -> Row | None:
        document = USERS.get(change.catalog, change.key) if change.key.__class__ is str else None
        if document is None:
            raise ReqlOpFailedError(f"User `{change.key}` not found.")
        if change.new is None:
            raise ReqlOpFailedError("Credentials are deleted with their user, in `rethinkdb.users`.")
        changed = with_credential(document, _credential(change.new).to_document())
        change.effects.append(USERS.put(change.catalog, change.key, changed))
        return change.new

    return SystemTable("user_credentials", rows, write=write, changes_catalog=True, admin_only=True)


def credential_fields(user: User) -> Row:
    """Returns a row of `user_credentials` without its `id`."""
    return dict(to_datum(Credential.from_document(user).to_document()))


def _credential(new: Row) -> Credential:
    row = fields.FieldReader(new)
    row.require("id")
    iterations = row.require("iterations")
    if not d.is_number(iterations) or not 1 <= iterations <= MAX_ITERATIONS or iterations != int(iterations):
        raise ReqlOpFailedError(f"Expected `iterations` to be an integer from 1 to {MAX_ITERATIONS}.")
    salt, stored_key, server_key = _keys(row)
    latin1 = None
    if "latin1" in row:
        with fields.error_prefix("In `latin1`: "):
            inner = fields.FieldReader(row.require("latin1"))
            latin1 = _keys(inner)
            inner.end()
    row.end()
    is_of_this = latin1 is not None and latin1[0] == salt
    return Credential(salt, int(iterations), stored_key, server_key, latin1[1:] if latin1 and is_of_this else None)


def _keys(row: fields.FieldReader) -> tuple[bytes, bytes, bytes]:
    """(salt, stored key, server key)."""
    keys = []
    for name in ("salt", "stored_key", "server_key"):
        try:
            key = base64.b64decode(fields.string(row.require(name)), validate=True)
        except binascii.Error, ValueError:
            key = b""
        if not key or (name != "salt" and len(key) != 32) or len(key) > 64:
            raise ReqlOpFailedError(f"Expected `{name}` to be a key in base64.")
        keys.append(key)
    return keys[0], keys[1], keys[2]
