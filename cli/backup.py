"""The backup commands: `backup`, `backups`, `verify`, `drill`, `consolidate`, `expire` and `hold`.

By default the server does the work, as a job. With --vault URL the command works on the vault directly.
"""

import shlex
import tempfile
from collections.abc import Callable, Collection
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

import click
from msgspec import to_builtins

from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import AdminClient, JobFailed, Row, connect_command, without_none
from rewinddb.cli.click_classes import EXISTING_TABLE, SectionedCommand, SectionedGroup
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import (
    DIRECTORY,
    RECOVERY_TARGETS,
    archive_options,
    client_options,
    export_option,
    output_options,
    pop_connection_params,
    same_server,
)
from rewinddb.cli.output import EXIT_CODES, EXIT_FAILED, Output, RestoreProgressBar, format_rate
from rewinddb.cli.retention import pop_retention, retention_options
from rewinddb.cli.storage import verify_storage
from rewinddb.cli.suggested_commands import complete_commands
from rewinddb.cli.system_tables import BACKUP_TASKS, BACKUPS, VAULTS
from rewinddb.cli.vault_arguments import (
    OpenedVault,
    VaultArguments,
    image_option,
    now_ms,
    parse_target_in_vault,
    split_names,
    vault_options,
)
from rewinddb.cli.vault_listing import ListedVault, format_kind, format_vault, read_contents, summarize_vault
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.selection import parse_name
from rewinddb.model.text.digits import parse_digits
from rewinddb.model.text.formatting import format_size, plural
from rewinddb.server.jobs.pipe import ReportingPipe

if TYPE_CHECKING:
    from rewinddb.cli.rows import (
        ConsolidationReport,
        DeletionReport,
        DrillReport,
        HoldReport,
        StoredImage,
        TaskJob,
        VerifySummary,
    )

DEPTHS: Final = ("manifest", "files", "rows")


@click.command("backup", cls=SectionedCommand, epilog=EXIT_CODES)
@export_option(kind=EXISTING_TABLE)
@click.option("--name", help="Its name in the system tables `backups` and `backup_log`.")
@click.option("--max-rate", type=click.IntRange(1), metavar="BYTES", help="Limit in bytes per second.")
@click.option("--full", is_flag=True, help="Store all rows, not only those that changed since the last backup.")
@click.option("--hold", is_flag=True, help="Exempt it from retention.")
@click.option("--vault", "vaults", multiple=True, metavar="NAME", help="Only into this vault; may be repeated. [all]")
@client_options
def backup(
    selected: tuple[str, ...], name: str | None, max_rate: int | None, hold: bool, vaults: tuple[str, ...], **flags: Any
) -> None:
    """Take a base backup of the server, or of some databases or tables, and wait until it is verified.

    The backup is incremental if the vault has an earlier one to build on.
    """
    with connect_command(flags) as (output, client):
        if any("/" in vault for vault in vaults):
            raise BadSetting("--vault takes names of the server's vaults here; `rewinddb vault add` adds one.")
        request = {**split_names(selected), "vaults": list(vaults), "hold": hold}
        request |= without_none({"name": name or None, "max_bytes_per_s": max_rate, "full": flags["full"] or None})
        row = client.run_job(BACKUPS, request, "backup", quiet=output.quiet)
        assert row["seconds"] is not None  # it has finished
        lines = [
            f"{plural(row['rows'], 'row')}, {format_size(row['bytes'])}, as of log index {row['log_index']}",
            *([f"taken by {row['server']}"] if row.get("server") else []),
            *(line for image in row["images"] for line in _format_stored_image(image)),
            f"{row['seconds']:.2f} seconds, {format_rate(row['rows'], row['seconds'])}",
            "backup successful",
        ]
        output.warn(*row["warnings"])
        output.done(lines, row)


def _format_stored_image(image: StoredImage) -> list[str]:
    reason = f", because {image['full_because']}" if image.get("full_because") else ""
    return [
        f"base backup {image['image']} in vault {image['vault']} ({image['url']}), {format_size(image['bytes'])}",
        f"    {format_kind(image)}{reason}",
    ]


@click.group("backups", cls=SectionedGroup, invoke_without_command=True, epilog=EXIT_CODES)
@vault_options
@client_options
def backups(**flags: Any) -> None:
    """List each vault's base backups, archived log, restorable time ranges and latest checks."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if vault_args.is_url:
            from rewinddb.backup.vaults.planning.inventory import list_vault

            vaults = [ListedVault(None, to_builtins(list_vault(vault_args.open().vault)))]
        else:
            with AdminClient(pop_connection_params(flags)) as client:
                vaults = _list_server_vaults(client, vault_args.vault)
        lines = [complete_commands(line) for vault in vaults for line in [*format_vault(vault), ""]]
        for line in lines[:-1] or ["The server has no vaults; add one with `rewinddb vault add`."]:
            output.result(line)
        document = {"vaults": list(map(summarize_vault, vaults))}
        if unreachable := [row for row, contents in vaults if row is not None and contents is None]:
            errors = (f"vault {row['name']} cannot be listed: {row['error']}" for row in unreachable)
            output.failed("; ".join(errors), document)
        output.done([], document)


def _list_server_vaults(client: AdminClient, name: str | None) -> list[ListedVault]:
    listed = []
    for vault in client.rows(VAULTS) if name is None else [client.row_by_name(VAULTS, name)]:
        try:
            listed.append(ListedVault(vault, read_contents(client, vault["name"])))
        except ToolFailed as error:
            listed.append(ListedVault({**vault, "error": error.message}, None))
    return listed


@backups.command("export", epilog=EXIT_CODES)
@click.option(
    "--to", default="latest", type=TARGET, metavar="TARGET", help=f"Recovery target: {RECOVERY_TARGETS} [latest]"
)
@image_option
@archive_options
@click.option("--temp-dir", type=DIRECTORY, help="Directory in which the rows are sorted.")
@vault_options
@output_options
def export_archive(to: str, image: str | None, file: str | None, selected: tuple[str, ...], **flags: Any) -> None:
    """Export a past state from a vault (--vault URL) as a dump archive that RethinkDB's tools can read.

    A full archive includes users and permissions. `rewinddb restore FILE` restores them; RethinkDB's tool does not.
    """
    from rewinddb.backup.dump_export import DumpExportOptions, export
    from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_vault, retry_with_older_image
    from rewinddb.backup.recovery.restore.partial_restore import plan_partial_restore
    from rewinddb.backup.vaults.format.plan import NoBaseImage
    from rewinddb.dump.dump import default_top_directory
    from rewinddb.dump.formats.codec import codec_for_file, get_codec
    from rewinddb.operating_system.publishing import check_file

    output, vault_args = Output(flags, to_stderr=file == "-"), VaultArguments.pop_from(flags)
    with output.errors():
        names = tuple(map(parse_name, selected))
        codec = flags["compress"] or codec_for_file(file or "")
        default_name = f"{default_top_directory()}.tar{get_codec(codec).suffix}"
        path = None if file == "-" else Path(file or default_name).absolute()
        if path is not None:
            check_file(path, overwrite=flags["overwrite_file"])
        vault = vault_args.open(to, image).vault
        target = parse_target_in_vault(vault, to)
        options = DumpExportOptions(
            path, names, codec, flags["level"], flags["threads"], flags["temp_dir"], flags["overwrite_file"]
        )

        def plan(without: Collection[str]) -> RestorePlan:
            try:
                return plan_from_vault(vault, target, image, selected, without=without)
            except NoBaseImage:
                parts = None if selected or image else plan_partial_restore(vault, target, without=without)
                if parts is None or len(parts.planned) > 1:
                    raise
                selection = ", ".join(parts.base.plan.image.selection)
                output.warn(f"Only {selection}: there is no backup of the whole server.")
                return parts.base

        with output.progress_bar("loading rows") as bar:
            planned, exported = retry_with_older_image(
                plan, lambda planned: export(planned, options, RestoreProgressBar(bar), bar), output.warn
            )
        summary, gaps = exported
        done = f"Done ({summary.seconds:.2f} seconds): {path or '<stdout>'}"
        document = {"file": None if path is None else str(path), **asdict(summary), "plan": planned.as_plain()}
        document |= gaps_field(gaps)
        output.done([f"    {summary.line()}", *format_gap_lines(document), done], document)


class VaultTask:
    """Runs a maintenance task on the server's vaults or, with --vault URL, in this process, and prints the result."""

    def __init__(self, title: str, flags: dict[str, Any]) -> None:
        self.output = Output(flags)
        self.vault_args = VaultArguments.pop_from(flags)
        self._title = title
        self._flags = flags

    def run(
        self,
        request: Row,
        run_locally: Callable[[OpenedVault, RestoreProgressBar], object],
        format_result: Callable[[str, Any], list[str]],
    ) -> NoReturn:
        """Runs the task and exits.

        Args:
            request: the task as a row of `backup_tasks`.
            run_locally: does the same on an open vault, and returns the same result as the server.
            format_result: formats the result for one vault, given the vault's name.
        """
        if self.vault_args.is_url:
            opened = self.vault_args.open(image=next(iter(request.get("images", ())), None))
            with self.output.progress_bar(self._title) as bar:
                document = to_builtins(run_locally(opened, RestoreProgressBar(bar)))
            results = {opened.vault.url: document}
            if self._warn_of_problems(results):
                self.output.done([f"{self._title} failed"], document, EXIT_FAILED)
        else:
            document = self._run_on_server(request)
            results = document["result"] or {}
        lines = [line for name, result in results.items() for line in format_result(name, result)]
        self.output.done([*lines, f"{self._title} successful"], document)

    def _run_on_server(self, request: Row) -> TaskJob:
        request = {**request, "vaults": [] if self.vault_args.vault is None else [self.vault_args.vault]}
        with AdminClient(pop_connection_params(self._flags)) as client:
            try:
                return client.run_job(BACKUP_TASKS, request, self._title, quiet=self.output.quiet)
            except JobFailed as error:
                self._warn_of_problems(cast("TaskJob", error.row)["result"] or {})
                raise

    def _warn_of_problems(self, results: dict[str, Row]) -> bool:
        """Returns whether there are any."""
        problems = [f"{name}: {problem}" for name, result in results.items() for problem in result.get("problems", ())]
        for problem in problems:
            self.output.warn(problem)
        return bool(problems)


@click.command("verify", cls=SectionedCommand, epilog=f"{EXIT_CODES} Any problem found is a failure.")
@click.option(
    "--depth",
    type=click.Choice(DEPTHS),
    default="files",
    help="manifest: manifests and sizes; files: also all checksums; rows: also rebuild and compare the rows. [files]",
)
@click.option("--part", metavar="K/N", help="Check only part K of N of the objects.")
@click.option(
    "--storage", is_flag=True, help="Instead of vaults, read the files of all members and compare their rows."
)
@vault_options
@client_options
def verify(depth: str, part: str | None, storage: bool, **flags: Any) -> None:
    """Check the integrity of base backups and the archived log, or of the servers' storage."""
    if storage:
        verify_storage(flags, has_vault_options=part is not None or depth != "files")

    def run_locally(opened: OpenedVault, progress: RestoreProgressBar) -> object:
        from rewinddb.backup import vault_jobs
        from rewinddb.backup.vault_requests import VerifyVault

        with tempfile.TemporaryDirectory(prefix="rewinddb-verify-") as scratch:
            vault, rows = opened.ref, Path(scratch) / "rows"
            request = VerifyVault(vault=vault, writer=OfflineTool(), depth=depth, part=fraction, scratch=rows)
            return vault_jobs.verify(request, ReportingPipe(progress))

    task = VaultTask("verify", flags)
    with task.output.errors():
        fraction = None if part is None else _parse_part(part)
        task.run({"task": "verify", "depth": depth, "part": fraction}, run_locally, _format_verification)


def _parse_part(text: str) -> tuple[int, int]:
    first, _, second = text.partition("/")
    k, n = parse_digits(first), parse_digits(second)
    if k is None or n is None or not 1 <= k <= n:
        raise BadSetting(f"--part takes K/N with 1 <= K <= N, not {text}.")
    return k, n


def _format_verification(name: str, result: VerifySummary) -> list[str]:
    counts = f"{_format_contents(result['images'], result['slices'], ', ')}, {plural(result['objects'], 'object')}"
    return [
        f"{name}: {counts}, {format_size(result['bytes'])}, {plural(result['rows'], 'row')} compared, no problems",
        *(f"    note: {note}" for note in result["notes"]),
    ]


def _format_contents(images: int, segments: int, separator: str) -> str:
    return plural(images, "base backup") + separator + plural(segments, "log segment")


@click.command("drill", cls=SectionedCommand, epilog=EXIT_CODES)
@vault_options
@client_options
def drill(**flags: Any) -> None:
    """Test a restore: restore the latest state into a temporary directory, check it, and report the recovery time."""

    def run_locally(opened: OpenedVault, progress: RestoreProgressBar) -> object:
        from rewinddb.backup import vault_jobs
        from rewinddb.backup.vault_requests import RunDrill

        with tempfile.TemporaryDirectory(prefix="rewinddb-drill-") as scratch:
            url = task.vault_args.access().url
            request = RunDrill(vault=opened.ref, writer=OfflineTool(), scratch=Path(scratch) / "rows", url=url)
            return vault_jobs.drill(request, ReportingPipe(progress))

    task = VaultTask("drill", flags)
    with task.output.errors():
        task.run({"task": "drill"}, run_locally, _format_drill)


def _format_drill(name: str, result: DrillReport) -> list[str]:
    seconds = result["restore_seconds"]
    restored = f"{plural(result['rows'], 'row')} as of log index {result['log_index']}"
    indexes = result["indexes"]
    ready = f"{name}: ready after {seconds} s, of which {result['index_seconds']} s for "
    return [
        f"{name}: {restored} in {seconds} s ({format_rate(result['rows'], seconds)}), no differences",
        *([ready + plural(indexes, "index", "indexes")] if indexes else []),
        *format_gap_lines(result),
    ]


@click.command("consolidate", cls=SectionedCommand, epilog=EXIT_CODES)
@vault_options
@client_options
def consolidate(**flags: Any) -> None:
    """Merge the newest chain of incremental backups into a full backup, without reading the server's data.

    The chain stays until the retention policy deletes it.
    """

    def run_locally(opened: OpenedVault, progress: RestoreProgressBar) -> object:
        from rewinddb.backup import vault_jobs
        from rewinddb.backup.vault_requests import ConsolidateImages

        request = ConsolidateImages(vault=opened.ref, writer=OfflineTool())
        return vault_jobs.consolidate(request, ReportingPipe(progress))

    task = VaultTask("consolidate", flags)
    with task.output.errors():
        task.run({"task": "consolidate"}, run_locally, _format_consolidation)


def _format_consolidation(name: str, result: ConsolidationReport) -> list[str]:
    return [
        f"{name}: full backup {image['image']} from {image['parent']}, {format_size(image['stored_bytes'])}"
        for image in result["images"]
    ] or [f"{name}: nothing to consolidate: there is no incremental backup after the last full one"]


@click.command("expire", cls=SectionedCommand, epilog=EXIT_CODES)
@click.option(
    "--image",
    "images",
    multiple=True,
    metavar="NAME",
    help="Delete this base backup, unless retention keeps it. Those that depend on it are consolidated first.",
)
@retention_options
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted.")
@vault_options
@client_options
def expire(images: tuple[str, ...], dry_run: bool, **flags: Any) -> None:
    """Delete the base backups and archived log that the retention policy does not keep.

    The retention options need --vault URL. A server's vault has its own policy, set with `rewinddb vault update`.
    """

    def run_locally(opened: OpenedVault, progress: RestoreProgressBar) -> object:
        from rewinddb.backup import vault_jobs
        from rewinddb.backup.vault_requests import DeleteImages, ExpireImages
        from rewinddb.backup.vaults.lifecycle.retention import parse_policy

        ref, policy = opened.ref, parse_policy(retention)
        pipe = ReportingPipe(progress)
        if images:
            named = DeleteImages(
                vault=ref, writer=OfflineTool(), images=list(images), retention=policy, now_ms=now_ms(), dry_run=dry_run
            )
            return vault_jobs.delete(named, pipe)
        if opened.passed and not opened.is_holder and opened.vault.url != task.vault_args.access().url.rstrip("/"):
            urls = " or ".join(f"--vault {shlex.quote(url)}" for url in (*opened.passed, opened.vault.url))
            raise ToolFailed("Nothing is deleted: the vault holds several clusters.", f"Choose one with {urls}.")
        retires = bool(opened.passed)
        request = ExpireImages(
            vault=ref, writer=OfflineTool(), retention=policy, now_ms=now_ms(), dry_run=dry_run, retires=retires
        )
        return vault_jobs.expire(request, pipe)

    task, retention = VaultTask("expire", flags), pop_retention(flags)
    with task.output.errors():
        if retention and not task.vault_args.is_url:
            options = (f"--{field.replace('_', '-')}={value:g}" for field, value in retention.items())
            command = same_server("vault", "update", task.vault_args.vault or "NAME", *options)
            raise BadSetting("A server's vault has its own retention policy.", f"Change it with `{command}`.")
        request = {"task": "delete", "images": list(images)} if images else {"task": "expire"}
        task.run({**request, "dry_run": dry_run}, run_locally, _format_expiry)


def _format_expiry(name: str, result: DeletionReport) -> list[str]:
    action = "would delete" if result["dry_run"] else "deleted"
    consolidation = "would consolidate" if result["dry_run"] else "consolidated"
    return [
        f"{name}: {action} {_format_contents(len(result['images']), result['slices'], ' and ')}",
        *(f"    {consolidation} base backup {image}" for image in result.get("consolidated", ())),
        *(f"    {action} base backup {image}" for image in result["images"]),
        *(f"    {action} the files of an unfinished backup: {backup}" for backup in result["leftovers"]),
        *(f"    kept base backup {image}: {reason}" for image, reason in result["kept"].items()),
        *(f"    note: {note}" for note in result.get("notes", ())),
    ]


@click.command("hold", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("image")
@click.option("--release", is_flag=True, help="Remove the hold.")
@vault_options
@client_options
def hold(image: str, release: bool, **flags: Any) -> None:
    """Exempt a base backup from retention."""

    def run_locally(opened: OpenedVault, progress: RestoreProgressBar) -> Row:
        from rewinddb.backup.vaults.lifecycle import holds

        (holds.release if release else holds.hold)(OfflineTool().attach(opened.vault), image)
        return {"images": [image], "held": not release}

    action = "release" if release else "hold"
    task = VaultTask(action, flags)
    with task.output.errors():
        task.run({"task": action, "images": [image]}, run_locally, _format_hold)


def _format_hold(name: str, result: HoldReport) -> list[str]:
    return [f"{name}: {image} is {'held' if result['held'] else 'no longer held'}" for image in result["images"]]
