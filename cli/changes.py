"""`rewinddb changes`: writes the change stream of a database as JSON Lines."""

from pathlib import Path
from typing import Any

import click

from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import connection_options, file_option, pop_connection_params, quiet_option
from rewinddb.cli.output import EXIT_CODES, print_message
from rewinddb.dump.change_files import is_piped, open_writer
from rewinddb.dump.change_stream import copy_changes
from rewinddb.model.text.escaping import escape_indented


@click.command("changes", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("database", metavar="DB")
@click.option("--initial", is_flag=True, help="Begin with a snapshot, unless a position is saved.")
@click.option("--follow", is_flag=True, help="Keep running, and reconnect when the connection is lost.")
@file_option("--output", type=PathArgument(allow_dash=True), help="Append to this file. [standard output]")
@file_option("--position-file", help="Save the position in this file, and resume from it.")
@quiet_option
@connection_options("--driver-port")
def changes(
    *, database: str, initial: bool, follow: bool, output: str | None, position_file: str | None, **flags: Any
) -> None:
    """Write the changes of all tables of a database as JSON Lines, in order.

    Without --follow, it stops once it is current. With --output and --position-file, the file gets each change exactly
    once, even if the command or the server is killed. Rotate it by renaming it, or give a new name to the next run.
    """
    server = pop_connection_params(flags)

    def notify(message: str) -> None:
        if not flags["quiet"]:
            print_message(escape_indented(message))

    file = None if output is None or output == "-" else Path(output)
    if file is None and position_file is not None and is_piped():
        click.echo(
            "Warning: the position advances even if the program that reads the pipe fails, which loses changes. "
            "Write a file with --output, load it, and then delete it.",
            err=True,
        )
    try:
        with open_writer(file, None if position_file is None else Path(position_file), initial=initial) as writer:
            copy_changes(server, database, writer, initial=initial, follow=follow, notify=notify)
    except KeyboardInterrupt:
        if not follow:  # which has no other end
            raise
