"""Refuses or warns when other machines can reach a server whose `admin` has no password.

`admin.require_password` is enforced before drivers can connect and, for a new server, before its directory is created.
"""

from __future__ import annotations

import logging
from pathlib import Path

from rewinddb.app.initial_data import initial_password
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import BadSetting
from rewinddb.proxy.request_origin import is_loopback

log = logging.getLogger("rewinddb.server")


def check_initial_password(settings: Settings) -> None:
    """Raises BadSetting if a new server would lack a required password. A joining server gets the cluster's users."""
    is_new = not (Path(settings.server.data_dir) / "identity.json").exists()
    if is_new and not settings.cluster.join:
        check_password(settings, bool(initial_password(settings.admin)))


def check_password(settings: Settings, has_password: bool) -> None:
    """Raises BadSetting if `admin.require_password` is set, `admin` has none and a port is exposed."""
    if settings.admin.require_password and not has_password and (address := _exposed_address(settings)):
        raise BadSetting(
            f"The user admin has no password, and other machines could connect to {address}: "
            "admin.require_password forbids that.",
            "Give admin a password with --initial-password-file or the variable REWINDDB_PASSWORD_FILE, or switch the "
            "setting off (in a container: REWINDDB_REQUIRE_PASSWORD=no).",
        )


def warn_about_open_port(settings: Settings, port: int, has_password: bool) -> None:
    """Logs a warning if the driver port is exposed and `admin` has no password."""
    if not has_password and not is_loopback(settings.driver.address):
        log.warning(
            "the user admin has no password, and drivers can connect from other machines: anyone who can reach %s "
            "port %d can read and change all data",
            settings.driver.address,
            port,
        )


def _exposed_address(settings: Settings) -> str:
    """Returns a non-loopback address on which clients can log in, or ""."""
    addresses = [settings.driver.address, *([settings.http.address] if settings.http.enabled else [])]
    return next((address for address in addresses if not is_loopback(address)), "")
