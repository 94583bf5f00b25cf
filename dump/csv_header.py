"""Validates the header line of a CSV file and suggests the options that fix it.

Files often have no header, a title above it, or another delimiter. Importing them would appear to succeed but store
wrong rows, so they are rejected with a hint that can be followed literally.
"""

from __future__ import annotations

import csv
import io
import re
import shlex
from collections import Counter
from typing import Final

from rewinddb.dump.csv_values import has_named_column, is_row
from rewinddb.model.errors import UnfitArchive

DELIMITERS: Final = ";\t|,^~\x01\x1f"
_MAX_EXCERPT: Final = 200
_SPACED: Final = re.compile(r'\S {2,}\S|^"[^"]*" "[^"]*"')  # aligned columns, or `"name" "age"`
_SPACES_HINT: Final = (
    "If its names are separated by spaces, save it with commas (in R: write.csv(data, file, row.names = FALSE)). "
)


def check_header(
    names: list[str], rows: list[list[str]], name: str, *, is_delimiter_given: bool, is_quoted: bool
) -> None:
    """Raises UnfitArchive if the first line is not a plausible header.

    Args:
        rows: the first records below it.
        is_delimiter_given: the delimiter was given explicitly.
        is_quoted: the whole line is a single quoted string.
    """
    if names[0].startswith(("[{", '{"')) or names in (["["], ["{"]):
        raise UnfitArchive(f"{name} is JSON, not CSV.", "Use --format json.")
    if is_row(names, rows):
        letters = ",".join(f"NAME{at}" for at in range(1, len(names) + 1))
        raise UnfitArchive(
            f"The first line of {name} holds values, not names of columns: {format_fields(names)}.",
            f"Name the columns: --no-header --custom-header {letters}. If the line does hold names, repeat them after "
            "--custom-header, without --no-header.",
        )
    check_distinct(names, name)
    _check_unnamed(names, rows, name)
    if len(names) > 1 or is_delimiter_given:
        return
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


def check_distinct(names: list[str], name: str) -> None:
    """Raises UnfitArchive if two columns have the same name."""
    duplicate = next((field for field, count in Counter(names).items() if field and count > 1), None)
    if duplicate is not None:
        raise UnfitArchive(
            f"The first line of {name} names two columns '{duplicate}'.",
            f"Name all columns: {_custom_header_option(names)}.",
        )


def check_delimiter(names: list[str], first: list[str], name: str, delimiter: str) -> None:
    """Raises UnfitArchive if the header and the first record indicate another delimiter.

    That is the case if another character splits both into the same number of fields, and into at least as many as
    `delimiter` does.
    """
    if len(names) == len(first) == 1 and re.match(rf"1( \S+){{{names[0].count(' ') + 1}}}$", first[0]):
        raise UnfitArchive(  # R starts each row with its number, in a column without a name
            f"The first lines of {name} are {names[0][:_MAX_EXCERPT]!r} and {first[0][:_MAX_EXCERPT]!r}.",
            f"{_SPACES_HINT}If they are one column, name it with --custom-header.",
        )
    for separator in DELIMITERS:
        if separator == delimiter or separator not in names[0] or separator not in first[0]:
            continue
        count = sum(field.count(separator) for field in names)
        if count >= len(names) - 1 and count == sum(field.count(separator) for field in first):
            likely = format_delimiter(separator)
            raise UnfitArchive(
                f"The fields of {name} are separated by {likely}, not by {format_delimiter(delimiter)}: "
                f"its first line is {delimiter.join(names)[:_MAX_EXCERPT]!r}.",
                f"Use --delimiter {likely}; if they are not, name the columns with --custom-header.",
            )


def _check_unnamed(names: list[str], rows: list[list[str]], name: str) -> None:
    """Raises UnfitArchive if columns without a name hold values, and the line may also be a title or a sparse row."""
    unnamed = {at for row in rows for at, cell in enumerate(row[: len(names)]) if cell and not names[at]}
    if not unnamed or has_named_column(names, rows) or len(unnamed) < sum(map(bool, names)):
        return
    if name_columns(names) == names:
        return
    raise UnfitArchive(
        f"The first line of {name} has no name for column {min(unnamed) + 1}: {format_fields(names)}.",
        f"If the line holds names, give all of them: {_custom_header_option(names)}. If it is a row, also add "
        "--no-header. If it is a title, add --skip-lines 1.",
    )


def name_columns(names: list[str]) -> list[str]:
    """Returns the names with `column_N` for each missing one. Only the row numbers of pandas and R keep the name ""."""
    if len(names) > 1 and all(names[1:]):
        return names
    columns = list(names)
    for at, name in enumerate(names):
        if not name:
            columns[at] = f"column_{at + 1}"
            while columns[at] in names:
                columns[at] += "_"
    return columns


def column_count_error(fields: list[str], columns: list[str], line: int, name: str, is_first: bool) -> UnfitArchive:
    """Returns the error for a record with the wrong number of fields. `is_first` marks the first data record."""
    hint = "Look for a quote or a separator that is missing or extra."
    if len(columns) == 1 or (is_first and len(fields) > len(columns) and _could_be_names(fields)):
        hint = _skip_lines_hint(line)
    elif len(fields) == len(columns) + 1:
        named = _custom_header_option(["", *columns])
        hint += f" If each row begins with its number, as R writes them, name all columns: {named}."
    return UnfitArchive(
        f"'{name}' line {line} has an inconsistent number of columns, {len(fields)} for {len(columns)} names: "
        f"{format_fields(fields)}.",
        hint,
    )


def format_fields(fields: list[str]) -> str:
    """Formats fields for a message, truncated if long."""
    text = str(fields)
    return text if len(text) <= _MAX_EXCERPT else text[:_MAX_EXCERPT] + "..."


def format_delimiter(delimiter: str | None) -> str:
    """Formats a delimiter as it is typed after --delimiter."""
    if delimiter is None or delimiter.isprintable():
        return f"'{delimiter}'"
    return "'\\t'" if delimiter == "\t" else f"$'\\x{ord(delimiter):02x}'"


def _could_be_names(fields: list[str]) -> bool:
    return len(set(fields)) == len(fields) > 1 and all(re.match(r"[^\W\d]", field) for field in fields)


def _skip_lines_hint(line: int) -> str:
    return f"If the names of the columns are in line {line}, add --skip-lines {line - 1}."


def _custom_header_option(columns: list[str]) -> str:
    """Returns a --custom-header option with placeholders for missing and duplicate names."""
    seen: set[str] = set()
    names = []
    for at, column in enumerate(columns, 1):
        names.append(column if column and column not in seen else f"NAME{at}")
        seen.add(column)
    line = io.StringIO()
    csv.writer(line, lineterminator="").writerow(names)
    return f"--custom-header {shlex.quote(line.getvalue())}"
