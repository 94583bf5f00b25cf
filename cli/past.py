"""The verbs that look at the past: `history`, `diff`.

One rule: they change nothing. They ask a server (-c), or read a vault themselves (--vault URL), and say the same.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

import click

from rewinddb.backup.vaults.replication_gaps import format_gap_lines
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import (
    EXIT_CODES,
    RECOVERY_TARGETS,
    Output,
    VaultArguments,
    now_ms,
    parse_key,
    parse_target_in_vault,
    string_key_hint,
    vault_options,
)
from rewinddb.dump.progress import plural
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import parse_name

MAX_ROW_CHARACTERS: Final = 200  # of a document on one line


@click.command("history", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("table", metavar="DB.TABLE")
@click.argument("key")
@vault_options
@click.option(
    "--data-dir",
    type=PathArgument(exists=True, file_okay=False, path_type=Path),
    help="Data folder of a server, whose log is read, too.",
)
@client_options
def history(table: str, key: str, data_dir: Path | None, **flags: Any) -> None:
    """List the versions of a document, with time and log index.

    KEY is JSON where it can be read as such, else text: 42 is a number, '"42"' and abc are text.
    """
    output, vault_given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        name = parse_name(table)
        if name.table is None:
            raise BadSetting(f"{table} is not of the form DB.TABLE.")
        datum = parse_key(key)
        target = pop_connection_params(flags)
        if vault_given.vault is None and data_dir is None:
            found = query_system_row(target, "history", [name.database, name.table, datum])
        else:
            found = _read_history_locally(vault_given, data_dir, table, datum)
        output.done(_format_history(found) + ([] if found["versions"] else string_key_hint(key)), found)


def query_system_row(target: Any, table: str, key: Any) -> Any:
    """A row of one of the server's tables about the past."""
    from rewinddb.dump.driver_client import RAW_FORMATS, DriverSession, r

    session = DriverSession(target)
    try:
        query = r.db("rethinkdb").table(table).get(r.expr(key)).without("id")
        return session.run("", query, **RAW_FORMATS)
    finally:
        session.close()


def _read_history_locally(vault_given: VaultArguments, data_dir: Path | None, table: str, key: Any) -> Any:
    from rewinddb.backup.recovery.restore_jobs import find_versions

    job: dict[str, Any] = {"table": table, "key": key}
    if vault_given.vault is not None:
        vault_given.open()
        job["vault"] = vault_given.access().as_plain()
    if data_dir is not None:
        job["log"] = {"folder": str(data_dir / "log"), "last_index": 1 << 62, "databases": [], "now_ms": now_ms()}
    return find_versions(job, _Quiet())  # type: ignore[arg-type]


class _Quiet:
    """A `ServerPipe` that tells nobody."""

    def send_event(self, event: str, **fields: Any) -> None:
        """Nobody listens."""

    def progress(self, what: str, rows: int, size: int) -> None:
        """Nobody listens."""


def _format_history(found: Any) -> list[str]:
    if found["known_since_log_index"] is None:
        return ["Nothing is known of the past there."]
    lines = [f"known since log index {found['known_since_log_index']} ({found['known_since'] or 'time not known'})"]
    for version in found["versions"]:
        row = "" if version["row"] is None else json.dumps(version["row"], ensure_ascii=False)
        shown = row if len(row) <= MAX_ROW_CHARACTERS else row[:MAX_ROW_CHARACTERS] + "..."
        gap = "  (the log before is not known)" if version["gap"] else ""
        renamed = "" if version["table"] == found["table"] else f"  in {version['table']}"
        who = f"  by {version['user']}, query {version['query']}" if version["query"] else ""
        lines.append(
            f"{version['log_index']:>10}  {version['time']}  {version['change']:<13} {shown}{renamed}{who}{gap}"
        )
    count = len(found["versions"])
    return [*lines, plural(count, "version", "versions"), *format_gap_lines(found)]


@click.command("diff", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("names", nargs=-1, metavar="[DB[.TABLE]]...")
@click.option("--from", "first", required=True, metavar="MOMENT", help=f"The earlier moment: {RECOVERY_TARGETS}")
@click.option("--to", "second", required=True, metavar="MOMENT", help="The later moment, written the same way.")
@click.option("--keys", "most_keys", type=click.IntRange(0), default=20, help="Keys to list per table. [20]")
@vault_options
@client_options
def diff(names: tuple[str, ...], first: str, second: str, most_keys: int, **flags: Any) -> None:
    """Count and list what changed between two moments, per table."""
    output, vault_given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        for name in names:
            parse_name(name)
        target = pop_connection_params(flags)
        if vault_given.vault is None:
            found = query_system_row(target, "differences", [first, second, list(names)])
            for table in found["tables"]:
                table["more_keys"] += max(len(table["keys"]) - most_keys, 0)
                del table["keys"][most_keys:]
        else:
            from rewinddb.backup.recovery.restore_jobs import compare_moments

            vault = vault_given.open()
            ends = [parse_target_in_vault(vault, words).absolute_text for words in (first, second)]
            job = {"vault": vault_given.access().as_plain(), "from": ends[0], "to": ends[1], "names": list(names)}
            found = compare_moments({**job, "most_keys": most_keys, "now_ms": now_ms()}, _Quiet())  # type: ignore[arg-type]
        output.done(_format_diff(found), found)


def _format_diff(found: Any) -> list[str]:
    ends = [f"log index {found[end]['log_index']} ({found[end]['time'] or 'time not known'})" for end in ("from", "to")]
    lines = [f"from {ends[0]} to {ends[1]}"]
    for table in found["tables"]:
        name = table["after"] or table["before"]
        notes = ""
        if table["before"] is None:
            notes = ", created"
        elif table["after"] is None:
            notes = ", dropped"
        elif table["before"] != table["after"]:
            notes = f", was {table['before']}"
        counts = f"{table['inserted']} inserted, {table['deleted']} deleted, {table['changed']} changed"
        lines.append(f"{name}: {counts}{notes}")
        lines += [f"    {key['change']:<8} {json.dumps(key['key'], ensure_ascii=False)}" for key in table["keys"]]
        if table["more_keys"]:
            lines.append(f"    and {table['more_keys']} more")
    gaps = format_gap_lines(found)
    if found["older_tables"]:
        older = plural(found["older_tables"], "other table", "other tables")
        lines.append(f"changes in {older}, older than this server's log, cannot be compared: that needs a vault")
        return [*lines, *gaps]
    return [*lines, *gaps] if found["tables"] else [*lines, "no difference", *gaps]
