"""`rewinddb serve --check-config`: runs the startup checks without starting.

Nothing is written or served, so it is safe next to the running server whose settings are about to change. The checks
are the ones that startup uses.
"""

import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from rewinddb.app.conversion.location import preview_location
from rewinddb.app.initial_data import check_initial_password, initial_password, read_password_file
from rewinddb.app.launch import FOREGROUND, Launch
from rewinddb.app.standby.role import check_role
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_url
from rewinddb.backup.vaults.format.access import check_files
from rewinddb.conf.settings import Settings
from rewinddb.model.errors import BadSetting, FolderInUse, RewindError
from rewinddb.operating_system.paths import exists, is_dir
from rewinddb.server.cluster.discovery import read_peer_key
from rewinddb.server.cluster.join_protocol import decode_token
from rewinddb.server.cluster.links import check_cluster_tls
from rewinddb.server.host.data_directory import check_data_directory
from rewinddb.server.host.log_output import read_logging_config
from rewinddb.server.host.ports import check_ports_free
from rewinddb.server.host.tls import FileCertificate

Check = Callable[[Settings], object]


def check_settings(settings: Settings, launch: Launch = FOREGROUND) -> tuple[str, ...]:
    """Returns the warnings of startup. Raises BadSetting with every problem that would prevent it."""
    problems, own_files = [], launch.own_files(settings)
    try:
        location = launch.locate(settings)
        settings = preview_location(settings, location)
    except RewindError as error:
        problems.append(str(error))
    checks: tuple[Check, ...] = (
        *FILE_CHECKS,
        *(() if problems else (lambda settings: _check_directory_and_ports(settings, own_files),)),
        _check_handshakes,
        _check_password,
        _check_declared_vaults,
        lambda settings: bootstrap_url(settings.bootstrap) if settings.bootstrap.vault else None,
        lambda settings: decode_token(settings.cluster.join) if settings.cluster.join else None,
    )
    if problems := problems + find_problems(settings, checks):
        raise BadSetting("\n".join(problems))
    from rewinddb.backup.service.declared.entries import declaration_warnings  # slow to import

    return *location.warnings, *declaration_warnings(settings)


def find_problems(settings: Settings, checks: Iterable[Check]) -> list[str]:
    problems = []
    for check in checks:
        try:
            check(settings)
        except RewindError as error:
            problems.append(str(error))
    return problems


def _check_declared_vaults(settings: Settings) -> None:
    """Reads their key and option files. The stores are not contacted."""
    from rewinddb.backup.service.declared.entries import parse_declarations  # slow to import

    for entry in parse_declarations(settings.backup).vaults:
        try:
            check_files(entry.document.access)
        except BadSetting as error:
            raise BadSetting(f"backup.vaults: {error.message}", error.hint) from error


def _check_logging(settings: Settings) -> None:
    section = settings.logging
    if section.config_file:
        read_logging_config(section.config_file)
    elif section.file:
        _check_writable(Path(section.file), "logging.file", settings)
    if section.audit_file:
        _check_writable(Path(section.audit_file), "logging.audit_file", settings)


def _check_writable(path: Path, setting: str, settings: Settings) -> None:
    if not exists(path.parent) and path.parent.resolve() == Path(settings.server.data_dir).resolve():
        return  # the server creates that directory
    target = path if exists(path) else path.parent
    if is_dir(path) or not exists(target) or not os.access(target, os.W_OK):
        raise BadSetting(f"{setting}: found {str(path)!r}; allowed: a file that can be written")


def _check_directory_and_ports(settings: Settings, own_files: list[Path]) -> None:
    try:
        check_data_directory(Path(settings.server.data_dir), own_files)
    except FolderInUse:
        pass  # presumably by the server with these settings, which also holds the ports
    else:
        check_ports_free(settings)
    check_role(settings.bootstrap, Path(settings.server.data_dir))


def _check_password(settings: Settings) -> None:
    initial_password(settings.admin)
    check_initial_password(settings)


def _check_certificates(settings: Settings) -> None:
    for name in ("driver", "cluster", "http"):
        section = getattr(settings, name)
        if section.tls.is_on and (name != "http" or section.enabled):
            try:
                FileCertificate(section.tls.certificate_file, section.tls.key_file, section.tls.ca_file)
            except BadSetting as error:
                raise BadSetting(f"{name}.{error.message}") from error
    check_cluster_tls(settings.cluster.tls)


def _check_handshakes(settings: Settings) -> None:
    """A server starts with a certificate that its peers reject, but raises a critical issue."""
    for name in ("driver", "cluster", "http"):
        section = getattr(settings, name)
        if (tls := section.tls).is_on and (name == "driver" or section.enabled):
            try:
                loaded = FileCertificate(tls.certificate_file, tls.key_file, tls.ca_file, is_mutual=name == "cluster")
            except BadSetting:
                continue  # `_check_certificates` reports it
            try:
                loaded.check()
            except BadSetting as error:
                raise BadSetting(f"{name}.{error.message}") from error


def _check_secrets(settings: Settings) -> None:
    if settings.cluster.secret_file and (settings.cluster.enabled or settings.cluster.peers):
        read_peer_key(settings.cluster.secret_file)
    if settings.admin.reset_password_file:
        read_password_file(settings.admin.reset_password_file, "reset_password_file")


FILE_CHECKS: Final = (_check_logging, _check_certificates, _check_secrets)
"""The checks of the files that every start opens."""
