"""Converts CSV to rows. As in `rethinkdb import`, every field is a string and empty fields are omitted.

An implausible header is rejected, because the import would appear to succeed but store wrong rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain

import orjson

from rewinddb.dump.csv_header import (
    check_delimiter,
    check_distinct,
    check_header,
    column_count_error,
    format_delimiter,
    name_columns,
)
from rewinddb.dump.csv_layout import detect_layout, sample_records
from rewinddb.dump.csv_quoting import Quoting
from rewinddb.dump.csv_reader import CsvReader
from rewinddb.dump.csv_values import is_repeated_header
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.exact_bytes import compact_copy

_BATCH_ROWS = 500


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
    note: Callable[[str], None] = lambda text: None,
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
        note: receives messages about what was detected.
    """
    text = CsvReader(read, name)
    text.skip(skip_lines or 0)
    declared = text.read_separator_line()
    if delimiter is not None and declared not in (None, delimiter):
        raise UnfitArchive(
            f"The first line of {name} says that {format_delimiter(declared)} separates the fields, "
            f"not {format_delimiter(delimiter)}.",
            f"Use --delimiter {format_delimiter(declared)}.",
        )
    lines, is_complete = text.peek()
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
    if effective != (delimiter or declared or ","):
        note(f"{name} is read with {format_delimiter(effective)} between its fields.")
    if layout.title_lines:
        note(f"{name} has the names of its columns in line {text.line + 1}; the lines above it are skipped.")
    if has_header and effective != " " and not is_exported:
        text.detect_padding(effective)
    records = text.records(effective, "csv" if is_exported else quoting)
    columns = list(header or ())
    if has_header:
        first = _next_nonempty(records)
        if first is None and header is None:
            raise UnfitArchive(f"The file {name} is empty.")
        names = [name.strip() for name in first or []]
        if header is None and is_exported:
            check_distinct(names, name)
        elif header is None:
            is_given = (delimiter or declared) is not None
            records = _checked_records(names, records, text, name, effective, is_given, quoting)
        columns = columns or names
        if not is_exported:
            records = (row for row in records if row[-1:] != names[-1:] or not is_repeated_header(names, row))
    yield from _batches(records, name_columns(columns), text, name)


def _checked_records(
    names: list[str],
    records: Iterator[list[str]],
    text: CsvReader,
    name: str,
    delimiter: str,
    is_delimiter_given: bool,
    quoting: Quoting | None,
) -> Iterator[list[str]]:
    """Checks the header `names`, which `text` has just read, and returns the records below it."""
    is_quoted = text.is_in_quotes
    lines, is_complete = text.peek()
    sample = [record.fields for record in sample_records(lines, delimiter, quoting, is_complete)]
    has_underline = bool(sample) and _is_underline(sample[0], names)
    check_header(names, sample[has_underline:], name, is_delimiter_given=is_delimiter_given, is_quoted=is_quoted)
    if has_underline:
        _next_nonempty(records)
    first = _next_nonempty(records)
    if first is None:
        return records
    if is_delimiter_given or delimiter == ",":
        check_delimiter(names, first, name, delimiter)
    return chain([first], records)


def _is_underline(fields: list[str], names: list[str]) -> bool:
    """Whether a record is the line of dashes that SQL Server's sqlcmd prints below the header."""
    if len(fields) != len(names) or max(map(len, fields)) == 1:  # a dash may be a value
        return False
    return all(field == "-" * max(len(name), len(field), 1) for field, name in zip(fields, names, strict=True))


def _batches(records: Iterator[list[str]], columns: list[str], text: CsvReader, name: str) -> Iterator[list[bytes]]:
    batch: list[bytes] = []
    is_first = True
    for fields in records:
        if not any(fields):  # spreadsheets save empty lines as `,,,`
            continue
        if len(fields) != len(columns):
            if len(fields) == 1 and fields[0].isspace():
                continue
            if len(fields) < len(columns) or any(fields[len(columns) :]):
                raise column_count_error(fields, columns, text.line, name, is_first=is_first)
            del fields[len(columns) :]  # trailing delimiters
        is_first = False
        row = dict(zip(columns, fields, strict=True))
        if "" in fields:
            row = {key: value for key, value in row.items() if value}
        batch.append(compact_copy(orjson.dumps(row)))
        if len(batch) == _BATCH_ROWS:
            yield batch
            batch = []
    if batch:
        yield batch


def _next_nonempty(records: Iterator[list[str]]) -> list[str] | None:
    return next((fields for fields in records if any(fields)), None)
