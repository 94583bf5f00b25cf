"""The initial data of a new server: the database `test` and the user `admin`.

As in RethinkDB, the configured initial password applies whenever `admin` has none, even in an existing directory.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from uuid import uuid4

from rewinddb.conf.settings import Admin
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.errors import BadSetting
from rewinddb.model.text_files import read_text
from rewinddb.proxy.auth import make_credential, passwordless_admin
from rewinddb.reql.permissions import USERS

log = logging.getLogger("rewinddb.server")


def initial_effects(catalog: Catalog, settings: Admin) -> Iterator[Effect]:
    """Yields the effects to write at startup, usually none. Raises BadSetting if the password cannot be read."""
    admin = catalog.documents(USERS).get("admin")
    if admin is None and "test" not in catalog.databases:
        yield (int(Kind.CREATE_DATABASE), str(uuid4()), "test")
    is_given = bool(settings.initial_password or settings.initial_password_file)
    if admin is not None and admin.get("has_password"):
        if is_given:
            log.info("admin already has a password, so the configured initial password is ignored")
        return
    if admin is None or is_given:
        password = initial_password(settings)
        credential = make_credential(password) if password else passwordless_admin()
        document = {**credential.applied_to(admin or {}), "has_password": bool(password)}
        yield (int(Kind.PUT_SYSTEM), USERS, "admin", document)


def initial_password(settings: Admin) -> str:
    """Returns the configured initial password, or "". Raises BadSetting if its file cannot be read."""
    file = settings.initial_password_file
    return read_password_file(file, "initial_password_file") if file else settings.initial_password


def read_password_file(file: str, setting: str) -> str:
    """Returns the first line of the file named by the setting `admin.<setting>`. Raises BadSetting."""
    try:
        lines = read_text(file).splitlines()
    except OSError as error:
        raise BadSetting(f"admin.{setting}: {file} cannot be read: {error.strerror}") from error
    except BadSetting as error:
        raise BadSetting(f"admin.{setting}: {error.message}", error.hint) from error
    if not lines or not lines[0]:
        raise BadSetting(f"admin.{setting}: the first line of {file} is empty")
    return lines[0]
