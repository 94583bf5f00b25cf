"""`rewinddb vault` and `rewinddb schedule`: where backups are stored, and when they are taken and checked.

Secrets are never arguments: options name files and environment variables on the server's machine.
"""

import base64
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast
from uuid import uuid4

import click
from msgspec import to_builtins

from rewinddb.backup.vaults.format.locations import directory_url, local_directory
from rewinddb.cli.admin_client import POLL_INTERVAL_S, AdminClient, Row, connect_command, without_none
from rewinddb.cli.backup import DEPTHS
from rewinddb.cli.click_classes import EXISTING_TABLE, PathArgument, SectionedGroup
from rewinddb.cli.options import (
    client_options,
    export_option,
    file_option,
    output_options,
    pop_connection_params,
    same_server,
)
from rewinddb.cli.output import EXIT_CODES, EXIT_FAILED, EXIT_OK, Output
from rewinddb.cli.retention import NO_RULE, format_retention, pop_retention, retention_options, retention_update_options
from rewinddb.cli.row_commands import add_remove_command, add_update_command
from rewinddb.cli.suggested_commands import complete_commands
from rewinddb.cli.system_tables import BACKUP_TASKS, OWN_ISSUES, SCHEDULES, VAULTS
from rewinddb.cli.vault_arguments import VaultArguments, split_names, vault_options
from rewinddb.cli.vault_listing import format_state, format_status, read_contents
from rewinddb.dump.driver_client import PermissionDenied, r
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.formatting import format_size, plural
from rewinddb.operating_system.os_calls import sync_file
from rewinddb.operating_system.ownership import secret_mode
from rewinddb.operating_system.paths import exists
from rewinddb.operating_system.publishing import publish_file

if TYPE_CHECKING:
    from rewinddb.cli.rows import ScheduleRow, SyncReport, VaultListing, VaultRow

PROBE_TIMEOUT_S: Final = 15.0
STARTING: Final = "starting"
CHECKING: Final = "checking"
AWAITING_BACKUP: Final = "awaiting backup"
OK: Final = "ok"
UNUSABLE: Final = {"refused": "was refused", "unavailable": "cannot be written to"}  # by state
ACTIONS: Final = ("backup", "verify", "drill", "expire", "consolidate", "synthesise", "sync", "look")

Check = tuple[str, str]
"""What was checked, and the reason for failure or ""."""


@click.group("vault", cls=SectionedGroup, epilog=EXIT_CODES)
def vault() -> None:
    """Manage vaults: the repositories that store base backups and the archived log."""


@vault.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("url")
@file_option("--key-file", help="Encrypt with the newest key in this file.")
@file_option("--passphrase-file", help="Encrypt with the passphrase in this file.")
@file_option("--options-file", help="JSON file with storage options, including credentials.")
@click.option(
    "--env", "environment", multiple=True, metavar="OPTION=VARIABLE", help="Read a storage option from this variable."
)
@click.option("--level", type=click.IntRange(0, 19), help="Compression level of zstd, 0 for none. [2]")
@click.option("--no-index-entries", is_flag=True, help="Store no index entries: smaller backups, slower restores.")
@click.option("--optional", is_flag=True, help="Do not retain the log for this vault while it is unreachable.")
@retention_options
@client_options
def add(name: str, url: str, environment: tuple[str, ...], level: int | None, optional: bool, **flags: Any) -> None:
    """Add a vault. The server archives the log to it, and takes its first base backup.

    Files and environment variables are read on the server.
    """
    with connect_command(flags) as (output, client):
        fields = {
            "id": str(uuid4()),
            "name": name,
            "url": _parse_url(url),
            "required": not optional,
            "environment": _parse_environment(environment) or None,
            "level": level,
            "index_entries": False if flags["no_index_entries"] else None,
            "retention": pop_retention(flags) or None,
        }
        for field in ("key_file", "passphrase_file", "options_file"):
            fields[field] = flags[field] and str(Path(flags[field]).absolute())
        row = add_and_probe(client, without_none(fields))
        reason = row["error"] or "see `rewinddb vault list`"
        if row["state"] in UNUSABLE:
            output.failed(f"vault {name} {UNUSABLE[row['state']]}, and is not added: {reason}", row)
        if row["state"] == AWAITING_BACKUP:
            output.warn(f"vault {name} restores nothing until its first backup ends; see `{same_server('backups')}`")
        elif row["state"] != OK:
            output.warn(f"vault {name} is added, but its state is {format_state(row)}: {reason}")
        for server, state in row.get("servers", {}).items():
            if state not in (OK, CHECKING):
                output.warn(f"server {server} cannot reach vault {name}, and could not archive as leader: {state}")
        if warning := row.get("storage_warning"):
            output.warn(warning)
        output.done([*_format_vault(row), f"vault {name} added"], row)


def add_and_probe(client: AdminClient, fields: Row, timeout_s: float = PROBE_TIMEOUT_S) -> VaultRow:
    """Adds a vault and returns its row once all servers have probed it and it has a backup, or after `timeout_s`.

    The vault is removed again if it is unusable, or if this fails or is interrupted.
    """
    keep, is_directory = False, local_directory(fields["url"]) is not None
    try:
        client.insert(VAULTS, fields)
        deadline_s = time.monotonic() + timeout_s
        while True:
            row = client.row_by_name(VAULTS, fields["name"])
            is_probed = (
                row["state"] not in (STARTING, AWAITING_BACKUP) and CHECKING not in row.get("servers", {}).values()
            )
            # Only a listing tells whether a directory is on storage that lasts.
            is_unlisted = is_directory and row["state"] == OK and row["inventory"] is None
            if (is_probed and not is_unlisted) or time.monotonic() >= deadline_s:
                keep = row["state"] not in UNUSABLE
                return row
            time.sleep(POLL_INTERVAL_S)
    finally:
        if not keep:
            client.delete(VAULTS, fields["id"])


def _parse_url(text: str) -> str:
    if not text:
        raise BadSetting("The URL of the vault is empty.", "Give one such as file:///var/backups/rewinddb.")
    return text if "://" in text else directory_url(text)


def _parse_environment(texts: tuple[str, ...]) -> dict[str, str]:
    for text in texts:
        if "=" not in text:
            raise BadSetting(f"--env takes OPTION=VARIABLE, not {text}.")
    return dict(text.split("=", 1) for text in texts)


def _format_vault(row: VaultRow) -> list[str]:
    encryption = "encrypted" if row.get("key_file") or row.get("passphrase_file") else "not encrypted"
    return [
        f"{row['name']}: {row['url']}, {format_status(row)}, {encryption}",
        f"    retention: {format_retention(row['retention'])}",
    ]


@vault.command("update", epilog=EXIT_CODES)
@click.argument("name")
@retention_update_options
@client_options
def update(name: str, **flags: Any) -> None:
    """Change a vault's retention policy.

    Rules that are not given stay, and the value `none` removes one. Without rules, everything is kept.
    """
    output, changes = Output(flags), pop_retention(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        row = client.row_by_name(VAULTS, name)
        if not changes:
            example = same_server("vault", "update", name, "--window-days", 14)
            raise BadSetting(f"No change of the vault {name} is given.", f"For example, run `{example}`.")
        policy = {field: value for field, value in {**(row["retention"] or {}), **changes}.items() if value != NO_RULE}
        client.update(VAULTS, row["id"], {"retention": r.literal(policy or None)})
        row = client.row_by_name(VAULTS, name)
        _warn_if_declared_otherwise(output, client, name)
        for line in (*_format_vault(row), f"vault {name} updated"):
            output.result(line)
        if policy:
            output.notice("The policy is applied after each backup. To see what it will delete, run:")
            output.notice(f"    {same_server('expire', '--vault', name, '--dry-run')}")
        output.done([], row)


def _warn_if_declared_otherwise(output: Output, client: AdminClient, name: str) -> None:
    try:
        issues = client.rows(OWN_ISSUES)
    except PermissionDenied as error:
        output.warn(f"vault {name} is not compared with the settings file. {error.message}")
        return
    differences = (issue["info"] for issue in issues if issue["type"] == "backup_settings_differ")
    if any(one["name"] == name and "retention" in one["fields"] for one in differences):
        output.warn(f"The settings file declares another retention for the vault {name}. Change it there too.")


@vault.command("list", epilog=EXIT_CODES)
@client_options
def list_vaults(**flags: Any) -> None:
    """List the server's vaults and the state of log archiving."""
    with connect_command(flags) as (output, client):
        rows = client.rows(VAULTS)
        output.done(
            [line for row in rows for line in _format_vault(row)] or ["The server has no vaults."], {"vaults": rows}
        )


@vault.command("check", epilog=f"{EXIT_CODES} Any failed check is a failure.")
@click.argument("name", required=False)
@vault_options
@client_options
def check(name: str | None, **flags: Any) -> None:
    """Check that each vault is reachable, belongs to this cluster, and has a base backup and the latest log."""
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if vault_args.is_url:
            from rewinddb.backup.vaults.planning.inventory import list_vault

            checks = _check_contents(str(vault_args.vault), to_builtins(list_vault(vault_args.open().vault)))
            checks += _check_location(vault_args.access().url)
        else:
            with AdminClient(pop_connection_params(flags)) as client:
                rows = started_vaults(client, name or vault_args.vault)
                checks = [check for row in rows for check in _check_server_vault(client, row)]
        output.done(
            [_format_check(label, reason) for label, reason in checks],
            {"checks": [{"check": label, "ok": not reason, "why": reason or None} for label, reason in checks]},
            EXIT_FAILED if any(reason for _, reason in checks) else EXIT_OK,
        )


def started_vaults(client: AdminClient, name: str | None) -> list[VaultRow]:
    """Returns the vaults once archiving has started, which takes a moment after a restart, or after a timeout."""
    deadline_s = time.monotonic() + PROBE_TIMEOUT_S
    while True:
        rows = [client.row_by_name(VAULTS, name)] if name else client.rows(VAULTS)
        if all(row["state"] != STARTING for row in rows) or time.monotonic() >= deadline_s:
            return rows
        time.sleep(POLL_INTERVAL_S)


def _format_check(label: str, reason: str) -> str:
    outcome = f"FAILED: {complete_commands(reason)}" if reason else "ok"
    return f"{label.replace(': has an image of ', ': has a base backup of ')}: {outcome}"


# Scripts identify a check in the JSON output by its label, so the labels must not change.
def _check_server_vault(client: AdminClient, row: VaultRow) -> list[Check]:
    name, missing = row["name"], row["missing"]
    trouble = f"{format_state(row)}, {row['error']}" if row["error"] else format_state(row)
    checks = [
        (f"{name}: log is shipped", "" if row["state"] == OK else trouble),
        (f"{name}: log without holes", f"lacks entries {missing[0]} to {missing[1]}" if missing else ""),
        *_check_storage(name, row.get("storage_warning")),
    ]
    try:
        contents = read_contents(client, name)
    except ToolFailed as error:
        return [*checks, (f"{name}: can be read", error.message)]
    return [*checks, *_check_contents(name, contents), *_check_promises(client, name)]


def _check_storage(name: str, warning: str | None) -> list[Check]:
    return [(f"{name}: is on lasting storage", warning)] if warning else []


def _check_location(url: str) -> list[Check]:
    """Without a server, the data's storage is unknown. This process may also run in a container of its own."""
    from rewinddb.backup.service.vault_storage import describe_lifetime
    from rewinddb.server.host.disks import Lifetime, storage_of

    storage = None if (directory := local_directory(url)) is None else storage_of(Path(directory))
    if storage is None or storage.lifetime is not Lifetime.MEMORY:
        return []
    return _check_storage(url, describe_lifetime(url, storage))


def _check_promises(client: AdminClient, name: str) -> list[Check]:
    """Returns a failed check for each thing that the server knows the vault to lack."""
    labels = {"backup_lost": "keeps its history", "backup_vault_unconfirmed": "is the place that was named"}
    try:
        issues = client.rows(OWN_ISSUES)
    except ToolFailed as error:  # the other checks need fewer permissions
        click.echo(f"Warning: vault {name} is not compared with its policy. {error.message}", err=True)
        return []
    return [
        (f"{name}: {labels[issue['type']]}", issue["description"])
        for issue in issues
        if issue["type"] in labels and issue["info"].get("vault") == name
    ]


def _check_contents(name: str, contents: VaultListing) -> list[Check]:
    damaged = contents["damaged"]
    has_backup = any(not image["selection"] and not image["damage"] for image in contents["images"])
    has_backup = has_backup or bool(contents["ranges"])  # a successor is restored from its predecessor's
    return [
        (f"{name}: can be read", ""),
        (f"{name}: manifests open", damaged[0]["why"] if damaged else ""),
        (f"{name}: has an image of the whole server", "" if has_backup else "take one with `rewinddb backup`"),
    ]


@vault.command("sync", epilog=EXIT_CODES)
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@client_options
def sync(source: str, target: str, **flags: Any) -> None:
    """Copy missing base backups and log segments from the vault FROM to the vault TO."""
    with connect_command(flags) as (output, client):
        request = {"task": "sync", "vaults": [source], "to": target}
        row = client.run_job(BACKUP_TASKS, request, "sync", quiet=output.quiet)
        result = cast("SyncReport", (row["result"] or {}).get(source, {}))
        copied = f"{plural(result['images'], 'base backup')}, {plural(result['objects'], 'object')}"
        output.done([f"{source} to {target}: {copied}, {format_size(result['bytes'])}", "sync successful"], row)


@vault.command("key", epilog=EXIT_CODES)
@click.argument("file", type=PathArgument(path_type=Path))
@click.option("--add", "is_rotation", is_flag=True, help="Rotate: append a new key to an existing file.")
@output_options
def key(file: Path, is_rotation: bool, **flags: Any) -> None:
    """Create or rotate a vault's key file.

    New objects are encrypted with the last key in the file. Earlier keys decrypt existing objects.
    """
    from rewinddb.backup.vaults.format.sealing import key_id, new_key, read_key_file

    output = Output(flags)
    with output.errors():
        if exists(file) and not is_rotation:
            raise BadSetting(f"{file} already exists; --add appends a new key to it.")
        if is_rotation and not exists(file):
            raise BadSetting(f"{file} does not exist; create it without --add.")
        old_ids = read_key_file(file).ids if is_rotation else []
        secret = new_key()
        line = base64.b64encode(secret) + b"\n"
        if is_rotation:
            _append_key(file, line)
        else:
            with publish_file(file, overwrite=False) as handle:
                os.fchmod(handle.fileno(), secret_mode(file))
                handle.write(line)
        ids = [*old_ids, key_id(secret).hex()]
        output.done([f"{file}: key {ids[-1]}, {plural(len(ids), 'key')} in all"], {"file": str(file), "keys": ids})


def _append_key(file: Path, line: bytes) -> None:
    """Appends in place, so that the file keeps the owner and permissions with which the server reads it."""
    try:
        with file.open("ab") as handle:
            handle.write(line if file.read_bytes().endswith(b"\n") else b"\n" + line)
            handle.flush()
            sync_file(handle.fileno())
    except OSError as error:
        raise ToolFailed(f"Cannot write {file}: {error.strerror}.") from error


add_update_command(vault, "pause", VAULTS, {"pause": True}, "is paused", "Pause log archiving to a vault.")
add_update_command(vault, "resume", VAULTS, {"pause": False}, "is resumed", "Resume log archiving to a vault.")
add_remove_command(vault, VAULTS, "Remove a vault from the server, without deleting its files.")


@click.group("schedule", cls=SectionedGroup, epilog=EXIT_CODES)
def schedule() -> None:
    """Manage scheduled backups and maintenance tasks."""


@schedule.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("cron")
@click.option("--timezone", default="UTC", help="Time zone of the cron expression, such as Europe/Berlin. [UTC]")
@click.option(
    "--action", type=click.Choice(ACTIONS), default="backup", help="Task to run; `look` rescans the vault. [backup]"
)
@export_option(kind=EXISTING_TABLE)
@click.option("--vault", "vaults", multiple=True, metavar="NAME", help="Only this vault; may be repeated. [all]")
@click.option("--full", is_flag=True, default=None, help="For backup: always take a full backup.")
@click.option("--depth", type=click.Choice(DEPTHS), help="For verify: as in `rewinddb verify`. [files]")
@click.option("--parts", type=click.IntRange(1), help="For verify: each run checks one of N parts.")
@click.option("--to", metavar="NAME", help="For sync: the vault to copy to.")
@client_options
def add_schedule(name: str, selected: tuple[str, ...], vaults: tuple[str, ...], **flags: Any) -> None:
    """Run a task at the times of a cron expression, such as "0 3 * * *"."""
    with connect_command(flags) as (output, client):
        fields = {field: flags[field] for field in ("cron", "timezone", "action", "full", "depth", "parts", "to")}
        fields |= {"id": str(uuid4()), "name": name, "vaults": list(vaults), **split_names(selected)}
        client.insert(SCHEDULES, without_none(fields))
        row = client.row_by_name(SCHEDULES, name)
        output.done([_format_schedule(row), f"schedule {name} added"], row)


def _format_schedule(row: ScheduleRow) -> str:
    task = " ".join([*(["full"] if row.get("full") else []), str(row["action"]), *row["databases"], *row["tables"]])
    next_run = f", next {row['next_run']}" if row["next_run"] else ""
    runs = plural(row["runs"], "run") + ("" if row["enabled"] else ", paused")
    return f"{row['name']}: {task} at {row['cron']} ({row['timezone']}){next_run}, {runs}"


@schedule.command("list", epilog=EXIT_CODES)
@client_options
def list_schedules(**flags: Any) -> None:
    """List the schedules."""
    with connect_command(flags) as (output, client):
        rows = client.rows(SCHEDULES)
        output.done(list(map(_format_schedule, rows)) or ["There are no schedules."], {"schedules": rows})


add_update_command(schedule, "pause", SCHEDULES, {"enabled": False}, "is paused", "Pause a schedule.")
add_update_command(schedule, "resume", SCHEDULES, {"enabled": True}, "is resumed", "Resume a paused schedule.")
add_remove_command(schedule, SCHEDULES, "Remove a schedule.")
