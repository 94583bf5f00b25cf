"""Builds subcommands that update or remove a named row of a system table, such as `vault pause NAME`."""

from typing import Any

import click

from rewinddb.cli.admin_client import Row, connect_command
from rewinddb.cli.options import client_options
from rewinddb.cli.output import EXIT_CODES
from rewinddb.cli.system_tables import SystemTable


def add_update_command(
    group: click.Group, command: str, table: SystemTable[Any], changes: Row, outcome: str, summary: str
) -> None:
    """Adds a subcommand that applies `changes`. `outcome` follows the row's name in its output."""

    @group.command(command, help=summary, epilog=EXIT_CODES)
    @click.argument("name")
    @client_options
    def update(name: str, **flags: Any) -> None:
        with connect_command(flags) as (output, client):
            client.update(table, _primary_key(client.row_by_name(table, name)), changes)
            output.done([f"{name} {outcome}"], client.row_by_name(table, name))


def add_remove_command(group: click.Group, table: SystemTable[Any], summary: str) -> None:
    @group.command("remove", help=summary, epilog=EXIT_CODES)
    @click.argument("name")
    @click.option("--dry-run", is_flag=True, help="Only check that it exists.")
    @client_options
    def remove(name: str, dry_run: bool, **flags: Any) -> None:
        with connect_command(flags) as (output, client):
            row = client.row_by_name(table, name)
            if not dry_run:
                client.delete(table, _primary_key(row))
            output.done([f"{name} {'would be ' if dry_run else ''}removed"], row)


def _primary_key(row: Row) -> str:
    return str(row.get("id", row["name"]))  # some tables are keyed by name
