"""Validates the header line of a CSV file and suggests the options that fix it.

Files often have no header, a title above it, or another delimiter. Importing them would appear to succeed but store
wrong rows, so they are rejected with a hint that can be followed literally.
"""

import csv
import io
import re
import shlex
from collections import Counter
from typing import Final

from rewinddb.dump.formats.csv_title import CsvRecord
from rewinddb.dump.formats.csv_values import is_value
from rewinddb.model.errors import UnfitArchive

DELIMITERS: Final = ";\t|,^~\x01\x1f"
_MAX_EXCERPT: Final = 200
_SPACED: Final = re.compile(r'\S {2,}\S|^"[^"]*" "[^"]*"')  # aligned columns, or `"name" "age"`
_SPACES_HINT: Final = (
    "If its names are separated by spaces, save it with commas (in R: write.csv(data, file, row.names = FALSE)). "
)


def check_header(header: CsvRecord, rows: list[CsvRecord], name: str, layout_options: str) -> None:
    """Raises UnfitArchive if the first line of the table is not a plausible header.

    Args:
        rows: the first records below it.
        layout_options: the options that state the detected delimiter and title, each followed by a space.
    """
    names = [field.strip() for field in header.fields]
    subject = f"The first line of {name}" if header.line == 1 else f"Line {header.line} of {name}"
    evidence = header.compare([row for row in rows if header.fits(row)] or rows)
    if evidence.is_row and not _repeats_only_in_labels(header, rows):
        raise UnfitArchive(
            f"{subject} holds values, not names of columns: {format_fields(names)}.",
            f"Name the columns: {layout_options}{no_header_options(len(names))}. If the line does hold names, repeat "
            "them after --custom-header, without --no-header.",
        )
    cells = header.cells
    unnamed = {at for row in rows for at, cell in enumerate(row.fields[: len(names)]) if cell and not names[at]}
    if (unnamed - {0} or header.has_duplicates) and _continues_header(rows):
        below = rows[0]
        raise UnfitArchive(
            f"The names of the columns of {name} are spread over several lines, from line {header.line}.",
            f"If line {below.line} is the last of them, name all columns: --skip-lines {below.line - 1} "
            f"{custom_header_option([' '.join(parts).strip() for parts in zip(names, below.fields, strict=False)])}.",
        )
    if not evidence.names:  # equal words may as well be values
        check_distinct(names, name, layout_options)
    if unnamed and len(unnamed) >= len(cells) and not evidence.names and name_columns(names) != names:
        raise UnfitArchive(
            f"{subject} has no name for column {min(unnamed) + 1}: {format_fields(names)}.",
            f"If the line holds names, give all of them: {layout_options}{custom_header_option(names)}. If it is a "
            f"row, also add --no-header. If it is a title, add --skip-lines {header.line}.",
        )


def _repeats_only_in_labels(header: CsvRecord, rows: list[CsvRecord]) -> bool:
    """Whether a line of words resembles only the next one, as the names of a survey resemble its questions."""
    has_values = [any(map(is_value, record.fields)) for record in (header, *rows)]
    return not any(has_values[:2]) and any(has_values) and not header.compare(rows[1:]).is_row


def _continues_header(rows: list[CsvRecord]) -> bool:
    return len(rows) > 1 and len(rows[0].cells) > 1 and rows[0].compare(rows[1:]).is_header


def no_header_options(count: int) -> str:
    return f"--no-header {custom_header_option([''] * count)}"


def check_single_column(names: list[str], first: str, name: str, *, is_quoted: bool) -> None:
    """Raises UnfitArchive if the only name of a header is probably several.

    Args:
        first: the value below it.
        is_quoted: the whole line is a single quoted string.
    """
    if re.match(rf"1( \S+){{{names[0].count(' ') + 1}}}$", first):
        raise UnfitArchive(  # R starts each row with its number, in a column without a name
            f"The first lines of {name} are {names[0][:_MAX_EXCERPT]!r} and {first[:_MAX_EXCERPT]!r}.",
            f"{_SPACES_HINT}If they are one column, name it with --custom-header.",
        )
    other = next((separator for separator in DELIMITERS if separator in names[0]), None)
    if other is None and _SPACED.search(names[0]):
        raise UnfitArchive(
            f"The first line of {name} has no comma: {names[0][:_MAX_EXCERPT]!r}.",
            f"{_SPACES_HINT}If it is one name, add --delimiter ','.",
        )
    if other is not None and is_quoted:
        raise UnfitArchive(
            f"The first line of {name} is in quotes as a whole: {names[0][:_MAX_EXCERPT]!r}.",
            'If all lines are, remove the quotes around them, and write "" in them as "; '
            "if it is one name, add --delimiter ','.",
        )
    if other is not None:
        quoted = format_delimiter(other)
        raise UnfitArchive(
            f"The first line of {name} has no comma: {names[0][:_MAX_EXCERPT]!r}.",
            f"If its names are separated by {quoted}, add --delimiter {quoted}; "
            "if it is one name, add --delimiter ','.",
        )


def check_distinct(names: list[str], name: str, layout_options: str = "") -> None:
    """Raises UnfitArchive if two columns have the same name."""
    duplicate = next((field for field, count in Counter(names).items() if field and count > 1), None)
    if duplicate is not None:
        raise UnfitArchive(
            f"The first line of {name} names two columns '{duplicate}'.",
            f"Name all columns: {layout_options}{custom_header_option(names)}. If the line is a row, add --no-header.",
        )


def name_columns(names: list[str]) -> list[str]:
    """Returns distinct names: `column_N` for a missing one, and `NAME_2` for a repeated one.

    Only the row numbers of pandas and R keep the name "".
    """
    has_row_numbers = len(names) > 1 and all(names[1:])
    columns, taken, seen = list(names), set(names), Counter[str]()
    for at, name in enumerate(names):
        seen[name] += 1
        if seen[name] > 1 or not (name or has_row_numbers):
            columns[at] = f"{name}_{seen[name]}" if name else f"column_{at + 1}"
            while columns[at] in taken:
                columns[at] += "_"
            taken.add(columns[at])
    return columns


def column_count_error(fields: list[str], columns: list[str], line: int, name: str, hint: str = "") -> UnfitArchive:
    if fields == ["```"]:
        hint = "Remove the lines of the Markdown code fence around the table."
    return UnfitArchive(
        f"'{name}' line {line} has an inconsistent number of columns, {len(fields)} for {len(columns)} names: "
        f"{format_fields(fields)}.",
        hint or "Look for a quote or a separator that is missing or extra.",
    )


def first_row_hint(record: CsvRecord, rows: list[CsvRecord], columns: list[str], layout_options: str) -> str:
    """Returns a hint if the record below the header does not fit because that header is a title or lacks a name."""
    count = len(record.fields)
    if 2 * sum(len(row.fields) == count for row in rows) < len(rows):
        return ""
    evidence = record.compare(rows)
    skip = f"--skip-lines {record.line - 1}"
    could_be_names = _could_be_names(record.fields) and not evidence.is_row and (rows or count > len(columns))
    if count > 1 and (evidence.is_header or could_be_names):
        return f"If the names of the columns are in line {record.line}, add {skip}."
    if any(len(row.fields) not in (1, count) for row in rows):
        return ""
    hints = []
    if count == len(columns) + 1 > 2:
        named = custom_header_option(["", *columns])
        hints.append(
            f"If each row begins with its number, as R writes them, name all columns: {layout_options}{named}."
        )
    if rows and count > 1:
        hints.append(f"If the lines above it are a title, add {skip} {no_header_options(count)}.")
    return " ".join(hints)


def several_tables_error(name: str, lines: list[int], *, is_complete: bool) -> UnfitArchive:
    """Returns the error for tables that begin in these lines. `is_complete` means that no others are expected."""
    last = f" --skip-lines {lines[-1] - 1} imports only the last one." if is_complete else ""
    return UnfitArchive(
        f"{name} has several tables, which begin in lines {', '.join(map(str, lines[:-1]))} and {lines[-1]}.",
        f"Save each table in a file of its own.{last} If all lines are rows of one table, name its columns with "
        "--custom-header.",
    )


def format_fields(fields: list[str]) -> str:
    """Formats fields for a message, truncated if long."""
    text = str(fields)
    return text if len(text) <= _MAX_EXCERPT else text[:_MAX_EXCERPT] + "..."


def format_delimiter(delimiter: str | None) -> str:
    if delimiter is None or delimiter.isprintable():
        return f"'{delimiter}'"
    return "'\\t'" if delimiter == "\t" else f"$'\\x{ord(delimiter):02x}'"


def _could_be_names(fields: list[str]) -> bool:
    return len(set(fields)) == len(fields) > 1 and all(re.match(r"[^\W\d]", field) for field in fields)


def custom_header_option(columns: list[str]) -> str:
    """Returns a --custom-header option with placeholders for missing and duplicate names."""
    seen: set[str] = set()
    names = []
    for at, column in enumerate((" ".join(column.splitlines()) for column in columns), 1):  # as it can be typed
        names.append(column if column and column not in seen else f"NAME{at}")
        seen.add(column)
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(names)
    return f"--custom-header {shlex.quote(line.getvalue())}"
