"""Converts CSV to rows. As in `rethinkdb import`, every field is a string and empty fields are omitted.

An implausible header is rejected, because the import would appear to succeed but store wrong rows.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import MappingProxyType

import orjson

from rewinddb.dump.exact_values import STRING, type_error
from rewinddb.dump.formats.csv_body import NO_VALUES, RecordStream, SkippedLines, TableBody
from rewinddb.dump.formats.csv_header import (
    check_distinct,
    check_header,
    check_single_column,
    column_count_error,
    format_delimiter,
    name_columns,
)
from rewinddb.dump.formats.csv_layout import detect_layout
from rewinddb.dump.formats.csv_quoting import Quoting
from rewinddb.dump.formats.csv_reader import CsvReader
from rewinddb.dump.formats.csv_title import CsvRecord
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.text.formatting import plural

_BATCH_ROWS = 500
_MAX_LISTED_COLUMNS = 100
_MAX_NAME_CHARACTERS = 100
_JSON_START = re.compile(r'\s*(\[\{|\{"|[\[{] *([\r\n]|$))')


def csv_rows(
    read: Callable[[int], bytes],
    name: str,
    *,
    delimiter: str | None = ",",
    header: Sequence[str] | None = None,
    has_header: bool = True,
    skip_lines: int | None = None,
    quoting: Quoting | None = None,
    is_exported: bool = False,
    types: Mapping[str, str] = MappingProxyType({}),
    note: Callable[[str], None] = lambda text: None,
    on_columns: Callable[[list[str]], None] = lambda columns: None,
) -> Iterator[list[bytes]]:
    """Yields a file's rows as JSON texts, in batches. Raises UnfitArchive if it is malformed.

    Args:
        read: returns up to that many bytes of UTF-8, and b"" at the end.
        name: the file's name, for errors.
        delimiter: None to detect it.
        header: column names that override those in the file.
        has_header: whether the file has a header line.
        skip_lines: number of lines above the header; None to detect a title.
        quoting: None to detect it.
        is_exported: `export` wrote the file, so its first line is the header whatever it looks like.
        types: those of the fields of an existing table. A value in a column of another type than strings is refused.
        note: receives messages about what was detected.
        on_columns: receives the names of the columns.
    """
    text = CsvReader(read, name)
    text.skip(skip_lines or 0)
    skipped = SkippedLines(name, note)
    declared = _read_declaration(text, delimiter, skipped, name)
    lines, is_complete = text.peek()
    if header is None and not is_exported and _JSON_START.match("".join(lines[:2])):
        raise UnfitArchive(f"{name} is JSON, not CSV.", "Use --format json.")
    layout = detect_layout(
        lines,
        name,
        is_complete=is_complete,
        delimiter=delimiter or declared,
        columns=None if header is None else len(header),
        quoting=quoting,
        may_have_title=skip_lines is None and header is None and not is_exported,
        first_line=text.line + 1,
    )
    effective = layout.delimiter
    text.skip(layout.title_lines)
    options = ""  # that state what was detected
    if effective != (delimiter or declared or ",") or layout.is_contested:
        options += f"--delimiter {format_delimiter(effective)} "
    if layout.title_lines:
        options += f"--skip-lines {text.line} "
        note(f"{name} has the names of its columns in line {text.line + 1}; the lines above it are skipped.")
    if has_header and effective != " " and not is_exported:
        text.detect_padding(effective)
    records = RecordStream(text, text.records(effective, "csv" if is_exported else quoting), skipped)
    first = records.take() if has_header else None
    if header is not None:
        names = list(header)
    elif first is None:
        raise UnfitArchive(f"The file {name} is empty.")
    else:
        names = [field.strip() for field in first.fields]
        if is_exported:
            check_distinct(names, name)
        else:
            _check_header(first, records, name, options, is_delimiter_given=bool(delimiter or declared))
    columns = name_columns(names)
    on_columns(columns)
    note(f"{name} is read with the delimiter {format_delimiter(effective)} and {_format_columns(columns)}.")
    if renamed := [column for column, original in zip(columns, names, strict=True) if original not in ("", column)]:
        note(f"{name} repeats names of columns, which become {', '.join(map(repr, renamed))}.")
    if is_exported:
        rows = _exported_rows(records, columns, name)
    else:
        rows = TableBody(records, names, first, name, note, is_named=header is not None, layout_options=options).rows()
    yield from _batches(_checked(rows, columns, types, records, name) if types else rows, columns)
    skipped.report()


def _read_declaration(text: CsvReader, delimiter: str | None, skipped: SkippedLines, name: str) -> str | None:
    """Returns the delimiter that a first line such as `sep=;` declares."""
    above, declared = text.line, text.read_separator_line()
    if text.line > above:
        skipped.add(text.line, "a declaration")
    if delimiter is not None and declared not in (None, delimiter):
        raise UnfitArchive(
            f"The first line of {name} says that {format_delimiter(declared)} separates the fields, "
            f"not {format_delimiter(delimiter)}.",
            f"Use --delimiter {format_delimiter(declared)}.",
        )
    return declared


def _checked(
    rows: Iterator[list[str]], columns: list[str], types: Mapping[str, str], records: RecordStream, name: str
) -> Iterator[list[str]]:
    typed = [(at, column) for at, column in enumerate(columns) if types.get(column, STRING) != STRING]
    for fields in rows:
        for at, column in typed:
            if any(fields[at : at + 1]):
                raise type_error(name, records.line, column, STRING, types[column])
        yield fields


def _format_columns(columns: list[str]) -> str:
    listed = ", ".join(repr(column[:_MAX_NAME_CHARACTERS]) for column in columns[:_MAX_LISTED_COLUMNS])
    more = ", ..." if len(columns) > _MAX_LISTED_COLUMNS else ""
    return f"{plural(len(columns), 'column')}: {listed}{more}"


def _check_header(header: CsvRecord, records: RecordStream, name: str, options: str, is_delimiter_given: bool) -> None:
    """Checks the header, which `records` has just returned, and skips its underline."""
    is_quoted, names = records.text.is_in_quotes, [field.strip() for field in header.fields]
    if any(_is_underline(record.fields, names) for record in records.peek(1)):
        records.take()
        records.skipped.add(records.line, "an underline")
    rows = records.peek()
    try:
        check_header(header, rows, name, options)
    except UnfitArchive:
        TableBody(records, names, header, name, lambda text: None, is_named=False).refuse_later_tables()
        raise
    if len(names) == 1 and not is_delimiter_given:
        check_single_column(names, rows[0].fields[0] if rows else "", name, is_quoted=is_quoted)


def _exported_rows(records: RecordStream, columns: list[str], name: str) -> Iterator[list[str]]:
    for fields, line, _ in records:
        if len(fields) >= len(columns) and not any(fields[len(columns) :]):
            yield fields
        elif len(fields) > 1 or not fields[0].isspace():
            raise column_count_error(fields, columns, line, name)
        else:
            records.skipped.add(line, NO_VALUES)


def _is_underline(fields: list[str], names: list[str]) -> bool:
    """Whether a record is the line of dashes that SQL Server's sqlcmd prints below the header."""
    if len(fields) != len(names) or max(map(len, fields)) == 1:  # a dash may be a value
        return False
    return all(field == "-" * max(len(name), len(field), 1) for field, name in zip(fields, names, strict=True))


def _batches(rows: Iterator[list[str]], columns: list[str]) -> Iterator[list[bytes]]:
    batch: list[bytes] = []
    for fields in rows:
        row = dict(zip(columns, fields, strict=False))
        if "" in fields:
            row = {key: value for key, value in row.items() if value}
        batch.append(compact_copy(orjson.dumps(row)))
        if len(batch) == _BATCH_ROWS:
            yield batch
            batch = []
    if batch:
        yield batch
