"""Prints the result of a query as a table, JSON or CSV.

A stream of any length takes constant memory, unless it is part of another value, as with `profile`.
Times are printed in ISO 8601 and binary values in base64. A grouped result has one row for each group.
"""

from __future__ import annotations

import json
import tempfile
from base64 import b64encode
from collections import deque
from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import islice
from typing import Any, Final

import click
from rethinkdb.net import Cursor

from rewinddb.cli.admin_client import times_to_iso
from rewinddb.cli.output import format_table
from rewinddb.cli.scripts.driver_hooks import is_feed
from rewinddb.dump.exports import encode_rows
from rewinddb.dump.projection import Projection
from rewinddb.model.errors import BadSetting
from rewinddb.model.escaping import escape_line
from rewinddb.model.formatting import plural

FORMATS: Final = ("table", "json", "ndjson", "csv")
PAGE_ROWS: Final = 200  # a table's columns are chosen and aligned for this many rows at a time
MAX_LISTED_KEYS: Final = 3  # generated keys in a table
VALUE_COLUMN: Final = "value"  # for rows that are not objects


def print_result(value: Any, form: str | None, *, for_spreadsheet: bool = False) -> None:
    """Prints a result to standard output, or without `form` only reads it."""
    if isinstance(value, dict) and value.keys() == {"profile", "value"} and is_feed(value["value"]):
        value = value["value"]
    if is_feed(value):
        if form == "csv":
            raise BadSetting("A changefeed cannot be printed as CSV.", "Use --format ndjson.")
        form = "ndjson"
    if not isinstance(value, Cursor):
        value = _plain(value)
    is_sequence = isinstance(value, list | Cursor)
    rows = map(_plain, value) if isinstance(value, Cursor) else iter(value if is_sequence else [value])
    if form is None:
        deque(rows, maxlen=0)
    elif form == "csv":
        _print_csv(rows, for_spreadsheet)
    elif form == "table" and (is_sequence or isinstance(value, dict)):
        _print_table(rows, has_footer=is_sequence)
    elif form == "table":
        click.echo(escape_line(_cell(value)))
    elif form == "json" and is_sequence:
        _print_array(rows)
    else:
        for row in rows:
            click.echo(_json(row))


def _print_table(rows: Iterator[Any], has_footer: bool) -> None:
    count = 0
    while page := [_summarize_keys(_as_object(row)) for row in islice(rows, PAGE_ROWS)]:
        fields = _field_names(page)
        cells = ([_cell(row[field]) if field in row else "" for field in fields] for row in page)
        click.echo("\n" * bool(count) + "\n".join(format_table(fields, cells)))
        count += len(page)
    if has_footer:
        click.echo(f"({plural(count, 'row')})")


def _summarize_keys(row: dict[str, Any]) -> dict[str, Any]:
    keys = row.get("generated_keys")
    if isinstance(keys, list) and len(keys) > MAX_LISTED_KEYS and row.keys() >= {"inserted", "errors"}:
        return {**row, "generated_keys": f"({plural(len(keys), 'key')}; the other formats list them)"}
    return row


def _print_array(rows: Iterator[Any]) -> None:
    """The array stays open if the stream fails, so that no parser takes a part for the whole."""
    separator = "[\n"
    for row in rows:
        click.echo(separator + _json(row), nl=False)
        separator = ",\n"
    click.echo("[]" if separator == "[\n" else "\n]")


def _print_csv(rows: Iterator[Any], for_spreadsheet: bool) -> None:
    """The header needs the fields of all rows, so the rows wait in a temporary file."""
    with tempfile.TemporaryFile() as spool:
        fields: dict[str, None] = {}
        for row in map(_as_object, rows):
            fields |= dict.fromkeys(row)
            spool.write(_json(row).encode() + b"\n")
        if not fields:
            return
        spool.seek(0)
        batches = iter(lambda: list(islice(spool, PAGE_ROWS)), [])
        columns = Projection(_field_names([fields]))
        for chunk in encode_rows(batches, "csv", columns, ",", for_spreadsheet=for_spreadsheet):
            click.echo(chunk, nl=False)


def _field_names(rows: Iterable[dict[str, Any]]) -> list[str]:
    return sorted({field for row in rows for field in row}, key=lambda field: (field != "id", field))


def _as_object(row: Any) -> dict[str, Any]:
    return row if isinstance(row, dict) else {VALUE_COLUMN: row}


def _cell(value: Any) -> str:
    return value if isinstance(value, str) else _json(value)


def _json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, default=repr)


def _plain(value: Any) -> Any:
    """Converts pseudo-types to JSON values, whether they are raw or the driver has converted them."""
    if isinstance(value, datetime):
        return value.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if is_feed(value):
        raise BadSetting("A changefeed cannot be printed within another value.", "Make it a statement of its own.")
    if isinstance(value, list | tuple | Cursor):
        return list(map(_plain, value))
    if not isinstance(value, dict):
        return value
    kind = value.get("$reql_type$")
    if kind == "TIME":
        return times_to_iso(value)
    if kind == "BINARY":
        return value["data"]
    if kind == "GROUPED_DATA":
        return [{"group": _plain(group), "reduction": _plain(reduction)} for group, reduction in value["data"]]
    return {name if isinstance(name, str) else _cell(_plain(name)): _plain(item) for name, item in value.items()}
