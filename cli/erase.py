"""`rewinddb erase`: deletes rows together with their past. The server does the work, as a job."""

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from rewinddb.cli.admin_client import Row, connect_command
from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.options import client_options, table_argument, where_option
from rewinddb.cli.output import EXIT_CODES, format_left_rows, format_table, print_message, warnings_of
from rewinddb.cli.system_tables import ERASURES
from rewinddb.cli.typed_keys import resolve_keys
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.text.formatting import plural

if TYPE_CHECKING:
    from rewinddb.cli.rows import ErasureJob, Remainder

ELSEWHERE = "Not covered: dumps, exports, log files, and vaults or data directories that this cluster does not manage."


@click.command("erase", cls=SectionedCommand, epilog=EXIT_CODES)
@table_argument("table", "DB[.TABLE]")
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@where_option
@click.option("--dropped", is_flag=True, help="Purge a whole table, or a database DB, after its drop. Takes no KEY.")
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("--keep-copies", is_flag=True, help="Leave the tables that restores and undos copied from this one.")
@click.option("--purge", is_flag=True, help="Also remove the bytes now. This deletes the history of all tables.")
@click.option("--yes", is_flag=True, help="Do not ask before a purge.")
@client_options
def erase(table: str, keys: tuple[str, ...], dry_run: bool, purge: bool, **flags: Any) -> None:
    """Delete rows with all their earlier versions, for good.

    No query of the past, undo, branch or restore returns them afterwards. KEY is a primary key, as JSON or plain text.
    In place of KEY, --where selects the rows of a table or of a whole database.
    """
    if flags["where"] and (keys or flags["dropped"]):
        raise click.UsageError("--where cannot be combined with KEY or --dropped.")
    if flags["dropped"] and keys:
        raise click.UsageError("--dropped erases all rows, so it takes no KEY.")
    if not (flags["dropped"] or keys or flags["where"]):
        raise click.UsageError(
            "Missing argument 'KEY', or --where. To erase a whole table, drop it and give --dropped."
        )
    purge |= flags["dropped"]
    request: Row = {"table": table, "copies": not flags["keep_copies"]}
    with connect_command(flags) as (output, client):

        def run(is_dry: bool, **fields: Any) -> ErasureJob:
            row = {**request, "dry_run": is_dry, **fields}
            return client.run_job(ERASURES, row, "erase", quiet=output.quiet, cancellation_hint=_cancellation_hint)

        def are_known(readings: Sequence[Any]) -> list[bool]:
            """A key that was erased before counts, so that the same command completes an interrupted job."""
            found = run(is_dry=True, keys=list(readings))
            return [count > 0 or at in found["erased_before"] for at, count in enumerate(found["versions"])]

        resolved = resolve_keys(keys, table, are_known)
        selection = RepairSelection.from_arguments(keys=resolved.keys, where=flags["where"])
        request |= {**selection.as_fields(), "dropped": flags["dropped"], "purge": purge}
        if purge and not dry_run and not flags["yes"]:
            _confirm(resolved.added_to(run(is_dry=True)), resolved.typed, flags["where"])
        row = resolved.added_to(run(dry_run))
        output.warn(*warnings_of(row, flags["where"]))
        output.done(list(format_erasure(row, resolved.typed)), row)


def _confirm(preview: ErasureJob, keys: Sequence[str], where: Sequence[str]) -> None:
    warnings = warnings_of(preview, where)
    print_message("\n".join([*warnings, *preview.get("incomplete", ()), *format_erasure(preview, keys)]))
    click.echo("Erase the rows and delete that history? [y/N] ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not answer:
        click.echo(err=True)
        raise BadSetting("Nothing was erased, because a purge must be confirmed.", "Add --yes.")
    if answer.strip().lower() not in ("y", "yes"):
        raise ToolFailed("Nothing was erased.")


def _cancellation_hint(row: ErasureJob) -> str:
    if row["dry_run"] or row["state"] == "queued":
        return "Nothing was erased."
    is_erased = row["log_index"] and "where" not in row
    return f"The rows {'are' if is_erased else 'may be'} erased. The same command completes the job."


def format_erasure(row: ErasureJob, keys: Sequence[str]) -> Iterator[str]:
    """Describes a finished row of the system table `erasures`. `keys` are those of the request, as typed."""
    is_dry = row["dry_run"]
    versions = row["versions"]
    if row.get("dropped"):
        yield f"{'Would erase' if is_dry else 'Erased'} all rows with their earlier versions:"
    elif versions and not any(versions):
        yield f"Found nothing to erase for {plural(row['key_count'], 'key')} in:"
    else:
        yield f"{'Would erase' if is_dry else 'Erased'} {plural(row['key_count'], 'key')} with all earlier versions:"
    for table in row["tables"]:
        rows = "dropped" if table["is_dropped"] else plural(table["rows"], "current row")
        role = " (a copy)" if table["is_copy"] else " (a source)" if table.get("is_source") else ""
        yield f"  {table['table']}{role}: {rows}"
    yield from (_format_key(row, at, key) for at, key in enumerate(keys) if versions or at in row["not_there"])
    yield from format_left_rows(row)
    yield ""
    if row["purge"]:
        since = "" if row["lost_since"] is None else f" from {row['lost_since']} until now"
        if is_dry:
            yield "The purge deletes the history of all tables and branches, after a full backup into every vault."
            yield f"The recovery window{since} would be lost."
        else:
            places = "all servers, branches and vaults"
            if row.get("dropped"):
                places = "the places that this purge reaches" if row["remains"] else "all servers and vaults"
            elif row["remains"]:
                places = "all servers and branches, and this cluster's older backups and log are deleted"
            yield f"The bytes are removed from {places}. The recovery window{since} is gone."
        if row["remains"]:
            yield from ("", "A purge does not reach these:", "")
            yield from format_table(("WHERE", "WHAT", "UNTIL"), map(_remainder_cells, row["remains"]))
            yield ""
    else:
        yield from (f"Their bytes {'would ' if is_dry else ''}remain on disk, where no command returns them:", "")
        yield from format_table(("WHERE", "WHAT", "UNTIL"), map(_remainder_cells, row["remains"]))
        yield from ("", _purge_hint(row))
    yield ELSEWHERE


def _purge_hint(row: ErasureJob) -> str:
    if any(one["where"].startswith("cluster ") for one in row["remains"]):
        return "--purge removes them now, except from the cluster's files and any deleted objects."
    is_kept = any(one["what"].startswith("deleted objects") for one in row["remains"])
    kept = ["the deleted objects"] if is_kept else []
    if any(one["until"].startswith("they are deleted there") for one in row["remains"]):
        kept.append("the backups that this cluster may not delete")
    return f"--purge removes them now{', except for ' if kept else ''}{' and '.join(kept)}."


def _format_key(row: ErasureJob, at: int, key: str) -> str:
    if not row.get("versions"):
        return f"The key {key} has no current row"
    if count := row["versions"][at]:
        return f"Key {key}: {plural(count, 'version')}{', but no current row' if at in row['not_there'] else ''}"
    if at in row["erased_before"]:
        return f"Key {key}: no versions since it was last erased"
    return f"Key {key}: no versions"


def _remainder_cells(remainder: Remainder) -> list[str]:
    time = remainder["not_before"]
    until = remainder["until"] if time is None else f"{time} at the earliest: {remainder['until']}"
    return [remainder["where"], remainder["what"], until]
