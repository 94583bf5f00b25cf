"""The subcommand `undo`: reverts what queries wrote. The server does the work, and can be interrupted at any time."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import nullcontext
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

import click

from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, Output, parse_key
from rewinddb.model.errors import BadSetting

MAX_LISTED_QUERIES: Final = 10
MAX_LISTED_CONFLICTS: Final = 20
MAX_VALUE_CHARACTERS: Final = 30  # characters of a value in the list of conflicts
ABSENT: Final = "-"  # in the place of a value that is not there
WHOLE_ROW: Final = "(the row)"
A_ROW: Final = "a row"
KINDS: Final = {"changed": "changed back", "inserted": "brought back", "deleted": "deleted"}


@click.command("undo", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("queries", nargs=-1, metavar="[QUERY]...")
@click.option("--by", metavar="NAME", help="Instead of QUERY: all that this user wrote.")
@click.option("--address", metavar="ADDRESS", help="Instead of QUERY: all that was written from this address.")
@click.option("--since", metavar="TIME", help="From then on: -2h, or 2026-03-01T12:00:00Z.")
@click.option("--until", metavar="TIME", help="Up to then. [now]")
@click.option("--table", "tables", multiple=True, metavar="DB[.TABLE]", help="Only writes to this table or database.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only writes to the row with this primary key.")
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("--into", metavar="DB.TABLE", help="Write the rows as they would be into this table instead.")
@click.option(
    "--overwrite", multiple=True, metavar="FIELD", help="Give this field its old value despite conflicts; '*': all."
)
@click.option("--delta", multiple=True, metavar="FIELD", help="Revert this counter by its difference.")
@click.option(
    "--conflicts", "file", type=PathArgument(path_type=Path), help="Write all conflicts to this file, as JSON Lines."
)
@client_options
def undo(queries: tuple[str, ...], keys: tuple[str, ...], dry_run: bool, file: Path | None, **flags: Any) -> None:
    """Revert what queries wrote, and keep what others changed since.

    `rewinddb writes` lists the query IDs. An undo is a query, too, and can be undone. Running it twice is safe.
    """
    from rewinddb.cli.admin_client import AdminClient
    from rewinddb.cli.conflict_export import export_conflicts, replacing

    given = {
        "user": flags.pop("by"),
        **{name: flags.pop(name) for name in ("address", "since", "until", "into")},
        **{name: list(flags.pop(name)) or None for name in ("tables", "overwrite", "delta")},
        "keys": list(map(parse_key, keys)) or None,
        "keep_conflicts": None if file is None else True,
    }
    asked = {"queries": list(queries), "dry_run": dry_run}
    asked |= {name: value for name, value in given.items() if value is not None}
    output = Output(flags)
    with output.errors():
        if not queries and "user" not in asked and "address" not in asked:
            raise BadSetting(
                "Say what to undo: a query ID, or --by or --address with --since.",
                "`rewinddb writes` lists the queries.",
            )
        with (
            nullcontext() if file is None else replacing(file) as handle,
            AdminClient(pop_connection_params(flags)) as client,
        ):
            row = client.run_job("undos", asked, "undo", output.show_progress, cancellation_hint)
            exported = None if handle is None else export_conflicts(client, asked, row, handle)
        for warning in row.get("warnings", ()):
            output.warn(warning)
        lines = list(format_undo(row))
        if exported is not None:
            lines += ["", f"{_count(exported, 'conflict', 'conflicts')} written to {file}."]
        output.done(lines, row)


def cancellation_hint(row: dict[str, Any]) -> str:
    """The hint for an undo that was cancelled."""
    if row["dry_run"] or (not row["undo"] and row["state"] == "queued"):
        return "Nothing was changed."
    if row["into"]:
        return f"{row['into']} may hold some of the rows. Nothing else was changed."
    redo = f"; `rewinddb undo {row['undo']}` reverses what was done" if row["undo"] else ""
    return f"Rows that were already reverted stay so. The same command reverts the rest{redo}."


def format_undo(row: dict[str, Any]) -> Iterator[str]:
    """What was done, or would be."""
    if not row["taken_back"]:
        yield "Nothing was written then that could be undone."
        return
    for query in row["taken_back"][:MAX_LISTED_QUERIES]:
        yield from _format_query(query)
    more = row["more_queries"] + sum(query["queries"] for query in row["taken_back"][MAX_LISTED_QUERIES:])
    if more:
        yield f"and {_count(more, 'more query', 'more queries')}"
    yield from ("", _format_counts(row))
    for table, rows in row["left_out"].items():
        yield f"{_count(rows, 'row is', 'rows are')} left out, since {table} was dropped. `undrop` brings it back."
    if row["in_conflict"]:
        yield from ("", "Changed again since, and left as it is now:", "")
        yield from _format_conflicts(row)
        yield ""
        yield from _conflict_hints(row)
    if row["into"] and not row["dry_run"]:
        yield from ("", f"{row['into']} has the rows as they would be. Nothing else was changed.", *row["opened"])
    elif row["undo"] and any(row[kind] for kind in KINDS):
        yield from ("", f"To reverse this: rewinddb undo {row['undo']}")


def _conflict_hints(row: dict[str, Any]) -> Iterator[str]:
    if any(one["field"] and one.get("after") == one.get("now") for one in row["conflicts"]):
        yield "Where NOW equals QUERY, later writes changed the value and changed it back."
    field = next((name for name in row["in_conflict"] if name not in ("", "...")), "*")
    yield f"With `--overwrite {shlex.quote(field)}` that gets its old value, too."
    for one in row["conflicts"]:
        if all(one.get(side).__class__ in (int, float) for side in ("before", "after", "now")):
            if one["field"] not in row.get("delta", ()):
                yield f"If it is a counter, `--delta {shlex.quote(one['field'])}` subtracts the query's change."
            break
    if sum(row["in_conflict"].values()) > MAX_LISTED_CONFLICTS and not row.get("keep_conflicts"):
        yield "`--conflicts FILE` exports all conflicts."


def _format_query(query: dict[str, Any]) -> Iterator[str]:
    who = " from ".join(filter(None, (query["user"], query["address"]))) or "An unknown user"
    what = f"query {query['query']}" if query["queries"] == 1 else f"{query['queries']:,} queries"
    when = query["time"][:19].replace("T", " ")
    yield f"{who} wrote {_count(query['rows'], 'row', 'rows')} at {when} UTC ({what})"
    if query["text"]:
        yield f"    {query['text']}"


def _format_counts(row: dict[str, Any]) -> str:
    """The counts in one sentence."""
    would = "would be " if row["dry_run"] or row["into"] else ""
    parts = [f"{row[kind]:,} {words}" for kind, words in KINDS.items() if row[kind]]
    if not parts:
        return f"No row {'would be' if would else 'was'} changed."
    first, *others = parts
    number, words = first.split(" ", 1)
    rows = "row" if number == "1" else "rows"
    others += [
        f"{row['unchanged']:,} left as it is" if row["unchanged"] == 1 else f"{row['unchanged']:,} left as they are"
    ] * bool(row["unchanged"])
    return ", ".join((f"{number} {rows} {would}{words}", *others)) + "."


def _format_conflicts(row: dict[str, Any]) -> Iterator[str]:
    """A table of the fields in conflict, with examples."""
    fields = sorted(row["in_conflict"].items(), key=itemgetter(1), reverse=True)
    most = max(MAX_LISTED_CONFLICTS // len(fields), 1)
    lines: list[tuple[str, ...]] = [("FIELD", "ROWS", "ROW", "BEFORE", "QUERY", "NOW")]
    for field, rows in fields:
        examples = [one for one in row["conflicts"] if one["field"] == field][:most]
        for at, one in enumerate(examples):
            name = (field or WHOLE_ROW, f"{rows:,}") if at == 0 else ("", "")
            values = (_format_side(one, side) for side in ("before", "after", "now"))
            lines.append((*name, f"{one['table']} {_format_value(one['key'])}", *values))
        if not examples:
            lines.append((field, f"{rows:,}", "", "", "", ""))
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        yield "  ".join(text.ljust(width) for text, width in zip(line, widths, strict=True)).rstrip()


def _format_side(conflict: dict[str, Any], side: str) -> str:
    if side not in conflict:
        return ABSENT
    return _format_value(conflict[side]) if conflict["field"] else A_ROW


def _count(number: int, one: str, many: str) -> str:
    return f"{number:,} {one if number == 1 else many}"


def _format_value(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= MAX_VALUE_CHARACTERS else f"{text[: MAX_VALUE_CHARACTERS - 3]}..."
