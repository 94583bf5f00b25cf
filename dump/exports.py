"""`rewinddb export`: writes tables as files, `<directory>/<db>/<table>.json|csv|ndjson` and `.info`.

The directory is written under a temporary name and renamed when it is complete. `rewinddb import` reads all formats,
and `rethinkdb import` reads csv and json.
"""

import csv
import io
import re
import time
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.dump.driver_client import ConnectionParams, DriverSession, PermissionDenied, r
from rewinddb.dump.dump import DumpSummary, remove_line_breaks
from rewinddb.dump.formats.archive_format import encode_info
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.projection import Projection
from rewinddb.dump.source import DumpSource, SourceTable, TablePrefetcher, check_tables_not_replaced, open_source
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import SYSTEM_DATABASE, Selection, TableName
from rewinddb.operating_system.publishing import publish_directory

_SPREADSHEET_DELIMITER = re.compile(r"[,;\t]")  # a spreadsheet may split unquoted text at each of them
_FORMULA_PREFIXES = tuple("=+-@\uff1d\uff0b\uff0d\uff20")

READER_NOTICE: Final = "The .info files lack table settings and write hooks. An export by `admin` has them."


@dataclass(frozen=True)
class ExportOptions:
    """Options of an export.

    Attributes:
        directory: must be absent or empty.
        file_format: json, csv or ndjson.
        fields: export only these; for csv, in this order.
        for_spreadsheet: escape csv values that a spreadsheet would evaluate as formulas.
    """

    target: ConnectionParams
    directory: Path
    selection: Selection
    file_format: str = "json"
    fields: tuple[str, ...] | None = None
    delimiter: str = ","
    for_spreadsheet: bool = False
    clients: int = 3
    outdated: bool = False
    show_progress: bool = True


def default_export_directory() -> Path:
    return Path(datetime.now().strftime("rethinkdb_export_%Y-%m-%dT%H:%M:%S"))


def export(options: ExportOptions, notify: Callable[[str], None], warn: Callable[[str], None]) -> DumpSummary:
    """Writes the directory; `notify` receives notices, `warn` what it lacks. On RewindError, no directory is left."""
    started_s = time.monotonic()
    with publish_directory(options.directory, ".exporting") as partial, ExitStack() as stack:
        try:
            source = stack.enter_context(open_source(options.target, options.selection, notify, options.outdated))
        except PermissionDenied as denied:
            source = stack.enter_context(closing(_open_as_reader(options, denied)))
            source.tables.extend(_readable_tables(source.session, options.selection))
        is_reader = "at" in source.options
        for warning in source.warnings:
            warn(warning)
        is_one_point = is_reader or source.view is not None  # read now: closing the source clears the view
        streams = TablePrefetcher(source, options.clients)
        try:
            total = sum(table.rows_estimate for table in source.tables)
            with ProgressBar("export", total, options.show_progress) as bar:
                rows = sum(
                    _write_table(options, partial, table, streams.rows(index), bar, notify)
                    for index, table in enumerate(source.tables)
                )
            if not is_one_point:
                check_tables_not_replaced(source)
        finally:
            streams.stop()
    summary = DumpSummary.of(source, rows)
    if is_reader:
        summary.notices.append(READER_NOTICE)
    return replace(summary, is_one_point=is_one_point, seconds=time.monotonic() - started_s)


def _open_as_reader(options: ExportOptions, denied: PermissionDenied) -> DumpSource:
    """Opens the server for a user who may not take a view. The run option `at` gives one point in time too.

    Raises `denied` where that cannot replace a view: without a leader, on RethinkDB, and on a proxy of RethinkDB,
    whose `at` reads a replica that may lag.
    """
    with closing(DriverSession(options.target)) as session:
        if options.outdated or not _has_views(session):
            raise denied
        at = {"at": session.run("read the time", r.now().to_iso8601())}
    return DumpSource(options.target, "", DriverSession(options.target, at), None, at)


def _has_views(session: DriverSession) -> bool:
    try:
        session.run("find the views", r.db(SYSTEM_DATABASE).table("views").is_empty())
    except ToolFailed as error:
        return isinstance(error, PermissionDenied)  # which only a table that exists can cause
    return True


def _readable_tables(session: DriverSession, selection: Selection) -> Iterator[SourceTable]:
    """Describes the selected tables without the system tables. Raises PermissionDenied if one cannot be read."""
    databases = r.db_list().difference([SYSTEM_DATABASE])
    tables = dict(session.run("list tables", databases.map(lambda db: [db, r.db(db).table_list()])))
    for name in selection.choose([TableName(db, one) for db in tables for one in tables[db]], tables):
        table = r.db(name.database).table(name.table)
        try:
            session.run(f"read {name}", table.is_empty())
        except PermissionDenied as error:
            error.hint = "An export needs `read` and `history` on each table. Select tables with --table DB.TABLE."
            raise
        info = session.run(f"table info: {name}", table.info())
        indexes = session.run(f"table index data {name}", table.index_status(), binary_format="raw")
        yield SourceTable(name, info["id"], info["primary_key"], info, indexes, None, {})


def _write_table(
    options: ExportOptions,
    directory: Path,
    table: SourceTable,
    batches: Iterator[list[bytes]],
    bar: ProgressBar,
    notify: Callable[[str], None],
) -> int:
    """Writes a table's data and .info files and returns its row count."""
    database = directory / table.name.database
    database.mkdir(exist_ok=True)
    info = encode_info(table.info, table.indexes, table.hook, table.settings)
    (database / f"{table.name.table}.info").write_bytes(info)
    count = 0

    def counted() -> Iterator[list[bytes]]:
        nonlocal count
        for batch in batches:
            count += len(batch)
            bar.add(len(batch), len(batch))
            yield batch

    fields = None if options.fields is None else Projection(options.fields)
    with (database / f"{table.name.table}.{options.file_format}").open("wb") as file:
        for text in encode_rows(
            counted(), options.file_format, fields, options.delimiter, for_spreadsheet=options.for_spreadsheet
        ):
            file.write(text)
    if fields is not None and fields.missing and count:
        notify(f"NOTE: no row of {table.name} has the field {', '.join(map(repr, fields.missing))}.")
    return count


def encode_rows(
    batches: Iterator[list[bytes]],
    file_format: str,
    fields: Projection | None,
    delimiter: str,
    *,
    for_spreadsheet: bool = False,
) -> Iterator[bytes]:
    """Yields the content of a table's file in chunks, from the JSON texts of its rows."""
    if file_format == "csv":
        if for_spreadsheet:
            yield BOM_UTF8  # otherwise Excel reads the file as Windows-1252
        yield from _encode_csv(batches, fields or Projection(()), delimiter, for_spreadsheet)
        return
    separator, begin, end = (b"\n", b"", b"\n") if file_format == "ndjson" else (b",\n", b"[\n", b"\n]\n")
    is_first = True
    for batch in batches:
        rows = [remove_line_breaks(row) for row in batch] if fields is None else list(map(fields.apply, batch))
        if rows:
            yield (begin if is_first else separator) + separator.join(rows)
            is_first = False
    if not is_first:
        yield end
    elif file_format == "json":
        yield b"[\n]\n"


def _encode_csv(
    batches: Iterator[list[bytes]], fields: Projection, delimiter: str, for_spreadsheet: bool
) -> Iterator[bytes]:
    """Yields CSV. Values other than strings become JSON, and missing fields are empty."""
    buffer = io.StringIO(newline="")
    minimal, quoting = (
        csv.writer(buffer, delimiter=delimiter),
        csv.writer(buffer, delimiter=delimiter, quoting=csv.QUOTE_ALL),
    )
    text: Callable[[str], str] = _escape_formula if for_spreadsheet else str

    def write(cells: list[str]) -> None:
        may_split = for_spreadsheet and _SPREADSHEET_DELIMITER.search("".join(cells).replace(delimiter, ""))
        (quoting if may_split else minimal).writerow(cells)

    first = next((batch for batch in batches if batch), [])
    write(list(map(text, fields.header_names(first))))
    for batch in chain([first], batches):
        for row in batch:
            write(["" if value is None else _cell(value[0], text) for value in fields.values(row)])
        yield buffer.getvalue().encode("utf-8")
        buffer.seek(0)
        buffer.truncate()


def _cell(value: Any, text: Callable[[str], str]) -> str:
    return text(value) if isinstance(value, str) else msgspec.json.encode(value).decode()  # orjson stops at 255 levels


def _escape_formula(value: str) -> str:
    """Prefixes an apostrophe to a value that a spreadsheet would evaluate as a formula."""
    return f"'{value}" if value.lstrip()[:1] in _FORMULA_PREFIXES else value
