"""`rewinddb demote` and `rewinddb promote`: stop the writes of a running cluster, and make it current again."""

from typing import Any

import click

from rewinddb.cli.admin_client import connect_command
from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.options import client_options
from rewinddb.cli.output import EXIT_CODES
from rewinddb.cli.system_tables import ROLE_CHANGES


@click.command(cls=SectionedCommand, epilog=EXIT_CODES)
@client_options
def demote(**flags: Any) -> None:
    """Make this cluster read-only, and wait until its vaults have every write.

    A standby can then take over without loss: run `rewinddb standby promote` there. `rewinddb promote` reverses the
    demotion.
    """
    with connect_command(flags) as (output, client):
        row = client.run_job(ROLE_CHANGES, {"action": "demote"}, "demotion", quiet=output.quiet)
    lines = [
        f"The cluster is read-only, and its vaults have every write up to log index {row['log_index']}",
        "Now run `rewinddb standby promote` on the standby",
        "demotion successful",
    ]
    output.done(lines, row)


@click.command(cls=SectionedCommand, epilog=EXIT_CODES)
@click.option("--discard", multiple=True, metavar="ID", help="A cluster to replace, whose own writes are given up.")
@client_options
def promote(discard: tuple[str, ...], **flags: Any) -> None:
    """Make this running cluster the current one, after a demotion or a failover test.

    Each cluster that --discard names becomes read-only, and the URLs of the vaults lead to this one. To turn a standby
    into a server, see `rewinddb standby promote`.
    """
    with connect_command(flags) as (output, client):
        row = client.run_job(
            ROLE_CHANGES, {"action": "promote", "discard": list(discard)}, "promotion", quiet=output.quiet
        )
    output.warn(*row.get("warnings", ()))
    resumed = [f"It replicates {url} again"] if (url := row.get("resumed_source")) else []
    output.done(["This cluster is current, and accepts writes", *resumed, "promotion successful"], row)
