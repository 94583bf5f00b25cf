"""`rewinddb history` and `rewinddb diff`: read-only views of past data, from a server or directly from a vault."""

import json
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines
from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.click_classes import ExistingDataDir, SectionedCommand
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import RECOVERY_TARGETS, client_options, pop_connection_params, table_argument, where_option
from rewinddb.cli.output import (
    EXIT_CODES,
    EXIT_FAILED,
    EXIT_OK,
    Output,
    RestoreProgressBar,
    parse_key,
    terminal_width,
    warnings_of,
)
from rewinddb.cli.system_tables import DIFFERENCES, HISTORY
from rewinddb.cli.typed_keys import UnknownKey, resolve_keys
from rewinddb.cli.vault_arguments import OpenedVault, VaultArguments, now_ms, parse_target_in_vault, vault_options
from rewinddb.cli.version_listing import RESTRICTED, format_history
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import BadSetting
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.row_conditions import describe_uncovered
from rewinddb.model.selection import parse_name
from rewinddb.model.text.formatting import plural
from rewinddb.server.jobs.pipe import ReportingPipe, SimplePipe

if TYPE_CHECKING:
    from rewinddb.cli.rows import DiffReport, DocumentHistory

MAX_VERSIONS: Final = 100_000


@click.command("history", cls=SectionedCommand, epilog=EXIT_CODES)
@table_argument("table", "DB.TABLE")
@click.argument("key")
@click.option(
    "--limit", "-n", type=click.IntRange(1, MAX_VERSIONS), metavar="N", help="List only the newest N, newest first."
)
@vault_options
@click.option(
    "--data-dir", type=ExistingDataDir(exists=True, file_okay=False), help="Also read the log in this data directory."
)
@client_options
def history(table: str, key: str, limit: int | None, data_dir: Path | None, **flags: Any) -> None:
    """List the versions of a document, with time, user, query ID and changed fields.

    KEY is JSON or plain text: 42 is the number or the string, whichever has versions. --json has the whole rows, and
    their log indexes.
    """
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        name, server = parse_name(table), pop_connection_params(flags)
        if name.table is None:
            with nullcontext() if vault_args.vault or data_dir else AdminClient(server):  # which suggests a table
                raise BadSetting(f"{table} is not of the form DB.TABLE.")
        # The changed fields of the oldest listed version follow from the one before it.
        count = limit if limit is None or output.as_json else min(limit + 1, MAX_VERSIONS)
        opened = vault_args.open_for("latest", server)

        def read(reading: Any, count: int | None) -> DocumentHistory:
            if opened is not None or data_dir is not None:
                with output.progress_bar("reading the log") as bar:
                    pipe = ReportingPipe(RestoreProgressBar(bar))
                    return _read_history_locally(opened, data_dir, table, reading, count, pipe)
            options = [] if count is None else [{"limit": count}]
            with AdminClient(server) as client:
                return client.search(HISTORY, [*name, reading, *options], quiet=output.quiet)

        try:
            [reading] = resolve_keys([key], table, lambda keys: [bool(read(one, 1)["versions"]) for one in keys]).keys
        except UnknownKey:
            reading = parse_key(key)
        result = read(reading, count)
        output.done([] if output.as_json else format_history(result, limit, terminal_width()), result, has_rows=True)


def _read_history_locally(
    opened: OpenedVault | None, data_dir: Path | None, table: str, key: Any, limit: int | None, pipe: SimplePipe
) -> DocumentHistory:
    from rewinddb.backup.recovery.reading.history_source import HistorySource
    from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
    from rewinddb.history.queries.restore_jobs import FindVersions, find_versions

    vault = None if opened is None else opened.ref
    log = None if data_dir is None else LocalLogInfo.scan(data_dir / "log", now_ms())
    request = FindVersions(source=HistorySource(vault=vault, log=log), table=table, key=key, limit=limit)
    result: DocumentHistory = to_datum(find_versions(request, pipe))
    return result


def _format_position(log_index: int, time: str | None) -> str:
    return f"{time} (index:{log_index})" if time else f"index:{log_index}"


@click.command("diff", cls=SectionedCommand, epilog=EXIT_CODES)
@table_argument("names", "[DB[.TABLE]]...", nargs=-1)
@click.option(
    "--from", "start", required=True, type=TARGET, metavar="TARGET", help=f"The earlier state: {RECOVERY_TARGETS}"
)
@click.option(
    "--to", "end", default="latest", type=TARGET, metavar="TARGET", help="The later state, in the same forms. [latest]"
)
@where_option
@click.option("--keys", "max_keys", type=click.IntRange(0), default=20, help="Keys to list per table. [20]")
@vault_options
@client_options
def diff(names: tuple[str, ...], start: str, end: str, max_keys: int, **flags: Any) -> None:
    """Count and list the rows that changed between two points in time, per table."""
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        selection = RepairSelection.from_arguments(tables=names, where=flags["where"])
        server = pop_connection_params(flags)
        if (opened := vault_args.open_for(end, server)) is None:
            with AdminClient(server) as client:
                key = [start, end, selection.as_fields()]
                result = client.search(DIFFERENCES, key, quiet=output.quiet, title="comparing")
            for table in result["tables"]:
                table["more_keys"] += max(len(table["keys"]) - max_keys, 0)
                del table["keys"][max_keys:]
        else:
            from rewinddb.backup.recovery.reading.history_source import HistorySource
            from rewinddb.history.queries.diff import DiffPage
            from rewinddb.history.queries.restore_jobs import DiffTargets, diff_targets

            start, end = (parse_target_in_vault(opened.vault, text).absolute_text for text in (start, end))
            source = HistorySource(vault=opened.ref, now_ms=now_ms())
            request = DiffTargets(
                source=source,
                first=start,
                second=end,
                names=list(names),
                page=DiffPage(0, max_keys),
                where=selection.where or (),
            )
            with output.progress_bar("comparing") as bar:
                result = to_datum(diff_targets(request, ReportingPipe(RestoreProgressBar(bar))))
        output.warn(
            *describe_uncovered(result.get("uncovered", ())), *warnings_of(result, map(str, selection.where or ()))
        )
        code = EXIT_FAILED if result["older_tables"] else EXIT_OK
        output.done([*_format_diff(result), *format_gap_lines(result)], result, code)


def _format_diff(result: DiffReport) -> list[str]:
    start, end = (_format_position(result[side]["log_index"], result[side]["time"]) for side in ("from", "to"))
    lines = [f"from {start} to {end}"]
    for table in result["tables"]:
        note = ""
        if table["before"] is None:
            note = ", created"
        elif table["after"] is None:
            note = ", dropped"
        elif table["before"] != table["after"]:
            note = f", was {table['before']}"
        counts = f"{table['inserted']} inserted, {table['deleted']} deleted, {table['changed']} changed"
        lines.append(f"{table['after'] or table['before']}: {counts}{note}")
        lines += [f"    {key['change']:<8} {json.dumps(key['key'], ensure_ascii=False)}" for key in table["keys"]]
        if table["more_keys"]:
            lines.append(f"    and {table['more_keys']} more")
    if result["older_tables"]:
        older = plural(result["older_tables"], "other table")
        lines.append(f"changes in {older}, older than this server's log, cannot be compared: that needs a vault")
    elif not result["tables"]:
        lines.append("no difference in the rows")
    return [*lines, RESTRICTED] if result.get("restricted") else lines
