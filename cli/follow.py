"""`rewinddb follow`: its flags, and what shows, compares and ends the live copy of another server's tables.

One rule: exit code 0 says that the copy is as the source; whatever is not, or not known to be, gives another one.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click

from rewinddb.cli.admin_client import POLL_INTERVAL_S, PROGRESS_STEPS, AdminClient
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.cutover import CUT_BACK, CUT_OVER, FINISH, run_cutover_action
from rewinddb.cli.follow_start import start_replication
from rewinddb.cli.options import client_options, export_option, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, EXIT_FAILED, EXIT_OK, Output
from rewinddb.dump.progress import ProgressBar, plural
from rewinddb.migration.replication.worker.address import EXAMPLE
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.selection import Selection
from rewinddb.model.suggestions import did_you_mean

FOLLOWING: Final = "following"
FAILING: Final = "failing"
IN_SYNC: Final = "in step"
CATCHING_UP: Final = "catching up"
MAX_LISTED_TABLES: Final = 50
MAX_LISTED_USERS: Final = 20


@click.command(
    "follow",
    cls=SectionedCommand,
    epilog=f"{EXIT_CODES} --status fails while a table is not in step, --compare if rows differ.",
)
@click.argument("url", required=False, metavar="[URL]")
@export_option
@click.option("--status", "is_status", is_flag=True, help="Show how far each table is.")
@click.option(
    "--compare",
    "is_comparison",
    is_flag=True,
    help="Compare the copies with the source row by row: all, or DB[.TABLE] in place of URL.",
)
@click.option("--stop", "is_stop", is_flag=True, help="End it; the copies stay, as tables that can be written.")
@click.option("--cut-over", "action", flag_value=CUT_OVER, help="Take the source's place: clients are answered here.")
@click.option("--cut-back", "action", flag_value=CUT_BACK, help="Let the source take over again.")
@click.option("--finish", "action", flag_value=FINISH, help="End the way back: changes are not written there any more.")
@click.option("--dry-run", "is_dry_run", is_flag=True, help="With one of these three: only say what is in the way.")
@click.option("--yes", "is_accepted", is_flag=True, help="With them: accept what may be accepted.")
@click.option(
    "--max-pause-ms", type=int, metavar="MS", help="With them: abort if clients are held for longer. Default: 10000"
)
@click.option(
    "--source-password-file", type=PathArgument(), metavar="FILE", help="Its first line: the user's password there."
)
@click.option(
    "--source-tls-ca", type=PathArgument(), metavar="FILE", help="CA in PEM format: connect to the source with TLS."
)
@click.option("--max-rate", type=click.IntRange(0), metavar="BYTES", help="Rows read per second. 0: no limit")
@click.option(
    "--full-speed/--no-full-speed", default=None, help="Copy as fast as it goes, even if others there have to wait."
)
@click.option("--replace", "may_replace", is_flag=True, help="Tables here with the same names become the copies.")
@click.option("--new-address", "is_moved", is_flag=True, help="The cluster that is followed is at URL from now on.")
@client_options
def follow(
    url: str | None,
    wanted: tuple[str, ...],
    is_status: bool,
    is_comparison: bool,
    is_stop: bool,
    action: str | None,
    is_dry_run: bool,
    is_accepted: bool,
    max_pause_ms: int | None,
    source_password_file: str | None,
    source_tls_ca: str | None,
    max_rate: int | None,
    full_speed: bool | None,
    may_replace: bool,
    is_moved: bool,
    **flags: Any,
) -> None:
    """Keep a live copy of a running RethinkDB's tables, such as rethinkdb://admin@db1:28015,db2:28015.

    The copy can only be read. Files are those of the RewindDB server. For a source that is followed already, the flags
    that are given change how.
    """
    output = Output(flags)
    with output.errors():
        if (url is not None and not is_comparison) + is_status + is_comparison + is_stop + (action is not None) != 1:
            raise BadSetting(
                "Name either the source to follow, or --status, --compare, --stop, --cut-over, --cut-back or --finish."
            )
        if action is None and (is_dry_run or is_accepted or max_pause_ms is not None):
            raise BadSetting("--max-pause-ms, --dry-run and --yes belong to --cut-over, --cut-back and --finish.")
        files = {"password_file": source_password_file, "tls_ca_file": source_tls_ca}
        given: dict[str, Any] = {name: file and str(Path(file).absolute()) for name, file in files.items()}
        given |= {"only": list(wanted) or None, "max_bytes_per_second": max_rate, "replace": may_replace or None}
        given["full_speed"] = full_speed
        given = {name: value for name, value in given.items() if value is not None}
        if url is None or is_comparison:
            _reject_source_options({**given, "only": None, "new address": is_moved or None})
        with AdminClient(pop_connection_params(flags)) as client:
            if is_status:
                _show_status(client, output)
            if is_comparison:
                _compare(client, output, [*([] if url is None else [url]), *wanted])
            if is_stop:
                _stop(client, output)
            if action is not None:
                run_cutover_action(client, output, action, is_dry_run, is_accepted, max_pause_ms)
            start_replication(client, output, str(url), given, is_moved)


def _reject_source_options(given: dict[str, Any]) -> None:
    if any(value is not None for value in given.values()):
        raise BadSetting("Flags for the source need its URL.", f"An address looks like {EXAMPLE}.")


def _stop(client: AdminClient, output: Output) -> None:
    rows = client.rows("sources")
    for row in rows:
        client.delete("sources", row["id"])
    lines = [
        f"{row['url']} is not followed any more; its tables here can be written. "
        f"`rewinddb follow {row['url']} --replace` goes on with them."
        for row in rows
    ]
    output.done(lines or ["No server is followed."], {"stopped": [row["url"] for row in rows]})


def _show_status(client: AdminClient, output: Output) -> None:
    rows = client.rows("sources")
    lines = [line for row in rows for line in _format_source(row)]
    is_fine = all(row["in_step"] for row in rows)
    output.done(lines or ["No server is followed."], {"sources": rows}, EXIT_OK if is_fine else EXIT_FAILED)


def _format_source(row: dict[str, Any]) -> list[str]:
    """How it goes, and a line for each table. Of many tables, first those that need somebody's eye."""
    if row.get("replaced"):
        return [*_format_reverse_replication(row), *_format_users(row)]
    states = Counter(shown["state"] for shown in row["tables"])
    counts = ", ".join(f"{count} {state}" for state, count in sorted(states.items(), reverse=True))
    left = f", {_duration(row['remaining_s'])} left" if row["remaining_s"] else ""
    held_back = ", held back for the sake of the source's other clients" if row.get("held_back") else ""
    line = f"{row['url']}: {row['state']}{left}{held_back}" + (f": {row['error']}" if row["error"] else "")
    if counts:
        line += f" ({plural(len(row['tables']), 'table', 'tables')}: {counts})"
    tables = sorted(
        row["tables"], key=lambda shown: shown["state"] == IN_SYNC and len(row["tables"]) > MAX_LISTED_TABLES
    )
    more = len(tables) - MAX_LISTED_TABLES
    lines = [line, *_format_users(row), *(f"  {_format_table_status(shown)}" for shown in tables[:MAX_LISTED_TABLES])]
    return [*lines, f"  and {more} more; --json shows them all"] if more > 0 else lines


def _format_reverse_replication(row: dict[str, Any]) -> list[str]:
    """Of a source whose place was taken."""
    replaced = row["replaced"]
    behind = replaced["behind"]
    written = "all changes are written back" if not behind else f"{behind} changes are still to be written back"
    line = f"{row['url']}: replaced by this cluster since {replaced['since']}"
    line += f"; changes are not written back: {row['error']}" if row["error"] else f", {written}"
    unfenced = [f"  accepted direct writes for a moment: {table}" for table in replaced.get("unfenced", ())]
    return [line, *(f"  refused there: {problem}" for problem in replaced["problems"]), *unfenced]


def _format_users(row: dict[str, Any]) -> list[str]:
    """Who could not log in without the source."""
    names = row.get("users_without_password", [])
    more = len(names) - MAX_LISTED_USERS
    shown = ", ".join(names[:MAX_LISTED_USERS]) + (f" and {more} more" if more > 0 else "")
    return [f"  users without a password here, who log in with the source's: {shown}"] if names else []


def _compare(client: AdminClient, output: Output, names: list[str]) -> None:
    """Asks for a comparison and waits until all tables have one that began since."""
    chosen = Selection.parse(names)
    row = next(iter(client.rows("sources")), None)
    if row is None:
        raise ToolFailed("No server is followed, so there is nothing to compare.")
    if row["state"] != FOLLOWING:
        raise ToolFailed(f"{row['url']} cannot be compared: {row['error'] or row['state']}")
    if not _selected_tables(row, chosen):
        known = [shown["table"] for shown in row["tables"]]
        near = did_you_mean(names[0], known) if names else ""
        raise ToolFailed(
            f"No table of {row['url']} is followed that is called {' or '.join(names) or 'anything'}.", near
        )
    for shown in _selected_tables(row, chosen):
        if shown["state"] == CATCHING_UP:
            output.notice(f"{shown['table']} is catching up, and compared once it is in step")
    client.update("sources", row["id"], {"compare": names or ["*"]})
    try:
        tables = _wait_for_comparison(client, output, row["id"], chosen)
    except (KeyboardInterrupt, ToolFailed):
        with suppress(ToolFailed):  # what went wrong before is what is told
            client.update("sources", row["id"], {"compare": []})
        raise
    lines = [line for shown in tables for line in _format_comparison(shown)]
    is_fine = all(shown["compared"] and not shown["compared"]["different"] for shown in tables)
    output.done(lines, {"tables": tables}, EXIT_OK if is_fine else EXIT_FAILED)


def _selected_tables(row: dict[str, Any], chosen: Selection) -> list[dict[str, Any]]:
    """The tables that are meant."""
    return [shown for shown in row["tables"] if chosen.holds(*shown["table"].split(".", 1))]


def _wait_for_comparison(client: AdminClient, output: Output, key: str, chosen: Selection) -> list[dict[str, Any]]:
    """The tables' rows once no comparison is asked for any more."""
    with ProgressBar("comparing", PROGRESS_STEPS, output.show_progress) as bar:
        while True:
            row = client.row("sources", key)
            if row is None:
                raise ToolFailed("The source is not followed any more.")
            if row["state"] == FAILING:
                raise ToolFailed(f"{row['url']} cannot be compared: {row['error']}")
            tables = _selected_tables(row, chosen)
            if row["compare"] is None:
                return tables
            percents = [shown["comparing"] for shown in tables if shown["comparing"] is not None]
            if percents:
                bar.add(parts=max(int(max(percents) * PROGRESS_STEPS / 100) - bar.parts, 0))
            time.sleep(POLL_INTERVAL_S)


def _format_comparison(shown: dict[str, Any]) -> list[str]:
    compared = shown["compared"]
    if compared is None:
        return [f"{shown['table']}: {shown['state']}, so it was not compared: {shown['error']}"]
    rows = plural(compared["rows"], "row", "rows")
    if not compared["different"]:
        return [f"{shown['table']}: {rows} compared, all as in the source"]
    keys = [f"    {key['difference']:<12} {json.dumps(key['key'], ensure_ascii=False)}" for key in compared["keys"]]
    more = compared["different"] - len(keys)
    differ = "1 differs" if compared["different"] == 1 else f"{compared['different']} differ"
    rest = "" if compared["is_whole"] else "; the rest of the table was not compared"
    lines = [f"{shown['table']}: {rows} compared, {differ}{rest}. They are copied anew.", *keys]
    return [*lines, f"    and {more} more"] if more else lines


def _duration(seconds: int) -> str:
    if seconds < 100:
        return f"{seconds} s"
    return f"{seconds / 60:.0f} min" if seconds < 6000 else f"{seconds / 3600:.0f} h"


def _format_table_status(shown: dict[str, Any]) -> str:
    parts = [f"{shown['table']}: {shown['state']}"]
    if shown["state"] == IN_SYNC:
        parts[0] += f" since {shown['since']}"
        parts.append(f"{shown['changes_per_s']} changes/s")
        if shown["delay_ms"] is not None:
            parts.append(f"newest change written after {shown['delay_ms']} ms")
    elif shown["percent"]:
        parts.append(f"{shown['percent']} %")
        if shown["rows_per_s"]:
            parts.append(f"{shown['rows_per_s']} rows/s")
        if shown["remaining_s"]:
            parts.append(f"{_duration(shown['remaining_s'])} left")
    line = ", ".join(parts) + (f": {shown['error']}" if shown["error"] else "")
    if compared := shown["compared"]:
        found = f"{compared['different']} differed" if compared["different"] else "all equal"
        line += f" ({compared['rows']} rows compared at {compared['time']}: {found})"
    return line
