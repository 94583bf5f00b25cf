"""Verbs that change or remove a named row of a system table, such as `vault pause NAME` and `alerts remove NAME`.

One rule: a row that there is not is an error, with the name that was probably meant.
"""

from __future__ import annotations

from typing import Any

import click

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, Output


def add_update_command(
    group: click.Group, verb: str, table: str, changes: dict[str, Any], said: str, text: str
) -> None:
    """A verb that changes fields."""

    @group.command(verb, help=text, epilog=EXIT_CODES)
    @click.argument("name")
    @client_options
    def change(name: str, **flags: Any) -> None:
        output = Output(flags)
        with output.errors(), AdminClient(pop_connection_params(flags)) as client:
            client.update(table, _key(client.row_by_name(table, name)), changes)
            output.done([f"{name} {said}"], client.row_by_name(table, name))


def add_remove_command(group: click.Group, table: str, text: str) -> None:
    """The verb `remove`."""

    @group.command("remove", help=text, epilog=EXIT_CODES)
    @click.argument("name")
    @click.option("--dry-run", is_flag=True, help="Only say whether there is one of that name.")
    @client_options
    def remove(name: str, dry_run: bool, **flags: Any) -> None:
        output = Output(flags)
        with output.errors(), AdminClient(pop_connection_params(flags)) as client:
            row = client.row_by_name(table, name)
            if not dry_run:
                client.delete(table, _key(row))
            output.done([f"{name} {'would be ' if dry_run else ''}removed"], row)


def _key(row: dict[str, Any]) -> str:
    """Some tables have the name as their key."""
    return str(row.get("id", row["name"]))
