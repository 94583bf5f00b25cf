"""`rewinddb at`: serves a past state to drivers, read-only, until it is stopped.

With --vault the state is restored in this process; otherwise a running server creates a temporary branch. Either copy
is deleted at the end.
"""

import signal
import threading
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.branch_location import local_client
from rewinddb.cli.branch_run import renew_until, temporary_branch
from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import DIRECTORY, RECOVERY_TARGETS, connection_options, output_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, Output, RestoreProgressBar
from rewinddb.cli.vault_arguments import VaultArguments, image_option, now_ms, parse_target_in_vault, vault_options
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import format_time, parse_duration_ms, plural

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
    from rewinddb.backup.recovery.restore.partial_restore import PartialRestorePlan
    from rewinddb.backup.recovery.restore.restore_directory import NewCluster

DEFAULT_PORT: Final = 28016
VAULT_ONLY_OPTIONS: Final = ("image", "driver_port", "bind", "temp_dir", "dry_run")


class RecoveryTargetCommand(SectionedCommand):
    """A command whose argument may be a relative time such as `-10m`, which click would parse as options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        relative = {arg for arg in args if arg.startswith("-") and parse_duration_ms(arg[1:]) is not None}
        return super().parse_args(ctx, [f"now{arg}" if arg in relative else arg for arg in args])


@click.command("at", cls=RecoveryTargetCommand, epilog=f"TARGET is one of: {RECOVERY_TARGETS}\n\n{EXIT_CODES}")
@click.argument("target", type=TARGET)
@vault_options
@image_option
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
    help="With --vault: address to listen on; `all` for every interface. [127.0.0.1]",
)
@click.option("--temp-dir", type=DIRECTORY, help="With --vault: directory for the copy.")
@click.option("--dry-run", is_flag=True, help="With --vault: only show what would be read.")
@output_options
@connection_options("--server-port")
@click.pass_context
def at(ctx: click.Context, /, target: str, **flags: Any) -> None:
    """Serve a past state to drivers, read-only, until stopped.

    A running server (-c) serves a copy that shares its files, on a separate port. With --vault, the state is restored
    locally and no server is needed. The copy has the newest users, passwords and grants of the server or vault,
    and is deleted at the end.
    """
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    local_options = {name: flags.pop(name) for name in VAULT_ONLY_OPTIONS}
    with output.errors():
        parse_recovery_target(target, now_ms())
        if vault_args.vault is not None:
            raise SystemExit(_serve_from_vault(output, vault_args, target, **local_options))
        for name in VAULT_ONLY_OPTIONS:
            if ctx.get_parameter_source(name) == ParameterSource.COMMANDLINE:
                raise BadSetting(f"--{name.replace('_', '-')} needs a vault: --vault URL.")
        _serve_branch(output, target, flags)


def _serve_branch(output: Output, target: str, flags: dict[str, Any]) -> None:
    client = local_client(pop_connection_params({**flags, "driver_port": flags["server_port"]}))
    stopped = threading.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: stopped.set())
    with temporary_branch(client, {"at": target, "read_only": True, "keep_passwords": True}, "at") as branch:
        output.notice(f"Serving the state as of {branch['moment']} until this command is stopped.")
        click.echo(f"Listening for client driver connections on port {branch['port']}")  # the same line as `serve`
        renew_until(stopped.wait, client, branch["name"], output)


def _serve_from_vault(
    output: Output,
    vault_args: VaultArguments,
    target_text: str,
    *,
    image: str | None,
    driver_port: int,
    bind: str,
    temp_dir: Path | None,
    dry_run: bool,
) -> int:
    """Restores the state and serves it in this process. Returns the exit code."""
    from rewinddb.app.point_in_time_server import PointInTimeOptions, serve_point_in_time
    from rewinddb.backup.recovery.reading.newest_users import newest_catalog, newest_history
    from rewinddb.backup.recovery.reading.restore_plan import retry_with_older_image
    from rewinddb.backup.recovery.restore.gap_report import gaps_at_restore
    from rewinddb.backup.recovery.restore.partial_restore import plan_full_restore

    vault = vault_args.open(target_text, image).vault
    target = parse_target_in_vault(vault, target_text)

    def serve(planned: RestorePlan | PartialRestorePlan) -> int:
        if dry_run:
            output.done(planned.describe(), planned.as_plain())
        output.notice(*planned.describe())
        newest = newest_catalog(newest_history(vault_args.access(), vault, now_ms()))
        options = PointInTimeOptions(driver_port, "0.0.0.0" if bind == "all" else bind, temp_dir)
        return serve_point_in_time(
            planned, newest, options, RestoreProgressBar(bar), now_ms, partial(report_ready, planned.base)
        )

    def report_ready(base: RestorePlan, cluster: NewCluster) -> None:
        bar.stop()
        state = cluster.rebuilt
        output.notice(f"{plural(state.rows, 'row')} as of log index {state.log_index} ({format_time(state.time_ms)})")
        gaps = gaps_at_restore(state, base.source)
        if cluster.missing_data is not None:
            output.warn(*cluster.missing_data.in_words())
        output.warn(*format_gap_lines(gaps_field(gaps)))

    with output.progress_bar("loading rows") as bar:
        return retry_with_older_image(partial(plan_full_restore, vault, target, image, None), serve, output.warn)[1]
