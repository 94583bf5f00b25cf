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

from rewinddb.backup.command_form import FileName, Verb
from rewinddb.backup.flags import exported_flag, target_flags, target_of
from rewinddb.backup.following.address import EXAMPLE
from rewinddb.backup.progress import Bar, plural
from rewinddb.backup.selection import Selection
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.near_names import did_you_mean
from rewinddb.server.commands.begin_to_follow import begin
from rewinddb.server.commands.cut_over import CUT_BACK, CUT_OVER, FINISH, do
from rewinddb.server.commands.output import DONE, EXIT_CODES, FAILED, Output
from rewinddb.server.commands.server_jobs import BAR_PARTS, POLL_S, Jobs

FOLLOWING: Final = "following"
FAILING: Final = "failing"
IN_STEP: Final = "in step"
CATCHING_UP: Final = "catching up"
SHOWN_TABLES: Final = 50
SHOWN_USERS: Final = 20


@click.command(
    "follow", cls=Verb, epilog=f"{EXIT_CODES} --status fails while a table is not in step, --compare if rows differ."
)
@click.argument("url", required=False, metavar="[URL]")
@exported_flag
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
    "--source-password-file", type=FileName(), metavar="FILE", help="Its first line: the user's password there."
)
@click.option(
    "--source-tls-ca", type=FileName(), metavar="FILE", help="CA in PEM format: connect to the source with TLS."
)
@click.option("--max-rate", type=click.IntRange(0), metavar="BYTES", help="Rows read per second. 0: no limit")
@click.option(
    "--full-speed/--no-full-speed", default=None, help="Copy as fast as it goes, even if others there have to wait."
)
@click.option("--replace", "may_replace", is_flag=True, help="Tables here with the same names become the copies.")
@click.option("--new-address", "is_moved", is_flag=True, help="The cluster that is followed is at URL from now on.")
@target_flags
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
            _refuse({**given, "only": None, "new address": is_moved or None})
        with Jobs(target_of(flags)) as jobs:
            if is_status:
                _show(jobs, output)
            if is_comparison:
                _compare(jobs, output, [*([] if url is None else [url]), *wanted])
            if is_stop:
                _stop(jobs, output)
            if action is not None:
                do(jobs, output, action, is_dry_run, is_accepted, max_pause_ms)
            begin(jobs, output, str(url), given, is_moved)


def _refuse(given: dict[str, Any]) -> None:
    if any(value is not None for value in given.values()):
        raise BadSetting("Flags for the source need its URL.", f"An address looks like {EXAMPLE}.")


def _stop(jobs: Jobs, output: Output) -> None:
    rows = jobs.rows("sources")
    for row in rows:
        jobs.delete("sources", row["id"])
    lines = [
        f"{row['url']} is not followed any more; its tables here can be written. "
        f"`rewinddb follow {row['url']} --replace` goes on with them."
        for row in rows
    ]
    output.done(lines or ["No server is followed."], {"stopped": [row["url"] for row in rows]})


def _show(jobs: Jobs, output: Output) -> None:
    rows = jobs.rows("sources")
    lines = [line for row in rows for line in _source_lines(row)]
    is_fine = all(row["in_step"] for row in rows)
    output.done(lines or ["No server is followed."], {"sources": rows}, DONE if is_fine else FAILED)


def _source_lines(row: dict[str, Any]) -> list[str]:
    """How it goes, and a line for each table. Of many tables, first those that need somebody's eye."""
    if row.get("replaced"):
        return [*_replaced_lines(row), *_users_line(row)]
    states = Counter(shown["state"] for shown in row["tables"])
    counts = ", ".join(f"{count} {state}" for state, count in sorted(states.items(), reverse=True))
    left = f", {_duration(row['remaining_s'])} left" if row["remaining_s"] else ""
    held_back = ", held back for the sake of the source's other clients" if row.get("held_back") else ""
    line = f"{row['url']}: {row['state']}{left}{held_back}" + (f": {row['error']}" if row["error"] else "")
    if counts:
        line += f" ({plural(len(row['tables']), 'table', 'tables')}: {counts})"
    tables = sorted(row["tables"], key=lambda shown: shown["state"] == IN_STEP and len(row["tables"]) > SHOWN_TABLES)
    more = len(tables) - SHOWN_TABLES
    lines = [line, *_users_line(row), *(f"  {_table_line(shown)}" for shown in tables[:SHOWN_TABLES])]
    return [*lines, f"  and {more} more; --json shows them all"] if more > 0 else lines


def _replaced_lines(row: dict[str, Any]) -> list[str]:
    """Of a source whose place was taken."""
    replaced = row["replaced"]
    behind = replaced["behind"]
    written = "all changes are written back" if not behind else f"{behind} changes are still to be written back"
    line = f"{row['url']}: replaced by this cluster since {replaced['since']}"
    line += f"; changes are not written back: {row['error']}" if row["error"] else f", {written}"
    unfenced = [f"  accepted direct writes for a moment: {table}" for table in replaced.get("unfenced", ())]
    return [line, *(f"  refused there: {problem}" for problem in replaced["problems"]), *unfenced]


def _users_line(row: dict[str, Any]) -> list[str]:
    """Who could not log in without the source."""
    names = row.get("users_without_password", [])
    more = len(names) - SHOWN_USERS
    shown = ", ".join(names[:SHOWN_USERS]) + (f" and {more} more" if more > 0 else "")
    return [f"  users without a password here, who log in with the source's: {shown}"] if names else []


def _compare(jobs: Jobs, output: Output, names: list[str]) -> None:
    """Asks for a comparison and waits until all tables have one that began since."""
    chosen = Selection.parse(names)
    row = next(iter(jobs.rows("sources")), None)
    if row is None:
        raise ToolFailed("No server is followed, so there is nothing to compare.")
    if row["state"] != FOLLOWING:
        raise ToolFailed(f"{row['url']} cannot be compared: {row['error'] or row['state']}")
    if not _chosen(row, chosen):
        known = [shown["table"] for shown in row["tables"]]
        near = did_you_mean(names[0], known) if names else ""
        raise ToolFailed(
            f"No table of {row['url']} is followed that is called {' or '.join(names) or 'anything'}.", near
        )
    for shown in _chosen(row, chosen):
        if shown["state"] == CATCHING_UP:
            output.say(f"{shown['table']} is catching up, and compared once it is in step")
    jobs.update("sources", row["id"], {"compare": names or ["*"]})
    try:
        tables = _compared(jobs, output, row["id"], chosen)
    except (KeyboardInterrupt, ToolFailed):
        with suppress(ToolFailed):  # what went wrong before is what is told
            jobs.update("sources", row["id"], {"compare": []})
        raise
    lines = [line for shown in tables for line in _comparison_lines(shown)]
    is_fine = all(shown["compared"] and not shown["compared"]["different"] for shown in tables)
    output.done(lines, {"tables": tables}, DONE if is_fine else FAILED)


def _chosen(row: dict[str, Any], chosen: Selection) -> list[dict[str, Any]]:
    """The tables that are meant."""
    return [shown for shown in row["tables"] if chosen.holds(*shown["table"].split(".", 1))]


def _compared(jobs: Jobs, output: Output, key: str, chosen: Selection) -> list[dict[str, Any]]:
    """The tables' rows once no comparison is asked for any more."""
    with Bar("comparing", BAR_PARTS, output.shows_bar) as bar:
        while True:
            row = jobs.row("sources", key)
            if row is None:
                raise ToolFailed("The source is not followed any more.")
            if row["state"] == FAILING:
                raise ToolFailed(f"{row['url']} cannot be compared: {row['error']}")
            tables = _chosen(row, chosen)
            if row["compare"] is None:
                return tables
            percents = [shown["comparing"] for shown in tables if shown["comparing"] is not None]
            if percents:
                bar.add(parts=max(int(max(percents) * BAR_PARTS / 100) - bar.parts, 0))
            time.sleep(POLL_S)


def _comparison_lines(shown: dict[str, Any]) -> list[str]:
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


def _table_line(shown: dict[str, Any]) -> str:
    parts = [f"{shown['table']}: {shown['state']}"]
    if shown["state"] == IN_STEP:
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
