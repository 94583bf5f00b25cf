"""`rewinddb undo`: reverts the writes of selected queries. The server does the work, as a cancellable job."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial
from io import TextIOWrapper
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, TextIO

import click

from rewinddb.cli.admin_client import AdminClient, Row, system_table, without_none
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import client_options, pop_connection_params, same_server
from rewinddb.cli.output import EXIT_CODES, Output, format_table, format_timestamp, parse_key, truncate
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.formatting import plural
from rewinddb.publishing import publish_file

MAX_LISTED_QUERIES: Final = 10
MAX_LISTED_CONFLICTS: Final = 20
MAX_VALUE_CHARACTERS: Final = 30
CONFLICT_COLUMNS: Final = ("FIELD", "ROWS", "ROW", "BEFORE", "QUERY", "NOW")
UNIQUE_FIELD: Final = "(unique index "  # the start of the field of a conflict with a unique index
SIDES: Final = ("before", "after", "now")  # a conflicting value before the query, after it, and at present
OUTCOMES: Final = {"changed": "reverted", "inserted": "restored", "deleted": "deleted"}  # by counter

_count = partial(plural, grouped=True)


@click.command("undo", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("queries", nargs=-1, metavar="[QUERY]...")
@click.option("--by", metavar="NAME", help="Instead of QUERY: all writes of this user.")
@click.option("--address", metavar="ADDRESS", help="Instead of QUERY: all writes from this client address.")
@click.option("--since", metavar="TIME", help="Start of the period: -2h, or 2026-03-01T12:00:00Z.")
@click.option("--until", metavar="TIME", help="End of the period. [now]")
@click.option("--table", "tables", multiple=True, metavar="DB[.TABLE]", help="Only writes to this table or database.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only writes to the row with this primary key.")
@click.option(
    "--field",
    "only_fields",
    multiple=True,
    metavar="FIELD",
    help="Revert only this field, such as address.city, and leave inserted and deleted rows alone.",
)
@click.option(
    "--ignore", "ignore_fields", multiple=True, metavar="FIELD", help="Keep this field as it is. It never conflicts."
)
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@click.option("--into", metavar="DB.TABLE", help="Write the reverted rows into this table instead.")
@click.option(
    "--overwrite", multiple=True, metavar="FIELD", help="Revert this field despite conflicts; '*' for all fields."
)
@click.option("--delta", multiple=True, metavar="FIELD", help="Revert this counter by its difference.")
@click.option(
    "--atomic/--no-atomic",
    default=None,
    help="Revert all rows in one log entry, or in batches. [atomic if one of the queries was]",
)
@click.option(
    "--conflicts", "file", type=PathArgument(path_type=Path), help="Write all conflicts to this file, as JSON Lines."
)
@client_options
def undo(queries: tuple[str, ...], keys: tuple[str, ...], file: Path | None, **flags: Any) -> None:
    """Revert what queries wrote, and keep what others changed since.

    `rewinddb writes` lists the query IDs. An undo is itself a query, and can be undone. Running it twice is safe.
    """
    request = without_none(
        {
            "queries": list(queries),
            "user": flags["by"],
            **{name: flags[name] for name in ("dry_run", "address", "since", "until", "into", "atomic")},
            **{
                name: list(flags[name]) or None
                for name in ("tables", "overwrite", "delta", "only_fields", "ignore_fields")
            },
            "keys": list(map(parse_key, keys)) or None,
            "keep_conflicts": None if file is None else True,
        }
    )
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        if not queries and "user" not in request and "address" not in request:
            raise BadSetting(
                "Specify what to undo: a query ID, or --by or --address with --since.",
                "`rewinddb writes` lists the queries.",
            )
        with nullcontext() if file is None else _replacing(file) as handle:
            row = client.run_job("undos", request, "undo", quiet=output.quiet, cancellation_hint=cancellation_hint)
            exported = None if handle is None else _export_conflicts(client, request, row, handle)
        for warning in row.get("warnings", ()):
            output.warn(warning)
        lines = list(format_undo(row))
        if exported is not None:
            lines += ["", f"{_count(exported, 'conflict')} written to {file}."]
        output.done(lines, row)


def cancellation_hint(row: Row) -> str:
    if row["dry_run"] or (not row["undo"] and row["state"] == "queued"):
        return "Nothing was changed."
    if row["into"]:
        return f"{row['into']} may hold some of the rows. Nothing else was changed."
    redo = f"; `{same_server('undo', row['undo'])}` reverses what was done" if row["undo"] else ""
    return f"Rows that were already reverted stay so. The same command reverts the rest{redo}."


def format_undo(row: Row) -> Iterator[str]:
    """Describes a finished row of the system table `undos`."""
    queries = row["taken_back"]
    if not queries:
        if row.get("unknown_origin"):
            yield "No write is known to match, so nothing was undone."
        else:
            yield "No matching writes were found, so there is nothing to undo."
        return
    for query in queries[:MAX_LISTED_QUERIES]:
        yield from _format_query(query)
    if omitted := row["more_queries"] + sum(query["queries"] for query in queries[MAX_LISTED_QUERIES:]):
        yield f"and {_count(omitted, 'more query', 'more queries')}"
    yield from ("", _format_counts(row))
    for table, rows in row["left_out"].items():
        yield f"{_count(rows, 'row')} skipped because {table} was dropped. `rewinddb undrop` restores it."
    if kept := row.get("kept"):
        yield _format_kept(kept, row["more_kept"])
    for field, rows in row.get("counters", {}).items():
        yield f"{_count(rows, 'row')} not reverted in `{field}`, because later writes returned it to its old value."
        yield f"If it is a counter, `--delta {shlex.quote(field)}` subtracts the query's change."
    duplicates = {field: rows for field, rows in row["in_conflict"].items() if field.startswith(UNIQUE_FIELD)}
    if changed := {field: rows for field, rows in row["in_conflict"].items() if field not in duplicates}:
        yield from ("", "Conflicts (changed by later writes, and not reverted):", "")
        yield from format_table(CONFLICT_COLUMNS, _conflict_cells({**row, "in_conflict": changed}))
        yield ""
        yield from _conflict_hints({**row, "in_conflict": changed})
    if duplicates:
        yield from _format_duplicates(duplicates, row["conflicts"])
    if row["into"] and not row["dry_run"]:
        yield from ("", f"{row['into']} has the reverted rows. Nothing else was changed.", *row["opened"])
    elif row["undo"] and any(row[counter] for counter in OUTCOMES):
        yield from ("", f"To reverse this: {same_server('undo', row['undo'])}")


def _format_duplicates(counts: dict[str, int], conflicts: list[Row]) -> Iterator[str]:
    for field, rows in counts.items():
        yield from ("", f"{_count(rows, 'row')} not reverted, because another row has the same key {field}:")
        for one in [conflict for conflict in conflicts if conflict["field"] == field][:MAX_LISTED_QUERIES]:
            yield f"    {one['table']} {_format_value(one['key'])} conflicts with {_format_value(one['holder'])}"
    yield "Change or delete those rows, and run the undo again. If they belong to the same undo, use --atomic."


def _format_kept(kept: list[str], more: int) -> str:
    total = len(kept) + more
    names = ", ".join(kept[:MAX_LISTED_QUERIES]) + (", ..." if total > MAX_LISTED_QUERIES else "")
    return f"{_count(total, 'atomic query', 'atomic queries')} kept whole, because a part cannot be reverted: {names}."


def _format_query(query: Row) -> Iterator[str]:
    origin = " from ".join(filter(None, (query["user"], query["address"]))) or "An unknown user"
    label = f"query {query['query']}" if query["queries"] == 1 else f"{query['queries']:,} queries"
    yield f"{origin} wrote {_count(query['rows'], 'row')} at {format_timestamp(query['time'])} UTC ({label})"
    if query["text"]:
        yield f"    {query['text']}"


def _format_counts(row: Row) -> str:
    auxiliary = "would be " if row["dry_run"] or row["into"] else ""
    counts = [(row[counter], outcome) for counter, outcome in OUTCOMES.items() if row[counter]]
    if not counts:
        return f"No row {auxiliary or 'was '}changed."
    (rows, outcome), *others = counts
    if row["unchanged"]:
        others.append((row["unchanged"], "unchanged"))
    return ", ".join([f"{_count(rows, 'row')} {auxiliary}{outcome}", *(f"{n:,} {word}" for n, word in others)]) + "."


def _conflict_cells(row: Row) -> Iterator[tuple[str, ...]]:
    """Yields examples for each conflicting field. The field "" stands for the whole row."""
    fields = sorted(row["in_conflict"].items(), key=itemgetter(1), reverse=True)
    max_examples = max(MAX_LISTED_CONFLICTS // len(fields), 1)
    for field, rows in fields:
        examples = [conflict for conflict in row["conflicts"] if conflict["field"] == field][:max_examples]
        heading = (field or "(the row)", f"{rows:,}")
        if not examples:
            yield heading
        for conflict in examples:
            values = (_format_side(conflict, side) for side in SIDES)
            yield (*heading, f"{conflict['table']} {_format_value(conflict['key'])}", *values)
            heading = ("", "")


def _format_side(conflict: Row, side: str) -> str:
    if side not in conflict:
        return "-"
    return _format_value(conflict[side]) if conflict["field"] else "a row"


def _format_value(value: Any) -> str:
    return truncate(json.dumps(value, ensure_ascii=False), MAX_VALUE_CHARACTERS)


def _conflict_hints(row: Row) -> Iterator[str]:
    conflicts = row["conflicts"]
    refused = {name for name in row["in_conflict"] if name.startswith("(") and name.endswith(")")}
    if refused:
        yield "A constraint, shown in parentheses, refuses the old row. `--into` writes such rows to a new table."
        if refused == row["in_conflict"].keys():
            return
    if any(one["field"] not in ("", *refused) and one.get("after") == one.get("now") for one in conflicts):
        yield "Where NOW equals QUERY, later writes changed the value and changed it back."
    field = next((name for name in row["in_conflict"] if name not in ("", "...", *refused)), "*")
    yield f"`--overwrite {shlex.quote(field)}` reverts it anyway."
    for conflict in conflicts:
        if all(type(conflict.get(side)) in (int, float) for side in SIDES):
            if conflict["field"] not in row.get("delta", ()):
                yield f"If it is a counter, `--delta {shlex.quote(conflict['field'])}` subtracts the query's change."
            break
    if sum(row["in_conflict"].values()) > MAX_LISTED_CONFLICTS and not row.get("keep_conflicts"):
        yield "`--conflicts FILE` exports all conflicts."


# --- --conflicts FILE


@contextmanager
def _replacing(file: Path) -> Iterator[TextIO]:
    """Opens a file that replaces `file` if the block succeeds. Raises BadSetting at once if it cannot be created."""
    with ExitStack() as stack:
        try:
            raw = stack.enter_context(publish_file(file, overwrite=True))
        except ToolFailed as error:
            raise BadSetting(error.message, error.hint) from error
        text = TextIOWrapper(raw, encoding="utf-8")
        yield text
        text.detach()  # flushes, and leaves closing to `publish_file`


def _export_conflicts(client: AdminClient, request: Row, row: Row, handle: TextIO) -> int:
    """Writes all conflicts of a finished undo as JSON Lines, and returns their number."""
    count = _write_conflicts(client, row["id"], handle)
    if count is None:  # a restart or failover lost the list; the conflicts are still there, so a dry run finds them
        dry_run = {name: value for name, value in request.items() if name != "into"} | {"dry_run": True}
        dry_run |= without_none({"since": row["since"], "until": row["until"]})
        count = _write_conflicts(client, client.run_job("undos", dry_run, "conflicts", quiet=True)["id"], handle)
    if count is None:
        raise ToolFailed(
            "The undo has finished, but the server lost the list of its conflicts.",
            "Repeat the command with --dry-run to export them.",
        )
    return count


def _write_conflicts(client: AdminClient, undo_id: str, handle: TextIO) -> int | None:
    """Returns None if the server does not have the whole list."""
    handle.seek(0)
    handle.truncate()
    count, offset = 0, 0
    while offset is not None:
        page = client.run(system_table("undo_conflicts").get([undo_id, offset]).default({}), "read the conflicts")
        if not page:
            return None
        handle.writelines(json.dumps(conflict, ensure_ascii=False) + "\n" for conflict in page["conflicts"])
        count, offset = count + len(page["conflicts"]), page["next"]
    return count
