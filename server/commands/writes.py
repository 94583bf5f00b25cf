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

from rewinddb.backup.command_form import Verb
from rewinddb.backup.driver_link import Target
from rewinddb.backup.flags import target_flags, target_of
from rewinddb.backup.progress import plural
from rewinddb.backup.selection import TableName, parse_name
from rewinddb.model.catalog_changes import DATABASE, INDEX, TABLE, WRITE_HOOK
from rewinddb.model.errors import BadSetting
from rewinddb.server.commands.output import EXIT_CODES, MOMENTS, Output, if_text, key_of
from rewinddb.server.commands.past import ask_for_row

SHOWN: Final = 40
HEADS: Final = ("QUERY", "TIME (UTC)", "WHO", "ROWS", "WHAT")
DROP_HEADS: Final = ("DROP", "TIME (UTC)", "WHO", "RESTORE WITH")
EPOCH: Final = "1970-01-01T00:00:00Z"
OF_DATA: Final = (DATABASE, TABLE, INDEX, WRITE_HOOK)
LEAST_TEXT: Final = 40  # characters of a query, however narrow the terminal is


@click.command("writes", cls=Verb, epilog=EXIT_CODES)
@click.argument("names", nargs=-1, metavar="[DB[.TABLE]]...")
@click.option("--since", default="-1h", metavar="MOMENT", help=f"From then on. [-1h] {MOMENTS}")
@click.option("--until", default="latest", metavar="MOMENT", help="Up to then. [latest]")
@click.option("--by", metavar="NAME", help="Only what this user did.")
@click.option("--address", metavar="ADDRESS", help="Only what was done from there.")
@click.option("--key", metavar="KEY", help="Only writes to this document of the table.")
@click.option("--each", is_flag=True, help="Tell every query by itself, also those of one form within a minute.")
@click.option("--largest", is_flag=True, help="Those that wrote most rows first, not the newest.")
@click.option("--limit", type=click.IntRange(1, 1000), default=SHOWN, help=f"How many. [{SHOWN}]")
@target_flags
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
        document = {} if key is None else {"key": key_of(key)}
        asked |= {"tables": list(names), "limit": limit, **document}
        found = ask_for_row(target_of(flags), "writes", [since, until, asked])
        hint = [] if key is None or found["writes"] else if_text(key)
        output.done(_lines(found, shutil.get_terminal_size((160, 24)).columns) + hint, found)


def list_drops(output: Output, target: Target, name: TableName) -> NoReturn:
    """`undrop --list`: the drops of a table, or of a database and its tables, newest first."""
    found = ask_for_row(target, "writes", [EPOCH, "latest", {"tables": [str(name)], "drops": True, "each": True}])
    drops = [
        {"drop": change["log_index"], **_picked(change, "what", "name"), **_picked(one, "time", "user", "address")}
        | {"command": change["bring_back"]}
        for one in found["writes"]
        for change in _restorable(one)
    ]
    drops.sort(key=itemgetter("drop"), reverse=True)
    rows = [DROP_HEADS, *((str(one["drop"]), _time(one), _who(one), one["command"]) for one in drops)]
    widths = [max(len(row[at]) for row in rows) for at in range(3)]
    lines = [_line(row, widths, sys.maxsize) for row in rows] if drops else [f"The log has no drop of {name}."]
    if found["more"]:
        lines.append(f"{plural(found['more'], 'older query is', 'older queries are')} not shown.")
    if found["since"] is not None:
        lines.append(f"Drops before {found['since']} may be missing.")
    output.done(lines, {"drops": drops, **_picked(found, "more", "since")})


def _picked(document: Any, *names: str) -> dict[str, Any]:
    return {name: document[name] for name in names}


def _lines(found: Any, width: int) -> list[str]:
    known = [] if found["since"] is None else [f"Not all that was written before {found['since']} is known."]
    if not found["writes"]:
        return ["Nothing was written.", *known]
    rows = [
        (one["query"], _time(one), _who(one), _rows(one), one["text"] or ", ".join(one["tables"]))
        for one in found["writes"]
    ]
    widths = [max(len(row[at]) for row in (HEADS, *rows)) for at in range(4)]
    room = max(width - sum(widths) - 2 * len(widths), LEAST_TEXT)
    lines = [_line(HEADS, widths, room)]
    for one, row in zip(found["writes"], rows, strict=True):
        lines.append(_line(row, widths, room))
        lines += [f"{'':{widths[0]}}  bring back: {change['bring_back']}" for change in _restorable(one)]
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


def _time(written: Any) -> str:
    return str(written["time"])[:19].replace("T", " ")


def _who(written: Any) -> str:
    return "@".join(filter(None, (written["user"], written["address"]))) or "not known"


def _rows(written: Any) -> str:
    counts = [f"{written[what]:,} {what}" for what in ("inserted", "changed", "deleted") if written[what]]
    changes = [_change(**change) for change in _by_weight(written)]
    if len(changes) > 1:
        changes = [changes[0], f"{len(changes) - 1} more"]
    many = f" ({written['queries']:,} queries)" if written["queries"] > 1 else ""
    return ", ".join((*counts, *changes)) + many


def _by_weight(written: Any) -> list[Any]:
    """What was changed beside rows, the most important first: a database goes with its tables."""
    return sorted(
        written["changes"],
        key=lambda change: OF_DATA.index(change["what"]) if change["what"] in OF_DATA else len(OF_DATA),
    )


def _restorable(written: Any) -> list[Any]:
    """The drops for which a restore command is shown. That of a database restores its tables, too."""
    changes = [change for change in _by_weight(written) if change["bring_back"]]
    return [change for change in changes if change["what"] == changes[0]["what"]]


def _change(change: str, what: str, name: str, **_: Any) -> str:
    """What became of a table, or of a row of a system table."""
    return f"{change} {what} {name}" if what in OF_DATA else f"{change} {name} in {what}"
