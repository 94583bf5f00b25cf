"""The initial data of a new server: the database `test` and the user `admin`, and the checks of its password.

As in RethinkDB, the configured initial password applies whenever `admin` has none, even in an existing directory.
`admin.require_password` is enforced before drivers can connect and, for a new server, before its directory is created.
"""

import logging
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

from rewinddb.conf.settings import Admin, Listener, Settings
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase
from rewinddb.model.text.text_files import read_text
from rewinddb.model.users import USERS, with_credential
from rewinddb.operating_system.paths import exists
from rewinddb.proxy.auth import make_credential, passwordless_admin
from rewinddb.proxy.web.request_origin import is_loopback

log = logging.getLogger("rewinddb.server")


def initial_effects(catalog: Catalog, settings: Admin) -> Iterator[Effect]:
    """Yields the effects to write at startup, usually none. Raises BadSetting if the password cannot be read."""
    admin = USERS.get(catalog, "admin")
    if admin is None and "test" not in catalog.databases:
        yield CreateDatabase(str(uuid4()), "test")
    is_given = bool(settings.initial_password or settings.initial_password_file)
    if admin is not None and admin.has_password:
        if is_given:
            log.info("admin already has a password, so the configured initial password is ignored")
        return
    if admin is None or is_given:
        password = initial_password(settings)
        credential = make_credential(password) if password else passwordless_admin()
        yield USERS.put(catalog, "admin", with_credential(admin, credential.to_document(), bool(password)))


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


def check_initial_password(settings: Settings) -> None:
    """Raises BadSetting if a new server would lack a required password.

    A server that joins a cluster or restores a vault gets its users from there, so it is checked only once it has them.
    """
    is_new = not exists(Path(settings.server.data_dir) / "identity.json")
    if is_new and not (settings.cluster.join or settings.bootstrap.vault):
        check_password(settings, bool(initial_password(settings.admin)))


def check_password(settings: Settings, has_password: bool) -> None:
    """Raises BadSetting if `admin.require_password` is set, `admin` has none and a port is exposed."""
    if not has_password and (address := guarded_address(settings)):
        raise BadSetting(
            f"The user admin has no password, and other machines could connect to {address}: "
            "admin.require_password forbids that.",
            "Give admin a password with --initial-password-file or the variable REWINDDB_PASSWORD_FILE, or allow it "
            "with --no-require-password (in a container: REWINDDB_REQUIRE_PASSWORD=no).",
        )


def guarded_address(settings: Settings) -> str:
    """Returns an address because of which `admin` must have a password, or ""."""
    listeners = [settings.driver, *([settings.http] if settings.http.enabled else [])]
    return _exposed_address(*listeners) if settings.admin.require_password else ""


def warn_about_open_port(settings: Settings, port: int, has_password: bool) -> None:
    """Logs a warning if the driver port is exposed and `admin` has no password."""
    if not has_password and (address := _exposed_address(settings.driver)):
        log.warning(
            "the user admin has no password, and drivers can connect from other machines: anyone who can reach %s "
            "port %d can read and change all data",
            address,
            port,
        )


def _exposed_address(*listeners: Listener) -> str:
    """Returns a non-loopback address on which clients can log in, or ""."""
    addresses = [address.host for listener in listeners for address in listener.addresses]
    return next((address for address in addresses if not is_loopback(address)), "")
