"""`rewinddb alerts`: manages the targets that are notified of issues.

Secrets are read from files, never from arguments. The mail password file is on the servers; the others are local.
"""

from typing import TYPE_CHECKING, Any, Final

import click

from rewinddb.cli.admin_client import connect_command, without_none
from rewinddb.cli.click_classes import SectionedGroup
from rewinddb.cli.options import client_options, file_option, same_server
from rewinddb.cli.output import EXIT_CODES
from rewinddb.cli.row_commands import add_remove_command, add_update_command
from rewinddb.cli.system_tables import MEMBERS, SystemTable
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.text_files import read_text
from rewinddb.server.alerts import TARGETS_TABLE
from rewinddb.server.alerts.messages import KINDS

if TYPE_CHECKING:
    from rewinddb.cli.rows import AlertTargetRow

TARGETS: Final[SystemTable[AlertTargetRow]] = SystemTable(TARGETS_TABLE)
PROXY_WARNING: Final = (
    "This server is a proxy. Queries that it passes on to the RethinkDB cluster are not reported as destructive, so "
    "this target gets such reports only after the cutover."
)


@click.group("alerts", cls=SectionedGroup, epilog=EXIT_CODES)
def alerts() -> None:
    """Manage the targets that are notified when an issue begins or is resolved."""


@alerts.command("add", epilog=EXIT_CODES)
@click.argument("name")
@click.argument("url", required=False)
@click.option("--kind", type=click.Choice(KINDS), help="Message format. [mail for smtp://, else webhook: plain JSON]")
@file_option("--url-file", help="Read the URL from this file, if it is a secret.")
@file_option("--routing-key-file", help="Read PagerDuty's integration key from this file.")
@click.option("--to", multiple=True, metavar="ADDRESS", help="Mail recipient; may be repeated.")
@click.option("--from", "sender", metavar="ADDRESS", help="Mail sender. [rewinddb@ the mail server]")
@file_option("--mail-password-file", help="File on the servers with the SMTP password.")
@file_option("--tls-ca-file", help="File on the servers with trusted certificates. [the system's]")
@click.option("--no-starttls", is_flag=True, help="For mail without a login: do not encrypt the connection.")
@click.option("--proxy", metavar="URL|none", help="HTTP or SOCKS proxy. [https_proxy or http_proxy of the servers]")
@click.option("--critical-only", is_flag=True, help="Send only critical issues.")
@click.option(
    "--destructive-queries/--no-destructive-queries",
    default=True,
    help="Whether to report drops, and unusual mass deletions and updates. [report]",
)
@client_options
def add(name: str, url: str | None, url_file: str | None, routing_key_file: str | None, **flags: Any) -> None:
    """Add a notification target.

    URL is a webhook, or a mail server such as smtp://user@mail.example.com.
    """
    with connect_command(flags) as (output, client):
        if url and url_file:
            raise BadSetting("Give the URL or --url-file, not both.")
        row = {
            "name": name,
            "kind": flags["kind"],
            "url": _read_secret(url_file) if url_file else url,
            "routing_key": _read_secret(routing_key_file) if routing_key_file else None,
            "to": list(flags["to"]) or None,
            "from": flags["sender"],
            "password_file": flags["mail_password_file"],
            "tls_ca_file": flags["tls_ca_file"],
            "starttls": False if flags["no_starttls"] else None,
            "proxy": flags["proxy"],
            "critical_only": flags["critical_only"] or None,
            "destructive_queries": flags["destructive_queries"],
        }
        client.insert(TARGETS, without_none(row))
        if flags["destructive_queries"] and all(one["server_id"] != client.server_id for one in client.rows(MEMBERS)):
            output.warn(PROXY_WARNING)  # the cluster behind the proxy has answered with its own ID
        added = f"alert target {name} added; `{same_server('alerts', 'test', name)}` sends a test message"
        output.done([added], client.row_by_name(TARGETS, name))


def _read_secret(file: str) -> str:
    """Returns the first line of a file. Raises BadSetting."""
    try:
        return "".join(read_text(file).splitlines()[:1]).strip()
    except OSError as error:
        raise BadSetting(f"{file} cannot be read: {error.strerror}.") from error


@alerts.command("list", epilog=EXIT_CODES)
@client_options
def list_targets(**flags: Any) -> None:
    """List the targets and their delivery status."""
    with connect_command(flags) as (output, client):
        rows = client.rows(TARGETS)
        output.done(list(map(_format_target, rows)) or ["There are no alert targets."], {"targets": rows})


def _format_target(row: AlertTargetRow) -> str:
    issues = "critical issues" if row["critical_only"] else "all issues"
    issues += " and destructive queries" if row.get("destructive_queries") else ""
    recipients = f" to {', '.join(row['to'])}" if row["to"] else ""
    error = f": {row['error']}" if row["error"] else ""
    return f"{row['name']}: {issues} by {row['kind']}{recipients}, {row['state']}{error}"


@alerts.command("test", epilog=EXIT_CODES)
@click.argument("name")
@client_options
def test(name: str, **flags: Any) -> None:
    """Send a test message to a target and report whether it was accepted."""
    with connect_command(flags) as (output, client):
        client.row_by_name(TARGETS, name)
        client.update(TARGETS, name, {"test": True})
        output.done([f"{name} accepted the test message"], client.row_by_name(TARGETS, name))


add_update_command(alerts, "pause", TARGETS, {"enabled": False}, "is paused", "Pause notifications to a target.")
add_update_command(alerts, "resume", TARGETS, {"enabled": True}, "is resumed", "Resume notifications to a target.")
add_remove_command(alerts, TARGETS, "Remove a target.")
