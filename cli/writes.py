"""The verb `writes`: who wrote what, by query, and who changed what else.

One rule: it only asks the server, which shows each user what he may see.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final, NoReturn

import click

from rewinddb.cli.click_classes import SectionedCommand
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_CODES, RECOVERY_TARGETS, Output, parse_key, string_key_hint
from rewinddb.cli.past import query_system_row
from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.dump.progress import plural
from rewinddb.model.catalog_changes import DATABASE, INDEX, TABLE, WRITE_HOOK
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import TableName, parse_name

DEFAULT_LIMIT: Final = 40
COLUMNS: Final = ("QUERY", "TIME (UTC)", "WHO", "ROWS", "WHAT")
DROP_COLUMNS: Final = ("DROP", "TIME (UTC)", "WHO", "RESTORE WITH")
EPOCH: Final = "1970-01-01T00:00:00Z"
SCHEMA_OBJECTS: Final = (DATABASE, TABLE, INDEX, WRITE_HOOK)
MIN_QUERY_CHARACTERS: Final = 40  # characters of a query, however narrow the terminal is


@click.command("writes", cls=SectionedCommand, epilog=EXIT_CODES)
@click.argument("names", nargs=-1, metavar="[DB[.TABLE]]...")
@click.option("--since", default="-1h", metavar="MOMENT", help=f"From then on. [-1h] {RECOVERY_TARGETS}")
@click.option("--until", default="latest", metavar="MOMENT", help="Up to then. [latest]")
@click.option("--by", metavar="NAME", help="Only what this user did.")
@click.option("--address", metavar="ADDRESS", help="Only what was done from there.")
@click.option("--key", metavar="KEY", help="Only writes to this document of the table.")
@click.option("--each", is_flag=True, help="Tell every query by itself, also those of one form within a minute.")
@click.option("--largest", is_flag=True, help="Those that wrote most rows first, not the newest.")
@click.option("--limit", type=click.IntRange(1, 1000), default=DEFAULT_LIMIT, help=f"How many. [{DEFAULT_LIMIT}]")
@client_options
def writes(names: tuple[str, ...], since: str, until: str, key: str | None, limit: int, **flags: Any) -> None:
    """List the queries that wrote lately: when, who, from where, how many rows, and what.

    Dropped tables, databases and indexes are among them, with what brings them back. `admin` also sees who changed
    users, rights, settings, vaults and the like.
    """
    asked = {"user": flags.pop("by"), **{name: flags.pop(name) for name in ("address", "each", "largest")}}
    output = Output(flags)
    with output.errors():
        if key is not None and (len(names) != 1 or parse_name(names[0]).table is None):
            raise BadSetting("--key is of one table: name it as DB.TABLE.")
        document = {} if key is None else {"key": parse_key(key)}
        asked |= {"tables": list(names), "limit": limit, **document}
        found = query_system_row(pop_connection_params(flags), "writes", [since, until, asked])
        hint = [] if key is None or found["writes"] else string_key_hint(key)
        output.done(_format_writes(found, shutil.get_terminal_size((160, 24)).columns) + hint, found)


def list_drops(output: Output, target: ConnectionParams, name: TableName) -> NoReturn:
    """`undrop --list`: the drops of a table, or of a database and its tables, newest first."""
    found = query_system_row(target, "writes", [EPOCH, "latest", {"tables": [str(name)], "drops": True, "each": True}])
    drops = [
        {"drop": change["log_index"], **_pick(change, "what", "name"), **_pick(one, "time", "user", "address")}
        | {"command": change["bring_back"]}
        for one in found["writes"]
        for change in _restorable_drops(one)
    ]
    drops.sort(key=itemgetter("drop"), reverse=True)
    rows = [
        DROP_COLUMNS,
        *((str(one["drop"]), _format_timestamp(one), _format_origin(one), one["command"]) for one in drops),
    ]
    widths = [max(len(row[at]) for row in rows) for at in range(3)]
    lines = [_line(row, widths, sys.maxsize) for row in rows] if drops else [f"The log has no drop of {name}."]
    if found["more"]:
        lines.append(f"{plural(found['more'], 'older query is', 'older queries are')} not shown.")
    if found["since"] is not None:
        lines.append(f"Drops before {found['since']} may be missing.")
    output.done(lines, {"drops": drops, **_pick(found, "more", "since")})


def _pick(document: Any, *names: str) -> dict[str, Any]:
    return {name: document[name] for name in names}


def _format_writes(found: Any, width: int) -> list[str]:
    known = [] if found["since"] is None else [f"Not all that was written before {found['since']} is known."]
    if not found["writes"]:
        return ["Nothing was written.", *known]
    rows = [
        (
            one["query"],
            _format_timestamp(one),
            _format_origin(one),
            _format_counts(one),
            one["text"] or ", ".join(one["tables"]),
        )
        for one in found["writes"]
    ]
    widths = [max(len(row[at]) for row in (COLUMNS, *rows)) for at in range(4)]
    room = max(width - sum(widths) - 2 * len(widths), MIN_QUERY_CHARACTERS)
    lines = [_line(COLUMNS, widths, room)]
    for one, row in zip(found["writes"], rows, strict=True):
        lines.append(_line(row, widths, room))
        lines += [f"{'':{widths[0]}}  bring back: {change['bring_back']}" for change in _restorable_drops(one)]
    if found["more"]:
        lines.append(
            f"{plural(found['more'], 'more', 'more')}: name tables, or give --by, --since, --until or --limit."
        )
    if any(not (one["user"] or one["address"] or one["text"]) and one["tables"] for one in found["writes"]):
        known.append("A line of `not known` is one log entry: it may be a part of a query, or several queries.")
    return [*lines, *known]


def _line(row: Sequence[str], widths: Sequence[int], room: int) -> str:
    text = row[-1] if len(row[-1]) <= room else f"{row[-1][: room - 3]}..."
    return "  ".join((*(f"{cell:<{width}}" for cell, width in zip(row, widths, strict=False)), text))


def _format_timestamp(written: Any) -> str:
    return str(written["time"])[:19].replace("T", " ")


def _format_origin(written: Any) -> str:
    return "@".join(filter(None, (written["user"], written["address"]))) or "not known"


def _format_counts(written: Any) -> str:
    counts = [f"{written[what]:,} {what}" for what in ("inserted", "changed", "deleted") if written[what]]
    changes = [_format_change(**change) for change in _changes_by_importance(written)]
    if len(changes) > 1:
        changes = [changes[0], f"{len(changes) - 1} more"]
    many = f" ({written['queries']:,} queries)" if written["queries"] > 1 else ""
    return ", ".join((*counts, *changes)) + many


def _changes_by_importance(written: Any) -> list[Any]:
    """What was changed beside rows, the most important first: a database goes with its tables."""
    return sorted(
        written["changes"],
        key=lambda change: (
            SCHEMA_OBJECTS.index(change["what"]) if change["what"] in SCHEMA_OBJECTS else len(SCHEMA_OBJECTS)
        ),
    )


def _restorable_drops(written: Any) -> list[Any]:
    """The drops for which a restore command is shown. That of a database restores its tables, too."""
    changes = [change for change in _changes_by_importance(written) if change["bring_back"]]
    return [change for change in changes if change["what"] == changes[0]["what"]]


def _format_change(change: str, what: str, name: str, **_: Any) -> str:
    """What became of a table, or of a row of a system table."""
    return f"{change} {what} {name}" if what in SCHEMA_OBJECTS else f"{change} {name} in {what}"
