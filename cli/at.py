"""`rewinddb at`: serves a moment of the past to drivers, until it is stopped.

One rule: nothing of it is left. From a vault the moment is rebuilt here. A running server makes a branch of it, from
what it keeps itself and from its vaults.
"""

from __future__ import annotations

import re
import signal
import threading
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from rewinddb.backup.vaults.recovery_target import format_time, parse_recovery_target
from rewinddb.backup.vaults.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import connection_options, pop_connection_params
from rewinddb.cli.output import (
    EXIT_CODES,
    Output,
    RestoreProgressBar,
    VaultArguments,
    now_ms,
    output_options,
    parse_target_in_vault,
    vault_options,
)
from rewinddb.dump.progress import ProgressBar, plural
from rewinddb.model.errors import BadSetting

DEFAULT_PORT: Final = 28016
VAULT_ONLY_OPTIONS: Final = ("image", "driver_port", "bind", "temp_dir", "dry_run")  # flags
_RELATIVE_TIME: Final = re.compile(r"-(\d+[smhdw])+\Z")


class RecoveryTargetCommand(SectionedCommand):
    """A command with a moment as an argument: `-10m` is one, and no flag."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(ctx, [f"now{arg}" if _RELATIVE_TIME.match(arg) else arg for arg in args])


@click.command("at", cls=RecoveryTargetCommand, epilog=EXIT_CODES)
@click.argument("moment")
@vault_options
@click.option("--image", metavar="NAME", help="Begin with this image. [the newest that leads to the moment]")
@click.option(
    "--driver-port",
    type=click.IntRange(0, 65535),
    default=DEFAULT_PORT,
    help=f"With --vault: port for drivers. [{DEFAULT_PORT}]",
)
@click.option(
    "--bind",
    metavar="ADDRESS",
    default="127.0.0.1",
    help="With --vault: listen here; `all` is every network. [127.0.0.1]",
)
@click.option(
    "--temp-dir", type=PathArgument(exists=True, file_okay=False, path_type=Path), help="Folder for the copy."
)
@click.option("--dry-run", is_flag=True, help="With --vault: only say what would be read.")
@output_options
@connection_options("--server-port")
@click.pass_context
def at(ctx: click.Context, /, moment: str, **flags: Any) -> None:
    """Serve a moment of the past, read-only, over the driver protocol, until stopped.

    A running server (-c) makes a copy that shares its files, at a port of its own. With --vault, the moment is rebuilt
    here, and no server is needed. Users and passwords are those of that moment. The copy is deleted at the end.
    """
    output, vault_given = Output(flags), VaultArguments.pop_from(flags)
    given = {name: flags.pop(name) for name in VAULT_ONLY_OPTIONS}
    with output.errors():
        parse_recovery_target(moment, now_ms())
        if vault_given.vault is None:
            wrong = [
                name for name in VAULT_ONLY_OPTIONS if ctx.get_parameter_source(name) == ParameterSource.COMMANDLINE
            ]
            if wrong:
                raise BadSetting(f"--{wrong[0].replace('_', '-')} needs a vault: --vault URL.")
            _serve_branch(output, moment, flags)
        else:
            _serve_from_vault(output, vault_given, moment, **given)


def _serve_branch(output: Output, moment: str, flags: dict[str, Any]) -> None:
    """Has a server make a branch, and drops it at the end."""
    from rewinddb.cli.branch import create_branch, local_client
    from rewinddb.cli.branch_run import renew_until, temporary_branch

    target = pop_connection_params({**flags, "driver_port": flags["server_port"]})
    content = {"at": moment, "read_only": True, "keep_passwords": True}
    stopped = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopped.set())
    client = local_client(target)
    with temporary_branch(partial(create_branch, content), client, "at") as made:
        output.notice(f"The server shows {made['moment']} until this command is stopped.")
        click.echo(f"Listening for client driver connections on port {made['port']}")  # as a server says it
        renew_until(stopped.wait, client, made["name"], output)


def _serve_from_vault(
    output: Output,
    vault_given: VaultArguments,
    moment: str,
    image: str | None,
    driver_port: int,
    bind: str,
    temp_dir: Path | None,
    dry_run: bool,
) -> None:
    """Rebuilds the moment from a vault, and serves it in this process."""
    from rewinddb.app.point_in_time_server import PointInTimeOptions, serve_point_in_time
    from rewinddb.backup.recovery.gap_report import gaps_at_restore
    from rewinddb.backup.recovery.partial_restore import plan_full_restore
    from rewinddb.backup.recovery.restore_plan import retry_with_older_image

    vault = vault_given.open()
    wanted = parse_target_in_vault(vault, moment)

    def serve(planned: Any) -> int:
        if dry_run:
            output.done(planned.describe(), planned.as_plain())
        for line in planned.describe():
            output.notice(line)
        place = PointInTimeOptions(driver_port, "0.0.0.0" if bind == "all" else bind, temp_dir)
        return serve_point_in_time(planned, place, RestoreProgressBar(bar), now_ms, partial(ready, planned.base))

    def ready(base: Any, made: Any) -> None:
        when = format_time(made.rebuilt.time_ms)
        bar.__exit__(None, None, None)
        output.notice(f"{plural(made.rebuilt.rows, 'row', 'rows')} as of log index {made.rebuilt.log_index} ({when})")
        gaps = gaps_at_restore(made.rebuilt, base.source, base.contents.segments)
        for line in (*(() if made.not_back is None else made.not_back.in_words()), *format_gap_lines(gaps_field(gaps))):
            output.warn(line)

    bar = ProgressBar("loading rows", None, output.show_progress)
    with bar:
        _, code = retry_with_older_image(
            lambda without: plan_full_restore(vault, wanted, image, None, without), serve, output.warn
        )
    raise SystemExit(code)
