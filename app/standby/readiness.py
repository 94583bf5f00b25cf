"""Checks that a standby's server could start, before its claim makes the old cluster read-only.

A standby does not use all of its settings until it is promoted. A missing certificate that was noticed only then would
leave no cluster that accepts writes.
"""

import os
from collections.abc import Iterator
from dataclasses import replace

from rewinddb.app.check_settings import FILE_CHECKS, find_problems
from rewinddb.app.initial_data import check_password, initial_password
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.format.access import FILE_FIELDS
from rewinddb.conf.settings import Settings
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.users import USERS
from rewinddb.server.host.ports import check_ports_free


def check_ready_to_serve(settings: Settings, catalog: Catalog | None) -> list[str]:
    """Raises RewindError if the promoted server would not start. Returns warnings of what it would lack."""

    def check_admin(settings: Settings) -> None:
        if catalog is not None and not ((admin := USERS.get(catalog, "admin")) and admin.has_password):
            check_password(settings, bool(initial_password(settings.admin)))

    if problems := find_problems(settings, (*FILE_CHECKS, _check_cluster_port, check_admin)):
        raise RewindError(
            f"The server could not start after a promotion: {'; '.join(one.rstrip('.') for one in problems)}.",
            "Correct that, and restart the standby if you change a setting.",
        )
    return [] if catalog is None else list(_vault_warnings(catalog))


def _check_cluster_port(settings: Settings) -> None:
    """Checks that the cluster port is free. The standby itself already listens on the driver and web ports."""
    check_ports_free(replace(settings, driver=replace(settings.driver, port=0), http=replace(settings.http, port=0)))


def _vault_warnings(catalog: Catalog) -> Iterator[str]:
    """Yields a warning for each vault whose key or credentials this machine lacks.

    That must not prevent a failover, since the server retains the log until the vault can be opened.
    """
    for vault in VAULTS.all(catalog).values():
        files = filter(None, (getattr(vault, name) for name in FILE_FIELDS))
        lacking = [f"the file {file}" for file in files if not os.access(file, os.R_OK)]
        lacking += [f"the variable {name}" for name in vault.environment.values() if not os.environ.get(name)]
        if lacking and not vault.pause:
            yield f"To archive into vault {vault.name}, this server needs {' and '.join(lacking)}."
