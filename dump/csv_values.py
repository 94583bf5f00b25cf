"""Tells the names of columns from values, by comparing a line of a CSV file with the records below it.

A line of words above lines of words gives no evidence either way. It is then the header, as the format prescribes.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

_MAX_CHARACTERS: Final = 300  # a longer cell is compared by its beginning
_NAME_PADDING: Final = '\ufeff" \t'
_KINDS: Final = {  # common in values, and rare in names
    "date": r"\d{1,4}([-./]\d{1,4}){2}([T ].*)?|\d{4}[-/]\d\d",
    "number": r"[^\w#]{0,4}\d[\d.,' \u00a0\u202f]*(e[-+]?\d+)?\W{0,4}",
    "email": r"[^@\s]{1,64}@[^@\s]+\.\w+",
    "URL": r"https?://\S+",
    "ID": r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{16,}",
    "boolean": r"true|false",
}
_KIND: Final = re.compile("|".join(f"(?P<{kind}>{pattern})" for kind, pattern in _KINDS.items()), re.IGNORECASE)
_MISSING: Final = frozenset({"", "-", "--", "?", r"\n", "null", "none", "na", "n/a", "#n/a", "nan"})
_YEAR: Final = re.compile(r"(19|20)\d\d")
_NUMBERED_NAME: Final = re.compile(r"[^\W\d]\D*\d\d?\D*")  # such as `address 2`, `Q1` or `area (m2)`


def is_row(first: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Whether `first` may well be a row like those below it: as many of its cells speak for that as against it."""
    if not rows and any(character.isdecimal() for cell in first for character in cell):
        return True  # nothing shows that they are names
    columns, names = list(_columns(first, rows)), _count_names(first, rows)
    values = sum(_is_like_column(cell, below) for cell, below in columns)
    if not values:
        return not names and len(first) > 1 and any(cell in below for cell, below in columns)
    return values >= names and not _has_year_columns(first, rows)


def is_repeated_header(names: Sequence[str], fields: Sequence[str]) -> bool:
    """Whether a record repeats the header, as in concatenated files."""
    return len(names) > 1 and [field.strip(_NAME_PADDING) for field in fields] == list(names)


def has_named_column(first: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Whether a cell of `first` is a word above a column of numbers, dates or the like."""
    return _count_names(first, rows) > 0


def is_value(cell: str) -> bool:
    """Whether a cell is a number, a date or the like, and so hardly the name of a column."""
    return _kind(cell) is not None


def _columns(first: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[tuple[str, list[str]]]:
    """Yields each cell of `first` that is filled, with the filled cells below it."""
    others = [row for row in rows if not is_repeated_header(first, row)]
    for at, cell in enumerate(first):
        if cell.strip().lower() not in _MISSING:
            below = (row[at].strip()[:_MAX_CHARACTERS] for row in others if at < len(row))
            yield cell.strip()[:_MAX_CHARACTERS], [other for other in below if other.lower() not in _MISSING]


def _count_names(first: Sequence[str], rows: Sequence[Sequence[str]]) -> int:
    return sum(
        bool(below) and not is_value(cell) and not _is_like_column(cell, below) and all(map(is_value, below))
        for cell, below in _columns(first, rows)
    )


def _is_like_column(cell: str, below: list[str]) -> bool:
    kind = _kind(cell)
    if kind == "date" and below and all(_kind(other) == "number" for other in below):
        return False  # a column for each day
    if kind is not None:
        return True
    if _NUMBERED_NAME.fullmatch(cell):
        return _mask_digits(cell) in map(_mask_digits, below)
    if any(map(str.isdecimal, cell)):  # a code, a time or an amount with its unit
        return not below or _shape(cell) in map(_shape, below)
    return False


def _has_year_columns(first: Sequence[str], rows: Sequence[Sequence[str]]) -> bool:
    """Whether the only values in `first` are three or more evenly spaced years, or two in a row, above other values."""
    columns = [(cell, below) for cell, below in _columns(first, rows) if _is_like_column(cell, below)]
    if not all(_YEAR.fullmatch(cell) and below and not all(map(_YEAR.fullmatch, below)) for cell, below in columns):
        return False
    steps = {int(later) - int(year) for (year, _), (later, _) in pairwise(columns)}
    return len(steps) == 1 and 0 < abs(steps.pop()) <= (10 if len(columns) > 2 else 1)


def _kind(cell: str) -> str | None:
    match = _KIND.fullmatch(cell.strip()[:_MAX_CHARACTERS])
    return match and match.lastgroup


def _mask_digits(cell: str) -> str:
    return re.sub(r"\d+", "0", cell)


def _shape(cell: str) -> str:
    return re.sub(r"[^\W\d]+", "a", _mask_digits(cell))
