"""Prints the result of a query as a table, JSON or CSV.

A stream of any length takes constant memory, unless it is part of another value, as with `profile`.
In a terminal, a table that is too wide has one field per line, and long output goes to a pager.
Times are printed in ISO 8601 and binary values in base64. A grouped result has one row for each group.
"""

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
from rewinddb.cli.output import format_table, terminal_width
from rewinddb.cli.querying.query_session import is_feed
from rewinddb.cli.querying.terminal_output import format_records, page
from rewinddb.cli.wrapping import fits_width
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.escaping import escape_invisible, escape_line
from rewinddb.model.text.formatting import plural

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
        return
    chunks: Iterable[str | bytes]
    if form == "csv":
        chunks = _format_csv(rows, for_spreadsheet)
    elif form == "table" and (is_sequence or isinstance(value, dict)):
        chunks = _format_table(rows, has_footer=is_sequence)
    elif form == "table":
        chunks = [f"{escape_line(_cell(value))}\n"]
    elif form == "json" and is_sequence:
        chunks = _format_array(rows)
    else:
        chunks = (f"{_json(row)}\n" for row in rows)
    if terminal_width() is None:
        for chunk in chunks:
            click.echo(chunk, nl=False)
    elif is_feed(value):
        for text in map(_for_terminal, chunks):
            click.echo(text, nl=False)
    else:
        page(map(_for_terminal, chunks))
        if isinstance(value, Cursor):
            value.close()  # the user may have left the pager early


def _for_terminal(chunk: str | bytes) -> str:
    """Escapes control characters. Bytes are whole CSV records, whose line endings are those outside of quotes."""
    if isinstance(chunk, str):
        return escape_invisible(chunk)
    return '"'.join(
        escape_invisible(part) if at % 2 else "\r\n".join(map(escape_invisible, part.split("\r\n")))
        for at, part in enumerate(chunk.decode().split('"'))
    )


def _format_table(rows: Iterator[Any], has_footer: bool) -> Iterator[str]:
    count, width, is_expanded = 0, terminal_width(), False
    while batch := [_summarize_keys(_as_object(row)) for row in islice(rows, PAGE_ROWS)]:
        fields = _field_names(batch)
        records = [{field: _cell(row[field]) for field in fields if field in row} for row in batch]
        lines = format_table(fields, ([record.get(field, "") for field in fields] for record in records), has_rows=True)
        if width is not None and (is_expanded := is_expanded or not fits_width(lines, width)):
            lines = format_records(records, width)
        yield ("\n" if count else "") + "\n".join(lines) + "\n"
        count += len(batch)
    if has_footer:
        yield ("\n" if is_expanded else "") + f"({plural(count, 'row')})\n"


def _summarize_keys(row: dict[str, Any]) -> dict[str, Any]:
    keys = row.get("generated_keys")
    if isinstance(keys, list) and len(keys) > MAX_LISTED_KEYS and row.keys() >= {"inserted", "errors"}:
        return {**row, "generated_keys": f"({plural(len(keys), 'key')}; the other formats list them)"}
    return row


def _format_array(rows: Iterator[Any]) -> Iterator[str]:
    """The array stays open if the stream fails, so that no parser takes a part for the whole."""
    separator = "[\n"
    for row in rows:
        yield separator + _json(row)
        separator = ",\n"
    yield "[]\n" if separator == "[\n" else "\n]\n"


def _format_csv(rows: Iterator[Any], for_spreadsheet: bool) -> Iterator[bytes]:
    """The header needs the fields of all rows, so the rows wait in a temporary file."""
    from rewinddb.dump.exports import encode_rows  # slow, and no other format needs it
    from rewinddb.dump.projection import Projection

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
        yield from encode_rows(batches, "csv", columns, ",", for_spreadsheet=for_spreadsheet)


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
        return "".join(value["data"].split())  # the server wraps it into lines
    if kind == "GROUPED_DATA":
        return [{"group": _plain(group), "reduction": _plain(reduction)} for group, reduction in value["data"]]
    return {name if isinstance(name, str) else _cell(_plain(name)): _plain(item) for name, item in value.items()}
