"""The verbs on backups: `backup`, `backups`, `verify`, `drill`, `expire`, `hold`, `undrop`.

One rule: with -c the server does it, as a row of one of its tables; with --vault URL it is done here, on the vault.
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

import click

from rewinddb.backup.vaults.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import AdminClient, JobFailed
from rewinddb.cli.click_classes import PathArgument, SectionedCommand, SectionedGroup
from rewinddb.cli.options import archive_options, client_options, export_option, pop_connection_params
from rewinddb.cli.output import (
    EXIT_CODES,
    EXIT_FAILED,
    RECOVERY_TARGETS,
    Output,
    RestoreProgressBar,
    VaultArguments,
    now_ms,
    output_options,
    parse_target_in_vault,
    split_names,
    vault_options,
)
from rewinddb.cli.vault_listing import format_vault, size, summarize_unreachable_vault, summarize_vault
from rewinddb.dump.progress import ProgressBar, plural
from rewinddb.model.digits import parse_digits
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.selection import parse_name

DEPTHS: Final = ("manifest", "files", "rows")


def vault_names(given: VaultArguments) -> list[str]:
    """The vaults that a row of the server's tables is to name. Raises BadSetting for a URL."""
    if given.is_url:
        raise BadSetting("--vault has to be the name of one of the server's vaults here.")
    return [] if given.vault is None else [given.vault]


@click.command("backup", cls=SectionedCommand, epilog=EXIT_CODES)
@export_option
@click.option("--name", help="Its name in the tables `backups` and `backup_log`.")
@click.option("--max-rate", type=click.IntRange(1), metavar="BYTES", help="Bytes per second at most.")
@click.option("--hold", "is_held", is_flag=True, help="It never expires.")
@click.option("--vault", "vaults", multiple=True, metavar="NAME", help="Only into this vault; may be repeated. [all]")
@client_options
def backup(
    wanted: tuple[str, ...],
    name: str | None,
    max_rate: int | None,
    is_held: bool,
    vaults: tuple[str, ...],
    **flags: Any,
) -> None:
    """Take a backup of the server, of databases or of tables, and wait until it was read back."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        if any("/" in vault for vault in vaults):
            raise BadSetting("--vault takes names of the server's vaults here; `rewinddb vault add` adds one.")
        asked: dict[str, Any] = {**split_names(wanted), "vaults": list(vaults), "hold": is_held}
        asked |= {"name": name} if name else {}
        asked |= {"max_bytes_per_s": max_rate} if max_rate else {}
        row = client.run_job("backups", asked, "backup", output.show_progress)
        rate = f"{row['rows'] / max(row['seconds'], 0.001):,.0f} rows/s"
        lines = [
            f"{plural(row['rows'], 'row', 'rows')}, {size(row['bytes'])}, as of log index {row['log_index']}",
            *([f"taken by {row['server']}"] if row.get("server") else []),
            *(f"image {i['image']} in vault {i['vault']} ({i['url']}), {size(i['bytes'])}" for i in row["images"]),
            f"{row['seconds']:.2f} seconds, {rate}",
            "backup successful",
        ]
        for warning in row["warnings"]:
            output.warn(warning)
        output.done(lines, row)


@click.group("backups", cls=SectionedGroup, invoke_without_command=True, epilog=EXIT_CODES)
@vault_options
@client_options
def backups(**flags: Any) -> None:
    """List what vaults hold: images, log, moments that can be restored, proofs."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if given.is_url:
            from rewinddb.backup.vaults.inventory import inventory

            found = [summarize_vault(inventory(given.open()), None, ())]
        else:
            with AdminClient(pop_connection_params(flags)) as client:
                found = _list_server_vaults(client, given.vault)
        lines = [line for vault in found for line in [*format_vault(vault), ""]]
        output.done(lines[:-1] or ["The server has no vaults; add one with `rewinddb vault add`."], {"vaults": found})


@backups.command("export", epilog=EXIT_CODES)
@click.option("--to", "moment", default="latest", metavar="MOMENT", help=f"The moment: {RECOVERY_TARGETS} [latest]")
@click.option("--image", metavar="NAME", help="Begin with this image. [the newest that leads to the moment]")
@archive_options
@click.option(
    "--temp-dir",
    type=PathArgument(exists=True, file_okay=False, path_type=Path),
    help="Folder for the rows, while they are sorted.",
)
@vault_options
@output_options
def export_archive(
    moment: str,
    image: str | None,
    file: str | None,
    wanted: tuple[str, ...],
    overwrite_file: bool,
    compress: str | None,
    level: int | None,
    threads: int,
    temp_dir: Path | None,
    **flags: Any,
) -> None:
    """Write a moment of a vault (--vault URL) into an archive that RethinkDB's tools can read.

    An archive of everything has users and permissions, too. `rewinddb restore FILE` restores them, RethinkDB's tool
    does not.
    """
    from rewinddb.backup.dump_export import DumpExportOptions, export
    from rewinddb.backup.recovery.partial_restore import plan_partial_restore
    from rewinddb.backup.recovery.restore_plan import plan_from_vault
    from rewinddb.backup.vaults.plan import NoBaseImage
    from rewinddb.dump.codec import codec_for_file, get_codec
    from rewinddb.dump.dump import default_top_directory

    output, given = Output(flags, to_stderr=file == "-"), VaultArguments.pop_from(flags)
    with output.errors():
        names = tuple(parse_name(name) for name in wanted)
        codec = compress or codec_for_file(file or "")
        path = (
            None if file == "-" else Path(file or f"{default_top_directory()}.tar{get_codec(codec).suffix}").absolute()
        )
        if path is not None and path.exists() and not overwrite_file:
            raise BadSetting(f"Output file already exists: {path}")
        vault = given.open()
        meant = parse_target_in_vault(vault, moment)
        try:
            planned = plan_from_vault(vault, meant, image, wanted)
        except NoBaseImage:
            parts = None if wanted or image else plan_partial_restore(vault, meant)
            if parts is None or len(parts.planned) > 1:
                raise
            planned = parts.base
            output.warn(f"Only {', '.join(planned.plan.image.selection)}: there is no backup of the whole server.")
        options = DumpExportOptions(path, names, codec, level, threads, temp_dir)
        with ProgressBar("loading rows", None, output.show_progress) as bar:
            summary, gaps = export(planned, options, RestoreProgressBar(bar), bar)
        done = f"Done ({summary.seconds:.2f} seconds): {path or '<stdout>'}"
        document = {"file": None if path is None else str(path), **asdict(summary), "plan": planned.as_plain()}
        document |= gaps_field(gaps)
        output.done([f"    {summary.line()}", *format_gap_lines(document), done], document)


def _list_server_vaults(client: AdminClient, wanted: str | None) -> list[dict[str, Any]]:
    if wanted is not None:
        client.row_by_name("vaults", wanted)
    tasks = client.rows("backup_tasks")
    found = []
    for vault in client.rows("vaults"):
        if wanted in (None, vault["name"]):
            try:
                contents = client.row("vault_contents", vault["name"])
                found.append(summarize_vault(contents or {}, vault, tasks))
            except ToolFailed as error:
                found.append(summarize_unreachable_vault(vault, error.message))
    return found


@click.command("verify", cls=SectionedCommand, epilog=f"{EXIT_CODES} Problems that were found are a failure.")
@click.option(
    "--depth",
    type=click.Choice(DEPTHS),
    default="files",
    help="manifest: manifests and sizes; files: all hashes, too; rows: images are rebuilt and compared, too. [files]",
)
@click.option("--part", metavar="K/N", help="Only the k-th of n parts of the objects.")
@vault_options
@client_options
def verify(depth: str, part: str | None, **flags: Any) -> None:
    """Check that what vaults hold is whole."""
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        parts = _parse_part(part)
        asked = {"task": "verify", "depth": depth, "part": parts}
        if not given.is_url:
            return _run_server_task(output, given, asked, flags, "verify", _format_verification)
        from rewinddb.backup.recovery.verify import verify as look

        vault = given.open()
        with (
            tempfile.TemporaryDirectory(prefix="rewinddb-verify-") as scratch,
            ProgressBar("verify", None, output.show_progress) as bar,
        ):
            chosen = None if parts is None else (parts[0], parts[1])
            report = look(vault, depth, RestoreProgressBar(bar), Path(scratch) / "rows", chosen).as_plain()
        if report["problems"]:
            for problem in report["problems"]:
                output.warn(problem)
            output.done(["verify failed"], report, EXIT_FAILED)
        output.done([*_format_verification(vault.url, report), "verify successful"], report)


def _parse_part(text: str | None) -> list[int] | None:
    if text is None:
        return None
    first, _, second = text.partition("/")
    k, n = parse_digits(first), parse_digits(second)
    if k is None or n is None or not 1 <= k <= n:
        raise BadSetting(f"--part takes K/N with 1 <= K <= N, not {text}.")
    return [k, n]


def _format_verification(name: str, result: Any) -> list[str]:
    looked = f"{plural(result['images'], 'image', 'images')}, {result['slices']} slices, {result['objects']} objects"
    lines = [f"{name}: {looked}, {size(result['bytes'])}, {result['rows']} rows compared, no problems"]
    return [*lines, *(f"    note: {note}" for note in result["notes"])]


@click.command("drill", cls=SectionedCommand, epilog=EXIT_CODES)
@vault_options
@client_options
def drill(**flags: Any) -> None:
    """Restore the newest moment into a scratch folder, compare, and say how long it took."""
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if not given.is_url:
            return _run_server_task(output, given, {"task": "drill"}, flags, "drill", _format_drill)
        from rewinddb.backup.recovery.drill import drill as practise

        vault = given.open()
        with (
            tempfile.TemporaryDirectory(prefix="rewinddb-drill-") as scratch,
            ProgressBar("drill", None, output.show_progress) as bar,
        ):
            result = practise(vault, Path(scratch) / "rows", RestoreProgressBar(bar))
        if result["problems"]:
            for problem in result["problems"]:
                output.warn(problem)
            output.done(["drill failed"], result, EXIT_FAILED)
        output.done([*_format_drill(vault.url, result), "drill successful"], result)


def _format_drill(name: str, result: Any) -> list[str]:
    seconds = result["restore_seconds"]
    rate = f"{result['rows'] / max(seconds, 0.001):,.0f} rows/s"
    return [
        f"{name}: {result['rows']} rows as of log index {result['log_index']} in {seconds} s ({rate}), as they were",
        *format_gap_lines(result),
    ]


@click.command("expire", cls=SectionedCommand, epilog=EXIT_CODES)
@click.option(
    "--image", "images", multiple=True, metavar="NAME", help="Delete this image, unless the retention keeps it."
)
@click.option("--keep-images", type=click.IntRange(1), help="With a URL: the newest so many stay.")
@click.option("--keep-days", type=float, help="With a URL: images of so many days stay.")
@click.option("--window-days", type=float, help="With a URL: every moment of so many days stays restorable.")
@click.option("--minimum-images", type=click.IntRange(1), help="With a URL: at least so many images stay.")
@click.option("--dry-run", is_flag=True, help="Only say what would be deleted.")
@vault_options
@client_options
def expire(images: tuple[str, ...], dry_run: bool, **flags: Any) -> None:
    """Delete the images that the vaults' retention does not keep."""
    policy_names = ("keep_images", "keep_days", "window_days", "minimum_images")
    policy = {name: value for name in policy_names if (value := flags.pop(name)) is not None}
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if not given.is_url:
            if policy:
                raise BadSetting("A server's vault has its retention in its row: see `rewinddb vault add --help`.")
            asked = {"task": "delete", "images": list(images)} if images else {"task": "expire"}
            return _run_server_task(output, given, {**asked, "dry_run": dry_run}, flags, "expire", _format_expiry)
        from rewinddb.backup.vault_jobs import delete
        from rewinddb.backup.vault_jobs import expire as clean

        given.open()
        job = {"vault": given.access().as_plain(), "retention": policy, "now_ms": now_ms(), "dry_run": dry_run}
        with ProgressBar("expire", None, output.show_progress) as bar:
            line: Any = SimpleNamespace(step=RestoreProgressBar(bar))
            result = delete({**job, "images": list(images)}, line) if images else clean(job, line)
        output.done([*_format_expiry(str(given.vault), result), "expire successful"], result)


def _format_expiry(name: str, result: Any) -> list[str]:
    verb = "would delete" if result["dry_run"] else "deleted"
    lines = [f"{name}: {verb} {plural(len(result['images']), 'image', 'images')} and {result['slices']} slices"]
    lines += [f"    {verb} image {image}" for image in result["images"]]
    lines += [f"    {verb} the rest of an unfinished backup: {left}" for left in result["leftovers"]]
    return [*lines, *(f"    kept image {image}: {why}" for image, why in result["kept"].items())]


@click.command("hold", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("image")
@click.option("--release", "is_over", is_flag=True, help="End the hold.")
@vault_options
@client_options
def hold(image: str, is_over: bool, **flags: Any) -> None:
    """Keep an image, whatever the retention says."""
    output, given = Output(flags), VaultArguments.pop_from(flags)
    task = "release" if is_over else "hold"
    with output.errors():
        if not given.is_url:
            return _run_server_task(output, given, {"task": task, "images": [image]}, flags, task, _format_hold)
        from rewinddb.backup.vaults import holds

        (holds.release if is_over else holds.hold)(given.open(), image)
        result = {"images": [image], "held": not is_over}
        output.done([*_format_hold(str(given.vault), result), f"{task} successful"], result)


def _format_hold(name: str, result: Any) -> list[str]:
    what = "is held" if result["held"] else "is no longer held"
    return [f"{name}: {image} {what}" for image in result["images"]]


@click.command("undrop", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("name", metavar="DB[.TABLE]")
@click.option("--list", "lists", is_flag=True, help="List the drops of this name, and restore nothing.")
@click.option("--drop", type=click.IntRange(1), metavar="INDEX", help="Which drop, as --list shows it. [the newest]")
@click.option("--as", "renames", multiple=True, metavar="FROM=TO", help="Under another name: db=db or db.t=db.t.")
@click.option("--replace", is_flag=True, help="Replace the table or database that has its name now.")
@click.option("--dry-run", is_flag=True, help="Only say what would be brought back.")
@vault_options
@client_options
def undrop(name: str, lists: bool, drop: int | None, renames: tuple[str, ...], **flags: Any) -> None:
    """Bring back a dropped table or database, as it was just before the drop."""
    from rewinddb.cli.restore import parse_renames, restore_in_server
    from rewinddb.cli.writes import list_drops

    asked: dict[str, Any] = {flag: flags.pop(flag) for flag in ("replace", "dry_run")}
    output, given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        dropped = parse_name(name)
        if lists:
            if drop is not None or renames or asked["replace"] or given.vault is not None:
                raise BadSetting("--list only lists the drops that the server knows; give no other flags beside it.")
            list_drops(output, pop_connection_params(flags), dropped)
        if drop is None:
            output.notice(f"Using the newest drop of {dropped}. `rewinddb undrop {dropped} --list` shows all.")
            asked["undrop"] = name
        else:
            asked |= {"to": f"before-drop:{dropped}@{drop}", "database" if dropped.table is None else "table": name}
        restore_in_server(output, given, {**asked, "as": parse_renames(renames)}, pop_connection_params(flags))


# -- what they have in common


def _run_server_task(
    output: Output,
    given: VaultArguments,
    asked: dict[str, Any],
    flags: dict[str, Any],
    title: str,
    lines_of: Callable[[str, Any], list[str]],
) -> None:
    """A row of `backup_tasks`, followed to its end."""
    with AdminClient(pop_connection_params(flags)) as client:
        try:
            row = client.run_job("backup_tasks", {**asked, "vaults": vault_names(given)}, title, output.show_progress)
        except JobFailed as error:
            for vault, result in (error.row["result"] or {}).items():
                for problem in result.get("problems", ()):
                    output.warn(f"{vault}: {problem}")
            raise
    lines = [line for vault, result in (row["result"] or {}).items() for line in lines_of(vault, result)]
    output.done([*lines, f"{title} successful"], row)
