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
from collections.abc import Sequence
from typing import Final

from rewinddb.model.errors import UnfitArchive

DELIMITERS: Final = ";\t|,^~\x01\x1f"
_MAX_EXCERPT: Final = 200
_SPACED: Final = re.compile(r'\S {2,}\S|^[^"]* "[^"]*"')  # aligned columns, or `"name" "age"` minus its first quotes
_SPACES_HINT: Final = (
    "If its names are separated by spaces, save it with commas (in R: write.csv(data, file, row.names = FALSE)). "
)
_NUMBER: Final = r"[-+]?\d+([.,]\d+)*"
_VALUE_PATTERNS: Final = (  # patterns that are common in values and rare in column names
    re.compile(r"\d{4}-\d\d?-\d\d?([T ].*)?|\d\d?[./]\d\d?[./]\d{2,4}"),
    re.compile(r"[^@\s]{1,64}@[^@\s]{1,255}\.\w{1,63}"),
    re.compile(r"https?://\S+"),
    re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE),
)


def check_header(
    names: list[str], first: list[str] | None, name: str, *, is_delimiter_given: bool, is_quoted: bool
) -> None:
    """Raises UnfitArchive if the first line is not a plausible header.

    Args:
        first: the first data record, or None.
        is_delimiter_given: the delimiter was given explicitly.
        is_quoted: the whole line is a single quoted string.
    """
    if names[0].startswith(("[{", '{"')) or names in (["["], ["{"]):
        raise UnfitArchive(f"{name} is JSON, not CSV.", "Use --format json.")
    if first is not None and looks_like_row(names, first):
        letters = ",".join(f"NAME{at}" for at in range(1, len(names) + 1))
        raise UnfitArchive(
            f"The first line of {name} holds values, not names of columns: {format_fields(names)}.",
            f"Name the columns: --no-header --custom-header {letters}. If the line does hold names, repeat them after "
            "--custom-header, without --no-header.",
        )
    check_distinct(names, name)
    if len(names) > 1 or is_delimiter_given:
        return
    other = next((separator for separator in DELIMITERS if separator in names[0]), None)
    if other is None and _SPACED.search(names[0]):
        raise UnfitArchive(
            f"The first line of {name} has no comma: {names[0][:_MAX_EXCERPT]!r}. {_SPACES_HINT}"
            "If it is one name, add --delimiter ','."
        )
    if other is not None and is_quoted:
        raise UnfitArchive(
            f"The first line of {name} is in quotes as a whole: {names[0][:_MAX_EXCERPT]!r}. If all lines are, "
            'remove the quotes around them, and write "" in them as "; if it is one name, add --delimiter \',\'.'
        )
    if other is not None:
        quoted = format_delimiter(other)
        raise UnfitArchive(
            f"The first line of {name} has no comma: {names[0][:_MAX_EXCERPT]!r}. If its names are separated by "
            f"{quoted}, add --delimiter {quoted}; if it is one name, add --delimiter ','."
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
            f"The first lines of {name} are {names[0][:_MAX_EXCERPT]!r} and {first[0][:_MAX_EXCERPT]!r}. "
            f"{_SPACES_HINT}If they are one column, name it with --custom-header."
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


def unnamed_column_error(fields: list[str], columns: list[str], line: int, name: str) -> UnfitArchive:
    """Returns the error for a record with a value in an unnamed column."""
    if _could_be_names(fields):
        return UnfitArchive(f"'{name}' line {line} holds the names: {format_fields(fields)}.", _skip_lines_hint(line))
    at = next(at for at, column in enumerate(columns) if not column and fields[at])
    return UnfitArchive(
        f"'{name}' has no name for column {at + 1}, which holds {fields[at][:_MAX_EXCERPT]!r} in line {line}.",
        f"Name all columns: {_custom_header_option(columns)}.",
    )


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


def looks_like_row(names: Sequence[str], first: Sequence[str]) -> bool:
    """Whether the supposed header looks like the data row below it.

    Numbers count only in the first column, because years are common names for the others.
    """
    if re.fullmatch(_NUMBER, names[0]) and re.fullmatch(_NUMBER, first[0]):
        return True
    return any(
        kind.fullmatch(above) and kind.fullmatch(below)
        for above, below in zip(names, first, strict=False)
        for kind in _VALUE_PATTERNS
    )


def looks_like_value(field: str) -> bool:
    """Whether a field is a number, a date, an address or a UUID, and so hardly the name of a column."""
    return re.fullmatch(_NUMBER, field) is not None or any(kind.fullmatch(field) for kind in _VALUE_PATTERNS)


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
