"""`rewinddb serve`: builds a server's settings from a file and options, and runs it.

Options override the file. The options of the `rethinkdb` command are accepted too (see `rethinkdb_options`).
"""

import os
import sys
from collections.abc import Callable, MutableMapping
from functools import partial
from pathlib import Path
from typing import Any

import click

from rewinddb.cli.bind_options import with_other_addresses
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.rethinkdb_options import (
    DEFAULT_PORTS,
    RETHINKDB_ARGUMENTS,
    DataDirPath,
    default_directory,
    is_conf,
    pop_options,
    read_conf,
    rethinkdb_options,
    translate_options,
)
from rewinddb.conf.settings import data_dir_in, load
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import parse_duration_ms
from rewinddb.operating_system.fast_imports import gc_paused_for_imports

PASSWORD_VARIABLE = "REWINDDB_PASSWORD"


def _number_or_text(text: str) -> int | str:
    """Converts a setting that accepts a number or a keyword; `conf` validates it."""
    try:
        return int(text)
    except ValueError:
        return text


def _duration_ms(text: str) -> int:
    if (duration_ms := parse_duration_ms(text)) is None:
        raise click.BadParameter(f"{text!r} is not a duration such as 90s, 30m or 1h.")
    return duration_ms


def setting_option(flag: str, dotted: str, help_text: str, **more: Any) -> Callable[[Any], Any]:
    """Returns an option that overrides the setting at a dotted path."""
    return click.option(flag, dotted.replace(".", "__"), default=None, help=f"{help_text} [{dotted}]", **more)


file_setting = partial(setting_option, type=PathArgument(), metavar="FILE")


def pop_password_variables(environment: MutableMapping[str, str]) -> dict[str, str]:
    """Returns the initial password settings from a container's variables. Raises BadSetting.

    The variable with the password is removed, so that child processes do not inherit it.
    """
    password, file = environment.pop(PASSWORD_VARIABLE, None), environment.get(f"{PASSWORD_VARIABLE}_FILE")
    if password is not None and file is not None:
        raise BadSetting(f"{PASSWORD_VARIABLE} and {PASSWORD_VARIABLE}_FILE are both set; set only one of them.")
    if "" in (password, file):
        name = PASSWORD_VARIABLE if file is None else f"{PASSWORD_VARIABLE}_FILE"
        raise BadSetting(f"{name} is empty.", "Give `admin` a password, or do not set the variable at all.")
    if password is None and file is None:
        return {}
    return {"admin.initial_password": password or "", "admin.initial_password_file": file or ""}


def reject_empty(ctx: click.Context, option: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Rejects an empty value, which usually comes from an unset shell variable and would silently be ignored."""
    if not all(value.strip() for value in values):
        raise click.BadParameter("the value is empty. Check for an unset variable, or omit the option.")
    return values


@click.command(cls=SectionedCommand)
@click.option(
    "--config",
    "--config-file",
    type=PathArgument(path_type=Path),
    help="YAML file with settings, see conf/single.yaml; or a rethinkdb.conf.",
)
@click.option("--check-config", is_flag=True, help="Only check the settings, then exit.")
@click.option("--bind", metavar="ADDRESS", multiple=True, help="Address for all ports; `all` for every interface.")
@click.option("--no-http", is_flag=True, help="Do not open the HTTP port.")
@setting_option("--data-dir", "server.data_dir", "Data directory.", type=DataDirPath())
@setting_option(
    "--expect-data",
    "server.expect_data",
    "Refuse an empty data directory, whose disk may not be mounted.",
    is_flag=True,
)
@setting_option("--name", "server.name", "The server's name in system tables.")
@setting_option(
    "--readers", "server.readers", "Reader processes, for more cores.", type=_number_or_text, metavar="N|auto"
)
@setting_option("--driver-port", "driver.port", "Port for drivers; 0 picks a free one.", type=int)
@setting_option("--cluster-port", "cluster.port", "Port for other servers.", type=int)
@click.option(
    "-j",
    "--join",
    metavar="TOKEN",
    multiple=True,
    callback=reject_empty,
    help="Join the cluster that issued this token. [cluster.join]",
)
@setting_option("--peers", "cluster.peers", "Host names of all servers, for discovery.", metavar="HOST,HOST,...")
@file_setting("--secret-file", "cluster.secret_file", "File with the secret that the servers of --peers share.")
@setting_option(
    "--as-new-cluster",
    "cluster.as_new_cluster",
    "Start a new cluster from this data directory, a copy or the last survivor.",
    is_flag=True,
)
@setting_option(
    "--bootstrap-vault",
    "bootstrap.vault",
    "If no server has data, restore from this vault.",
    metavar="URL",
    callback=lambda ctx, option, url: None if url is None else reject_empty(ctx, option, (url,))[0],
)
@setting_option(
    "--bootstrap-cluster", "bootstrap.cluster", "Which cluster of that vault, if it is ambiguous.", metavar="ID"
)
@setting_option("--standby", "bootstrap.standby", "Keep replaying that vault until promoted.", is_flag=True)
@setting_option(
    "--delay",
    "bootstrap.delay_ms",
    "Keep the standby this far behind, such as 1h.",
    type=_duration_ms,
    metavar="DURATION",
)
@setting_option("--advertise", "cluster.advertise", "Address that other servers connect to.", metavar="HOST[:PORT]")
@setting_option("--http-port", "http.port", "Port for HTTP.", type=int)
@setting_option(
    "--cache-bytes", "storage.cache_bytes", "Memory for cached rows.", type=_number_or_text, metavar="BYTES|auto"
)
@setting_option("--durability", "writes.durability", "Default durability of writes: hard or soft.")
@file_setting(
    "--initial-password-file", "admin.initial_password_file", "File with admin's password, used if there is none yet."
)
@setting_option(
    "--require-password/--no-require-password",
    "admin.require_password",
    "Refuse to listen on a network while admin has no password.",
    envvar="REWINDDB_REQUIRE_PASSWORD",
)
@file_setting(
    "--reset-password-file", "admin.reset_password_file", "File with a new password for admin, to replace a lost one."
)
@setting_option("--log-level", "logging.level", "debug, info, warning or error.")
@setting_option("--log-format", "logging.format", "text or json.")
@rethinkdb_options
def serve(
    config: Path | None, check_config: bool, bind: tuple[str, ...], join: tuple[str, ...], no_http: bool, **flags: Any
) -> None:
    """Run a server until SIGTERM or Ctrl-C."""
    config_name = config
    rethinkdb_arguments = click.get_current_context().meta.get(RETHINKDB_ARGUMENTS)
    is_rethinkdb = rethinkdb_arguments is not None
    options = pop_options(flags)
    options |= {name: list(values) for name, values in (("--bind", bind), ("--join", join)) if values}
    if config is not None and is_conf(config):
        options, config, is_rethinkdb = {**read_conf(config), **options}, None, True
        if "--directory" not in options and flags["server__data_dir"] is None:
            options["--directory"] = [default_directory()]
    if flags["cluster__advertise"] is not None:
        options["--canonical-address"] = [flags["cluster__advertise"]]
    startup = translate_options(
        options,
        has_secret=flags["cluster__secret_file"] is not None,
        is_rethinkdb=is_rethinkdb,
        has_yaml=config is not None,
    )
    overrides = {name.replace("__", "."): value for name, value in flags.items()}
    for listener in DEFAULT_PORTS:
        if overrides[f"{listener}.port"]:
            overrides[f"{listener}.port"] += startup.port_offset
    overrides = startup.settings | {name: value for name, value in overrides.items() if value is not None}
    if is_rethinkdb and config is None:  # RethinkDB's containers depend on the open port
        overrides.setdefault("admin.require_password", False)
    if no_http:
        overrides["http.enabled"] = False
    if not overrides.keys() & {"admin.initial_password", "admin.initial_password_file"}:
        overrides |= pop_password_variables(os.environ)
    os.environ.pop(PASSWORD_VARIABLE, None)  # also when a flag overrides it: child processes must not inherit it
    settings = with_other_addresses(load(config, overrides), startup.other_addresses)
    if settings.sources:
        from rewinddb.migration.replication.configured_sources import configured_sources

        configured_sources(settings.sources)
    if settings.backup.vaults or settings.backup.schedules:
        with gc_paused_for_imports():
            from rewinddb.backup.service.declared.entries import check_declared_keys

        check_declared_keys(settings)
    with gc_paused_for_imports():
        from rewinddb.app.daemonize import daemonize
        from rewinddb.app.launch import Launch

    launch = Launch(
        pid_file=startup.pid_file,
        user=startup.user,
        group=startup.group,
        is_daemon=startup.is_daemon,
        is_rethinkdb=is_rethinkdb,
        expects_directory=is_rethinkdb and (rethinkdb_arguments is None or rethinkdb_arguments[:1] == ["serve"]),
        overridden_data_dir=data_dir_in(config) if config is not None and "server.data_dir" in overrides else "",
    )
    if check_config:
        from rewinddb.app.check_settings import check_settings

        for warning in check_settings(settings, launch):
            click.echo(f"Warning: {warning}", err=True)
        click.echo(f"{config_name or 'Settings'}: valid.")
        return
    for notice in startup.notices:
        click.echo(notice, err=True)
    launch.switch_user(settings)
    if launch.is_daemon:
        daemonize()
    with gc_paused_for_imports():
        from rewinddb.app.daemon import run

    sys.exit(run(settings, launch))
