"""`rewinddb alerts ...`: who is told of alarms.

One rule: a secret is never an argument. Flags name files: the password's on the servers, all others here.
"""

from __future__ import annotations

from typing import Any

import click

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.click_classes import PathArgument, SectionedGroup
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, Output
from rewinddb.cli.row_commands import add_remove_command, add_update_command
from rewinddb.model.errors import BadSetting
from rewinddb.model.text_files import read_text
from rewinddb.server.alerts.messages import KINDS
from rewinddb.server.system_tables.alert_documents import TARGETS


@click.group("alerts", cls=SectionedGroup, epilog=EXIT_CODES)
def alerts() -> None:
    """Who is told when something is wrong, and when it is over."""


@alerts.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("url", required=False)
@click.option("--kind", type=click.Choice(KINDS), help="What it takes. [mail for smtp://, else webhook: plain JSON]")
@click.option("--url-file", type=PathArgument(), metavar="FILE", help="Holds the URL, where that is a secret.")
@click.option(
    "--routing-key-file", type=PathArgument(), metavar="FILE", help="Holds the key of PagerDuty's integration."
)
@click.option("--to", multiple=True, metavar="ADDRESS", help="For mail; may be repeated.")
@click.option("--from", "sender", metavar="ADDRESS", help="For mail. [rewinddb@ the mail server]")
@click.option(
    "--mail-password-file",
    type=PathArgument(),
    metavar="FILE",
    help="On the servers: the password for the mail server.",
)
@click.option(
    "--tls-ca-file",
    type=PathArgument(),
    metavar="FILE",
    help="On the servers: the certificates to trust. [the usual ones]",
)
@click.option("--no-starttls", is_flag=True, help="For mail without a login: do not encrypt the connection.")
@click.option("--proxy", metavar="URL|none", help="HTTP or SOCKS proxy. [https_proxy or http_proxy of the servers]")
@click.option("--critical-only", is_flag=True, help="Tell it of critical alarms only.")
@client_options
def add(
    name: str,
    url: str | None,
    kind: str | None,
    url_file: str | None,
    routing_key_file: str | None,
    to: tuple[str, ...],
    sender: str | None,
    mail_password_file: str | None,
    tls_ca_file: str | None,
    no_starttls: bool,
    proxy: str | None,
    critical_only: bool,
    **flags: Any,
) -> None:
    """Tell somebody of alarms from now on.

    URL is that of a webhook, or of a mail server, such as smtp://user@mail.example.com.
    """
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        if url and url_file:
            raise BadSetting("Give the URL or --url-file, not both.")
        given = {
            "kind": kind,
            "url": _read_secret(url_file) if url_file else url,
            "routing_key": _read_secret(routing_key_file) if routing_key_file else None,
            "to": list(to) or None,
            "from": sender,
            "password_file": mail_password_file,
            "tls_ca_file": tls_ca_file,
            "starttls": False if no_starttls else None,
            "proxy": proxy,
            "critical_only": critical_only or None,
        }
        client.insert(TARGETS, {"name": name, **{field: value for field, value in given.items() if value is not None}})
        output.done(
            [f"{name} is told of alarms. `rewinddb alerts test {name}` sends a test"], client.row_by_name(TARGETS, name)
        )


def _read_secret(file: str) -> str:
    """The first line of a file. Raises BadSetting."""
    try:
        return "".join(read_text(file).splitlines()[:1]).strip()
    except OSError as error:
        raise BadSetting(f"{file} cannot be read: {error.strerror}.") from error


@alerts.command("list", epilog=EXIT_CODES)
@client_options
def list_targets(**flags: Any) -> None:
    """List who is told, and whether the alerts arrive."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        rows = client.rows(TARGETS)
        output.done([_format_target(row) for row in rows] or ["Nobody is told of alarms."], {"targets": rows})


def _format_target(row: dict[str, Any]) -> str:
    wanted = "critical alarms" if row["critical_only"] else "all alarms"
    whom = f" to {', '.join(row['to'])}" if row["to"] else ""
    why = f": {row['error']}" if row["error"] else ""
    return f"{row['name']}: {wanted} by {row['kind']}{whom}, {row['state']}{why}"


@alerts.command("test", epilog=EXIT_CODES)
@click.argument("name")
@client_options
def test(name: str, **flags: Any) -> None:
    """Send a message to a target, and say whether it was taken."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        client.row_by_name(TARGETS, name)
        client.update(TARGETS, name, {"test": True})
        output.done([f"{name} has taken the test"], client.row_by_name(TARGETS, name))


add_update_command(
    alerts, "pause", TARGETS, {"enabled": False}, "is told nothing", "Tell a target nothing for a while."
)
add_update_command(
    alerts, "resume", TARGETS, {"enabled": True}, "is told of alarms again", "Tell a paused target again."
)
add_remove_command(alerts, TARGETS, "Remove a target.")
