"""`rewinddb writes` and `undrop --list`: the history of write queries, as far as the server lets the user see it."""

from __future__ import annotations

import shlex
from operator import itemgetter
from typing import Any, Final, NoReturn

import click

from rewinddb.cli.admin_client import AdminClient, Row
from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.options import RECOVERY_TARGETS, client_options, pop_connection_params, same_server
from rewinddb.cli.output import (
    EXIT_CODES,
    Output,
    format_end_time,
    format_table,
    format_timestamp,
    parse_key,
    string_key_hint,
    terminal_width,
)
from rewinddb.cli.wrapping import INDENT, fits_width, wrap_hanging, wrap_indented
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.model.catalog_changes import DATABASE, INDEX, TABLE, WRITE_HOOK
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.formatting import plural
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.table_definition import SCHEMA

DEFAULT_LIMIT: Final = 40
COLUMNS: Final = ("QUERY", "TIME (UTC)", "WHO", "ROWS", "WHAT")
DROP_COLUMNS: Final = ("DROP", "TIME (UTC)", "WHO", "RESTORE WITH")
EPOCH: Final = "1970-01-01T00:00:00Z"
SCHEMA_OBJECTS: Final = (DATABASE, TABLE, INDEX, WRITE_HOOK, SCHEMA)  # the most important first
NO_FOLDING: Final = "has no field `fold`"  # in the error of a server before version 0.6


@click.command("writes", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("names", nargs=-1, metavar="[DB[.TABLE]]...")
@click.option("--since", default="-1h", metavar="TARGET", help=f"Start of the period: {RECOVERY_TARGETS} [-1h]")
@click.option("--until", default="latest", metavar="TARGET", help="End of the period. [latest]")
@click.option("--by", metavar="NAME", help="Only queries of this user.")
@click.option("--address", metavar="ADDRESS", help="Only queries from this client address.")
@click.option("--key", metavar="KEY", help="Only writes to this document of the table.")
@click.option("--each", is_flag=True, help="List each query on a line of its own.")
@click.option("--largest", is_flag=True, help="Sort by the number of rows written. [newest first]")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=DEFAULT_LIMIT, help=f"Queries to list. [{DEFAULT_LIMIT}]"
)
@client_options
def writes(names: tuple[str, ...], since: str, until: str, key: str | None, **flags: Any) -> None:
    """List recent write queries, with their ID, time, user, address, row counts and text.

    A query that a user repeats has one line and one ID, even if it comes from several addresses.

    Drops of tables, databases and indexes are listed with the command that restores them. `admin` also sees changes to
    users, permissions, vaults and other configuration.
    """
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        request = {name: flags[name] for name in ("address", "each", "largest", "limit")}
        request |= {"user": flags["by"], "tables": list(names)}
        if key is not None:
            if len(names) != 1 or parse_name(names[0]).table is None:
                raise BadSetting("--key needs exactly one table: name it as DB.TABLE.")
            request["key"] = parse_key(key)
        is_folded = not (flags["each"] or flags["largest"] or output.as_json)
        result = (_read_folded if is_folded else _read_writes)(client, output, since, until, request)
        hint = []
        if not result["writes"]:
            hint = [f"That covers {since} to {until}. To look further back, give an earlier --since."]
            hint += [] if key is None else string_key_hint(key)
        output.done(format_writes(result, terminal_width()) + hint, result)


def _read_folded(client: AdminClient, output: Output, since: str, until: str, request: Row) -> Row:
    try:
        return _read_writes(client, output, since, until, {**request, "fold": True})
    except ToolFailed as error:
        if NO_FOLDING not in error.message:
            raise
    return _read_writes(client, output, since, until, request)


def _read_writes(client: AdminClient, output: Output, since: str, until: str, request: Row) -> Row:
    """Raises ToolFailed if the request names a table, database or user that is not known."""
    result: Row = client.search("writes", [since, until, request], quiet=output.quiet)
    if unknown := result.get("unknown"):
        raise ToolFailed(
            f"There is no {' and no '.join(unknown)}, and the log of that period does not mention it.",
            "" if since == EPOCH else "If it was dropped before that, give an earlier --since.",
        )
    return result


def _restore_command(hint: str) -> str:
    """Directs a command that the server suggests to that server. A query stays as it is."""
    return same_server(*shlex.split(hint)[1:]) if hint.startswith("rewinddb ") else hint


def list_drops(output: Output, server: ConnectionParams, name: TableName) -> NoReturn:
    """Prints the drops of a table, or of a database and its tables, newest first."""
    with AdminClient(server) as client:
        result = _read_writes(client, output, EPOCH, "latest", {"tables": [str(name)], "drops": True, "each": True})
    drops = [
        {
            "drop": change["log_index"],
            **{field: change[field] for field in ("what", "name")},
            **{field: query[field] for field in ("time", "user", "address")},
            "command": change["bring_back"],
        }
        for query in result["writes"]
        for change in _restorable_drops(query)
    ]
    drops.sort(key=itemgetter("drop"), reverse=True)
    rows = [
        (str(row["drop"]), format_timestamp(row["time"]), _format_origin(row), _restore_command(row["command"]))
        for row in drops
    ]
    lines = format_table(DROP_COLUMNS, rows) if drops else [f"The log has no drop of {name}."]
    if result["more"]:
        lines.append(f"{plural(result['more'], 'older query is', 'older queries are')} not shown.")
    if result["since"] is not None:
        lines.append(f"Drops before {result['since']} may be missing.")
    output.done(lines, {"drops": drops, "more": result["more"], "since": result["since"]})


def format_writes(result: Row, width: int | None) -> list[str]:
    """Formats a row of the system table `writes`. Unless all query texts fit into `width`, they get their own lines."""
    queries = result["writes"]
    notes = [] if result["since"] is None else [f"Writes before {result['since']} may be missing."]
    if unknown := result.get("unknown_origin"):
        notes.append(f"Not shown: {plural(unknown, 'write')} of unknown origin. Omit the user and address to see all.")
    if not queries:
        return ["No write is known to match." if unknown else "Nothing was written.", *notes]
    cells = list(map(_query_cells, queries))
    header, *rows = format_table(COLUMNS, cells)
    is_wrapped = width is not None and not fits_width(rows, width)
    if is_wrapped:
        header, *rows = format_table(COLUMNS[:-1], (line[:-1] for line in cells))
    indent = INDENT if is_wrapped else " " * header.index(COLUMNS[1])
    lines = wrap_hanging(header, width)
    for query, row, (*_, text) in zip(queries, rows, cells, strict=True):
        lines += [*wrap_hanging(row, width), *wrap_indented(text, width)] if is_wrapped else [row]
        if "addresses" in query:
            lines.append(f"{indent}until {format_end_time(query['time'], query['until'])}")
        if largest := query.get("largest"):
            lines.append(f"{indent}largest query: {largest['query']} ({largest['rows']:,} rows)")
        if variants := query.get("variants"):
            counts, until = (
                _format_counts({**variants, "changes": []}),
                format_end_time(query["time"], variants["until"]),
            )
            lines.append(f"{indent}all variants of this statement: {counts} until {until}")
        for change in _restorable_drops(query):
            lines.append(f"{indent}restore with: {_restore_command(change['bring_back'])}")
            if "bring_back_python" in change:
                lines.append(f"{indent}or in Python: {change['bring_back_python']}")
    if result["more"]:
        lines.append(f"{result['more']} more: name tables, or give --by, --since, --until or --limit.")
    if any("variants" in query for query in queries):
        notes.append("An ID does not cover the variants, which name other fields. --largest and --each list them.")
    if any(not (query["user"] or query["address"] or query["text"]) and query["tables"] for query in queries):
        notes.append("A line with an unknown user is one log entry, which may be part of a query or several queries.")
    return [*lines, *notes]


def _query_cells(query: Row) -> tuple[str, ...]:
    text = query["text"] or ", ".join(query["tables"])
    return query["query"], format_timestamp(query["time"]), _format_origin(query), _format_counts(query), text


def _format_origin(query: Row) -> str:
    if query.get("addresses", 1) > 1:
        return f"{query['user']}, {query['addresses']:,} addresses"
    return "@".join(filter(None, (query["user"], query["address"]))) or "unknown"


def _format_counts(query: Row) -> str:
    counts = [f"{query[kind]:,} {kind}" for kind in ("inserted", "changed", "deleted") if query[kind]]
    changes = list(map(_format_change, _changes_by_importance(query)))
    if len(changes) > 1:
        changes = [changes[0], f"{len(changes) - 1} more"]
    grouped = f" ({query['queries']:,} queries)" if query["queries"] > 1 else ""
    return ", ".join((*counts, *changes)) + grouped


def _changes_by_importance(query: Row) -> list[Row]:
    """Returns a query's catalog changes, with schema objects before rows of system tables."""
    ranks = {kind: rank for rank, kind in enumerate(SCHEMA_OBJECTS)}
    return sorted(query["changes"], key=lambda change: ranks.get(change["what"], len(ranks)))


def _restorable_drops(query: Row) -> list[Row]:
    """Returns the drops for which a restore command is shown. That of a database restores its tables too."""
    changes = [change for change in _changes_by_importance(query) if change["bring_back"]]
    return [change for change in changes if change["what"] == changes[0]["what"]]


def _format_change(change: Row) -> str:
    action, kind, name = change["change"], change["what"], change["name"]
    return f"{action} {kind} {name}" if kind in SCHEMA_OBJECTS else f"{action} {name} in {kind}"
