"""`rewinddb repair` and `rewinddb verify --storage`."""

from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.click_classes import ExistingDataDir, SectionedCommand
from rewinddb.cli.options import output_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, Output, RestoreProgressBar
from rewinddb.cli.system_tables import MEMBERS, STORAGE_CHECKS
from rewinddb.cli.vault_arguments import VaultArguments, vault_options
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.text.formatting import format_size, plural

if TYPE_CHECKING:
    from rewinddb.cli.rows import MemberReport, StorageReport


@click.command(cls=SectionedCommand, epilog=EXIT_CODES)
@click.option("--data-dir", required=True, type=ExistingDataDir(), metavar="DIR", help="The server's data directory.")
@vault_options
@output_options
def repair(data_dir: Path, **flags: Any) -> None:
    """Rebuild the damaged rows of a stopped server, without losing an acknowledged write.

    The rows come from a sound checkpoint, one of the server's vaults, or the damaged storage if all its tables are
    readable, and from its own log. Give --vault URL only if the vault or its key has moved. If any row or log entry
    is missing, it keeps the old rows and prints the next steps.
    """
    from rewinddb.app.repair import repair as run_repair

    output, vault = Output(flags), VaultArguments.pop_from(flags)
    with output.errors(name_options=False), output.progress_bar("repairing") as bar:
        done = run_repair(data_dir, vault.access() if vault.is_given else None, RestoreProgressBar(bar), output.warn)
    if done is None and output.warnings:  # about the log, or a withdrawn finding
        output.done(["the rows are sound", "repair successful"], {"repaired": True, "warnings": output.warnings})
    if done is None:
        output.done(["The rows and the log are sound, so nothing was changed"], {"repaired": False})
    lines = [
        f"damaged: {done.finding}",
        f"rebuilt {plural(done.rows, 'row')} from {done.source}, as of log index {done.log_index}",
        f"the log is intact up to entry {done.last_index}, its last",
        f"the old files are in {done.kept}",
        "repair successful",
    ]
    document = {"repaired": True, "file": done.finding.file, "source": done.source, "rows": done.rows}
    output.done(lines, {**document, "log_index": done.log_index, "kept": done.kept, "warnings": output.warnings})


def _check_members(client: AdminClient) -> StorageReport:
    try:
        return client.lookup(STORAGE_CHECKS, "now")
    except ToolFailed as error:
        if "`rethinkdb.storage_checks` does not exist" not in error.message:
            raise
    problems = ["not checked: the server is a branch"]
    members: list[MemberReport] = [
        {"name": one["name"], "read_bytes": 0, "problems": problems} for one in client.rows(MEMBERS)
    ]
    return {"members": members, "compared_index": None, "problems": [] if members else problems}


def verify_storage(flags: dict[str, Any], has_vault_options: bool) -> NoReturn:
    output = Output(flags)
    with output.errors(name_options=False):
        if VaultArguments.pop_from(flags).is_given or has_vault_options:
            raise BadSetting("--storage checks the servers, so it cannot be combined with options for vaults.")
        with AdminClient(pop_connection_params(flags)) as client:
            report = _check_members(client)
    problems = [f"{one['name']}: {problem}" for one in report["members"] for problem in one["problems"]]
    for member in report["members"]:
        if not member["problems"]:
            output.result(f"{member['name']}: {format_size(member['read_bytes'])} read, no problems")
    if problems := problems + report["problems"]:
        message = "\n".join(["The storage did not pass the check. `rewinddb status` shows any repair.", *problems])
        output.failed(message, {**report, "error": message})
    if report["compared_index"] is not None:
        output.result(f"all members have the same rows at log index {report['compared_index']}")
    output.done(["verify successful"], report)
