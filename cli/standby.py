"""`rewinddb standby`: the status and the promotion of a warm standby, through its data directory."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec

from rewinddb.app.standby import control
from rewinddb.cli.click_classes import ExistingDataDir, SectionedGroup
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import output_options
from rewinddb.cli.output import EXIT_FAILED, EXIT_OK, Output
from rewinddb.model.text.formatting import format_duration, format_time
from rewinddb.operating_system.os_calls import wall_seconds

data_dir_option = click.option(
    "--data-dir", required=True, type=ExistingDataDir(), metavar="DIR", help="The standby's data directory."
)


@click.group(cls=SectionedGroup)
def standby() -> None:
    """Inspect or promote a warm standby, on its machine. `rewinddb serve --standby` runs one."""


@standby.command(epilog="Exit codes: 0 following or promoted, 1 any other state, 2 usage error.")
@data_dir_option
@output_options
def status(data_dir: Path, **flags: Any) -> None:
    """Show a standby's state, position and lag."""
    output = Output(flags)
    with output.errors(name_options=False), control.open_standby(data_dir) as files:
        found = control.read_status(files)
    code = EXIT_OK if found.healthy or found.state == "promoted" else EXIT_FAILED
    output.done(_format_status(found), msgspec.to_builtins(found), code)


def _format_status(found: control.StandbyStatus) -> Iterator[str]:
    yield f"state: {found.state}{f'. {found.detail}' if found.detail else ''}"
    if found.vault is not None:
        yield f"vault: {found.vault}{f', log up to entry {found.vault_log_index}' if found.vault_log_index else ''}"
    if found.log_index is not None:
        yield f"applied: log index {found.log_index} ({found.time}) of the cluster {found.cluster_id}"
    if found.lag_seconds is not None:
        delay = f", with a delay of {format_duration(found.delay_seconds)}" if found.delay_seconds else ""
        yield f"lag: {found.lag_seconds:.1f} s{delay}"
        yield f"last complete scrub: {found.scrubbed or 'none yet'}"


@standby.command(epilog="Exit codes: 0 promoted, 1 refused or failed, 2 usage error.")
@data_dir_option
@click.option(
    "--to", type=TARGET, metavar="TARGET", help="Recovery target, as for `restore`. Required with a delay. [latest]"
)
@click.option("--without-vault", is_flag=True, help="Serve what the standby has, even if the vault cannot be read.")
@output_options
def promote(data_dir: Path, to: str | None, without_vault: bool, **flags: Any) -> None:
    """Turn a standby into an ordinary server, and wait until it is ready.

    Run `rewinddb demote` on the old cluster first, or stop it. The promotion is refused while the vault is still being
    written. It makes the old cluster read-only, unless --without-vault is given.
    """
    output = Output(flags)
    with output.errors(name_options=False), control.open_standby(data_dir) as files:
        if to is not None:
            from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target

            to = parse_recovery_target(to, int(1000 * wall_seconds())).absolute_text
        try:
            done = control.promote(files, to, output.notice, without_vault)
        except KeyboardInterrupt:
            if files.promotion.read() is not None:
                output.warn("The promotion was already accepted, and continues.")
            raise
    output.warn(*done.warnings)
    time, predecessor = format_time(done.time_ms), done.predecessor or done.cluster_id
    lines = [
        f"The server is ready, with the data as of log index {done.log_index} ({time})",
        f"It has every write of the cluster {predecessor}"
        if done.is_lossless
        else f"Any later writes of the cluster {done.left_behind or predecessor} are not included",
        "promotion successful",
    ]
    document = {"state": "promoted", "log_index": done.log_index, "time": time, "predecessor": predecessor}
    output.done(lines, {**document, "lossless": done.is_lossless, "warnings": done.warnings})
