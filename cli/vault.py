"""The verbs on places and times: `vault add|list|check|sync|key|pause|resume|remove`, `schedule add|list|...`.

One rule: a secret is never an argument. Flags name files and environment variables, on the server's machine.
"""

from __future__ import annotations

import base64
import os
import time
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

import click

from rewinddb.backup.vaults.locations import directory_url
from rewinddb.cli.admin_client import POLL_INTERVAL_S, AdminClient
from rewinddb.cli.click_classes import PathArgument, SectionedGroup
from rewinddb.cli.options import client_options, export_option, pop_connection_params
from rewinddb.cli.output import (
    EXIT_CODES,
    EXIT_FAILED,
    Output,
    VaultArguments,
    output_options,
    split_names,
    vault_options,
)
from rewinddb.cli.row_commands import add_remove_command, add_update_command
from rewinddb.cli.vault_listing import size
from rewinddb.dump.progress import plural
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.os_calls import sync_file

PROBE_TIMEOUT_S: Final = 15.0
STARTING: Final = "starting"
CHECKING: Final = "checking"
OK: Final = "ok"
REFUSED: Final = "refused"
UNAVAILABLE: Final = "unavailable"
ACTIONS: Final = ("backup", "verify", "drill", "expire", "synthesise", "sync", "look")


@click.group("vault", cls=SectionedGroup, epilog=EXIT_CODES)
def vault() -> None:
    """The places that keep backups and the log."""


@vault.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("url")
@click.option("--key-file", type=PathArgument(), metavar="FILE", help="Encrypt with the newest key in this file.")
@click.option(
    "--passphrase-file", type=PathArgument(), metavar="FILE", help="Encrypt with the passphrase in this file."
)
@click.option(
    "--options-file", type=PathArgument(), metavar="FILE", help="JSON with options of the file system, secrets too."
)
@click.option(
    "--env", "environment", multiple=True, metavar="OPTION=VARIABLE", help="Option of the file system, from a variable."
)
@click.option("--level", type=click.IntRange(0, 19), help="Compression level of zstd, 0 for none. [2]")
@click.option("--optional", "is_optional", is_flag=True, help="Do not keep the log for it while it cannot be reached.")
@click.option("--keep-images", type=click.IntRange(1), help="Retention: the newest so many images stay.")
@click.option("--keep-days", type=float, help="Retention: images of so many days stay.")
@click.option("--window-days", type=float, help="Retention: every moment of so many days stays restorable.")
@click.option("--minimum-images", type=click.IntRange(1), help="Retention: at least so many images stay.")
@client_options
def add(
    name: str,
    url: str,
    key_file: str | None,
    passphrase_file: str | None,
    options_file: str | None,
    environment: tuple[str, ...],
    level: int | None,
    is_optional: bool,
    **flags: Any,
) -> None:
    """Add a vault; from now on the log is shipped to it. Files and variables are those of the server."""
    policy = ("keep_images", "keep_days", "window_days", "minimum_images")
    retention = {field: value for field in policy if (value := flags.pop(field)) is not None}
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        row: dict[str, Any] = {"id": str(uuid4()), "name": name, "url": _parse_url(url), "required": not is_optional}
        files = {"key_file": key_file, "passphrase_file": passphrase_file, "options_file": options_file}
        row |= {field: str(Path(file).absolute()) for field, file in files.items() if file}
        row |= {"environment": _parse_environment(environment)} if environment else {}
        row |= {} if level is None else {"level": level}
        row |= {"retention": retention} if retention else {}
        shown = _add_and_probe(client, row)
        why = shown["error"] or "see its row"
        if shown["state"] in (REFUSED, UNAVAILABLE):
            is_refused = shown["state"] == REFUSED
            text = "is refused, and not added" if is_refused else "cannot be written to, and is not added"
            output.failed(f"vault {name} {text}: {why}", shown)
        if shown["state"] != OK:
            output.warn(f"vault {name} is added, but its state is {shown['state']}: {why}")
        for server, seen in shown.get("servers", {}).items():
            if seen not in (OK, CHECKING):
                output.warn(f"server {server} does not reach vault {name}, and could not go on with it: {seen}")
        output.done([_format_vault(shown), f"vault {name} added"], shown)


def _add_and_probe(client: AdminClient, row: dict[str, Any]) -> dict[str, Any]:
    """The row of a new vault once it was tried. No row stays of one that cannot be used, or if this ends before."""
    is_good = False
    try:
        client.insert("vaults", row)
        shown = _wait_for_probes(client, row["name"])
        is_good = shown["state"] not in (REFUSED, UNAVAILABLE)
        return shown
    finally:
        if not is_good:
            client.delete("vaults", row["id"])


def _parse_url(text: str) -> str:
    if not text:
        raise BadSetting("The URL of the vault is empty.", "Give one such as file:///var/backups/rewinddb.")
    return text if "://" in text else directory_url(text)


def _parse_environment(texts: tuple[str, ...]) -> dict[str, str]:
    for text in texts:
        if "=" not in text:
            raise BadSetting(f"--env takes OPTION=VARIABLE, not {text}.")
    return dict(text.split("=", 1) for text in texts)


def _wait_for_probes(client: AdminClient, name: str) -> dict[str, Any]:
    """The vault's row once all servers have tried it."""
    until_s = time.monotonic() + PROBE_TIMEOUT_S
    while True:
        row = client.row_by_name("vaults", name)
        is_tried = row["state"] != STARTING and CHECKING not in row.get("servers", {}).values()
        if is_tried or time.monotonic() >= until_s:
            return row
        time.sleep(POLL_INTERVAL_S)


def _format_vault(row: dict[str, Any]) -> str:
    parts = [f"{row['name']}: {row['url']}", str(row["state"])]
    if row["error"]:
        parts.append(str(row["error"]))
    if row["shipped_index"] is not None:
        parts.append(f"log shipped up to entry {row['shipped_index']}")
    if row["gap"] is not None:
        parts.append(f"gap {row['gap']:.1f} s")
    return ", ".join(parts)


@vault.command("list", epilog=EXIT_CODES)
@client_options
def list_vaults(**flags: Any) -> None:
    """List the server's vaults and how the shipping of the log goes."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        rows = client.rows("vaults")
        output.done([_format_vault(row) for row in rows] or ["The server has no vaults."], {"vaults": rows})


@vault.command("check", epilog=f"{EXIT_CODES} A check that fails is a failure.")
@click.argument("name", required=False)
@vault_options
@client_options
def check(name: str | None, **flags: Any) -> None:
    """Check that vaults can be reached, are this cluster's, and have the newest of the log; a line each."""
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        checks = _check_url(given) if given.is_url else []
        if not given.is_url:
            with AdminClient(pop_connection_params(flags)) as client:
                wanted = name or given.vault
                rows = [client.row_by_name("vaults", wanted)] if wanted else client.rows("vaults")
                checks = [line for row in rows for line in _check_row(client, row)]
        failed = [what for what, why in checks if why]
        lines = [f"{what}: {f'FAILED: {why}' if why else 'ok'}" for what, why in checks]
        document = {"checks": [{"check": what, "ok": not why, "why": why or None} for what, why in checks]}
        output.done(lines, document, EXIT_FAILED if failed else 0)


def _check_row(client: AdminClient, row: dict[str, Any]) -> list[tuple[str, str]]:
    name = row["name"]
    checks = [(f"{name}: log is shipped", "" if row["state"] == OK else f"{row['state']}, {row['error'] or ''}")]
    missing = row["missing"]
    checks.append((f"{name}: log without holes", f"lacks entries {missing[0]} to {missing[1]}" if missing else ""))
    try:
        contents = client.row("vault_contents", name) or {}
    except ToolFailed as error:
        return [*checks, (f"{name}: can be read", error.message)]
    return [*checks, (f"{name}: can be read", ""), *_check_contents(name, contents)]


def _check_url(given: VaultArguments) -> list[tuple[str, str]]:
    from rewinddb.backup.vaults.inventory import inventory

    return [(f"{given.vault}: can be read", ""), *_check_contents(str(given.vault), inventory(given.open()))]


def _check_contents(name: str, contents: dict[str, Any]) -> list[tuple[str, str]]:
    damaged = contents["damaged"]
    whole = [image for image in contents["images"] if not image["selection"]]
    return [
        (f"{name}: manifests open", damaged[0]["why"] if damaged else ""),
        (f"{name}: has an image of the whole server", "" if whole else "take one with `rewinddb backup`"),
    ]


@vault.command("sync", epilog=EXIT_CODES)
@click.argument("source", metavar="FROM")
@click.argument("target", metavar="TO")
@client_options
def sync(source: str, target: str, **flags: Any) -> None:
    """Copy to the vault TO what it lacks of the vault FROM."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        asked = {"task": "sync", "vaults": [source], "to": target}
        row = client.run_job("backup_tasks", asked, "sync", output.show_progress)
        result = (row["result"] or {}).get(source, {})
        copied = f"{plural(result['images'], 'image', 'images')}, {result['objects']} objects, {size(result['bytes'])}"
        output.done([f"{source} to {target}: {copied}", "sync successful"], row)


@vault.command("key", epilog=EXIT_CODES)
@click.argument("file", type=PathArgument(path_type=Path))
@click.option("--add", "is_rotation", is_flag=True, help="Add a newer key to a file that is there.")
@output_options
def key(file: Path, is_rotation: bool, **flags: Any) -> None:
    """Make a key file for a vault. What is written is encrypted with its last key, older ones open what is there."""
    from rewinddb.backup.vaults.sealing import key_id, new_key, read_key_file

    output = Output(flags)
    with output.errors():
        if file.exists() != is_rotation:
            raise BadSetting(
                f"{file} is there already; --add puts a newer key into it."
                if file.exists()
                else f"{file} is not there; make it without --add."
            )
        before = read_key_file(file).ids if is_rotation else []
        made = new_key()
        handle = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        with os.fdopen(handle, "wb") as out:
            out.write(base64.b64encode(made) + b"\n")
            out.flush()
            sync_file(out.fileno())
        ids = [*before, key_id(made).hex()]
        output.done(
            [f"{file}: key {ids[-1]}, {plural(len(ids), 'key', 'keys')} in all"], {"file": str(file), "keys": ids}
        )


add_update_command(vault, "pause", "vaults", {"pause": True}, "is paused", "Ship no log to a vault for a while.")
add_update_command(vault, "resume", "vaults", {"pause": False}, "is resumed", "Ship the log to a paused vault again.")
add_remove_command(vault, "vaults", "Remove a vault from the server. Its files stay.")


@click.group("schedule", cls=SectionedGroup, epilog=EXIT_CODES)
def schedule() -> None:
    """What the server does by itself, and when."""


@schedule.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("cron")
@click.option("--timezone", default="UTC", help="Zone of the cron expression, such as Europe/Berlin. [UTC]")
@click.option("--action", type=click.Choice(ACTIONS), default="backup", help="What to do. [backup]")
@export_option
@click.option("--vault", "vaults", multiple=True, metavar="NAME", help="Only this vault; may be repeated. [all]")
@click.option("--depth", type=click.Choice(("manifest", "files", "rows")), help="For verify: how deep to look. [files]")
@click.option("--parts", type=click.IntRange(1), help="For verify: each run checks one of so many parts.")
@click.option("--to", metavar="NAME", help="For sync: the vault to copy to.")
@client_options
def add_schedule(
    name: str,
    cron: str,
    timezone: str,
    action: str,
    wanted: tuple[str, ...],
    vaults: tuple[str, ...],
    depth: str | None,
    parts: int | None,
    to: str | None,
    **flags: Any,
) -> None:
    """Do something at the times of a cron expression, such as "0 3 * * *"."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        row: dict[str, Any] = {"id": str(uuid4()), "name": name, "cron": cron, "timezone": timezone, "action": action}
        row |= {**split_names(wanted), "vaults": list(vaults)}
        given = {"depth": depth, "parts": parts, "to": to}
        row |= {field: value for field, value in given.items() if value is not None}
        client.insert("backup_schedules", row)
        shown = client.row_by_name("backup_schedules", name)
        output.done([_format_schedule(shown), f"schedule {name} added"], shown)


def _format_schedule(row: dict[str, Any]) -> str:
    what = [str(row["action"]), *row["databases"], *row["tables"]]
    state = "" if row["enabled"] else ", paused"
    following = f", next {row['next_run']}" if row["next_run"] else ""
    return f"{row['name']}: {' '.join(what)} at {row['cron']} ({row['timezone']}){following}, {row['runs']} runs{state}"


@schedule.command("list", epilog=EXIT_CODES)
@client_options
def list_schedules(**flags: Any) -> None:
    """List the schedules."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        rows = client.rows("backup_schedules")
        output.done([_format_schedule(row) for row in rows] or ["There are no schedules."], {"schedules": rows})


add_update_command(
    schedule, "pause", "backup_schedules", {"enabled": False}, "is paused", "Skip a schedule's times for a while."
)
add_update_command(schedule, "resume", "backup_schedules", {"enabled": True}, "is resumed", "Resume a paused schedule.")
add_remove_command(schedule, "backup_schedules", "Remove a schedule.")
