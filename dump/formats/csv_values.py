"""Tells the names of columns from values, by comparing a line of a CSV file with the records below it.

A line of words above lines of words gives no evidence either way. It is then the header, as the format prescribes.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

Rows = Sequence[Sequence[str]]

TEXT: Final = "text"
_MAX_CHARACTERS: Final = 300  # a longer cell is compared by its beginning
_MAX_ROWS: Final = 50  # that a line is compared with
_NAME_PADDING: Final = '\ufeff" \t'
_CURRENCY: Final = r"(?:EUR|USD|GBP|CHF|CAD|AUD|SEK|NOK|DKK|PLN|CZK|JPY|CNY)"
_KINDS: Final = {  # common in values, and rare in names
    "date": r"(?:\d{1,4}[-./]\d\d?[-./]\d{1,4}\.?|\d\d?[- /][a-z]{3}[- /]\d{2,4}|[a-z]{3} \d\d?, \d{4})(?:,?[T ]\d.*)?"
    r"|\d{4}[-/]\d\d|\d\d?:\d\d(?::\d\d)?",
    "number": rf"(?:{_CURRENCY}(?= ?-?\d+[.,]))?[^\w#<>]{{0,4}}\d[\d.,' \u00a0\u202f]*+(?:e[-+]?\d+)?"
    rf"(?:{_CURRENCY}|[^\w+]{{0,4}})",
    "email": r"[^@\s]{1,64}@[^@\s]+\.\w+",
    "URL": r"https?://\S+",
    "ID": r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{16,}",
    "boolean": r"true|false",
}
_KIND: Final = re.compile("|".join(f"(?P<{kind}>{pattern})" for kind, pattern in _KINDS.items()), re.IGNORECASE)
_MISSING: Final = frozenset(
    {"", "-", "--", ".", "..", "...", ":", "?", r"\n", "null", "nil", "none", "unknown", "na", "n/a", "#n/a", "nan"}
)
# A year, or a date without separators. An asterisk marks provisional figures.
_PERIOD: Final = re.compile(r"(1[89]\d\d|20\d\d|2100)((0[1-9]|1[0-2])([0-3]\d)?)? ?\**")
_YEAR: Final = re.compile(r"(19|20)\d\d")
_NUMBERED_NAME: Final = re.compile(r"[^\W\d]\D*\d\d?\D*")  # such as `address 2`, `Q1` or `area (m2)`
_PLAIN_NUMBER: Final = re.compile(r"\d{1,9}(\.\d+)?")
USUAL_NAMES: Final = frozenset({"id", "key", "name", "field", "label", "title", "type", "status", "description"})
_PREFIX: Final = re.compile(r"\w+[-.:/]")


def kind_of(cell: str) -> str | None:
    """Returns TEXT, or "number", "date" and the like for a value. Returns None if the cell is empty or says so."""
    cell = cell.strip()[:_MAX_CHARACTERS]
    if cell.lower() in _MISSING:
        return None
    match = _KIND.fullmatch(cell)
    return match.lastgroup if match else TEXT


def is_value(cell: str) -> bool:
    return kind_of(cell) not in (None, TEXT)


def is_repeated_header(names: Sequence[str], fields: Sequence[str]) -> bool:
    """Whether a record repeats the header, as in concatenated files."""
    return len(names) > 1 and [field.strip(_NAME_PADDING) for field in fields] == list(names)


@dataclass(frozen=True, slots=True)
class LineEvidence:
    """The number of cells of a line that are evidently names, and evidently values."""

    names: int
    values: int

    @property
    def is_row(self) -> bool:
        return self.values >= max(self.names, 1)

    @property
    def is_header(self) -> bool:
        """Whether the line is a header even where none is expected."""
        return self.names > 3 * self.values


def compare_line(line: Sequence[str], rows: Rows) -> LineEvidence:
    """Compares each cell of a line with its column in `rows`."""
    rows = [row for row in rows[:_MAX_ROWS] if not is_repeated_header(line, row)]
    columns = [_Column.of(at, cell, rows) for at, cell in enumerate(line) if kind_of(cell)]
    names = [column for column in columns if column.is_named]
    values = [column for column in columns if is_value(column.cell) and not column.is_named]
    if not rows:
        return LineEvidence(0, sum(is_value(one.cell) or _is_code(one.cell) for one in columns))
    if values and all(column.is_above_words for column in values):
        values = []
    if values and _are_labels(values, follows_name=bool(names) and names[0].position < values[0].position):
        return LineEvidence(len(names) + len(values), 0)
    if names or values:
        return LineEvidence(len(names), len(values) + sum(column.is_recurring for column in columns if values))
    if "id" in line:  # the default primary key outweighs words that happen to recur
        return LineEvidence(0, 0)
    counts_repeats = len(line) > 1 and not _is_spelled_as_names(columns)
    return LineEvidence(0, sum(column.is_recurring or (counts_repeats and column.is_repeated) for column in columns))


def _is_spelled_as_names(columns: list[_Column]) -> bool:
    """Whether a line has a usual name of a column, or is in lower case above a column that is capitalized."""
    if any(column.cell.lower() in USUAL_NAMES for column in columns):
        return True
    is_lower_case = all(column.cell.islower() for column in columns)
    return is_lower_case and any(one.below and all(cell[0].isupper() for cell in one.below) for one in columns)


@dataclass(frozen=True, slots=True)
class _Column:
    """A filled cell of the line, and the filled cells below it."""

    position: int
    cell: str
    below: list[str]

    @classmethod
    def of(cls, at: int, cell: str, rows: Rows) -> _Column:
        below = (row[at].strip()[:_MAX_CHARACTERS] for row in rows if at < len(row))
        return cls(at, cell.strip()[:_MAX_CHARACTERS], [other for other in below if other.lower() not in _MISSING])

    @property
    def is_named(self) -> bool:
        """Text above values, or a date above numbers. A total or a note among them does not count."""
        kind, kinds = kind_of(self.cell), list(map(kind_of, self.below))
        if kind == "date":
            return "number" in kinds and "date" not in kinds
        return kind == TEXT and 2 * kinds.count(TEXT) < len(kinds) and not self.is_recurring and not self.is_repeated

    @property
    def is_above_words(self) -> bool:
        return bool(self.below) and not any(is_value(other) or re.search(r"\d", other) for other in self.below)

    @property
    def is_recurring(self) -> bool:
        """Text whose pattern recurs below it: a code, or an amount with its unit."""
        if is_value(self.cell):
            return False
        if not self.below:
            return _is_code(self.cell)
        if _NUMBERED_NAME.fullmatch(self.cell):
            return _mask_digits(self.cell) in map(_mask_digits, self.below)
        if re.search(r"\d", self.cell):
            return _shape(self.cell) in map(_shape, self.below)
        cells = [self.cell, *self.below]
        if len(cells) > 5 and all(cell.isupper() and len(cell) == len(self.cell) for cell in cells):
            return cells == sorted(set(cells))  # a list of codes; a name such as `ISO` is out of order
        prefix = _PREFIX.match(self.cell)
        return bool(prefix and sum(other.startswith(prefix[0]) for other in self.below) > max(len(self.below) / 2, 2))

    @property
    def is_repeated(self) -> bool:
        """Once is enough in a short file, except in its first column, which may list the names of fields."""
        return self.below.count(self.cell) >= (1 if len(self.below) <= (4 if self.position else 1) else 2)


def _are_labels(columns: list[_Column], follows_name: bool) -> bool:
    """Whether values are names after all: years or dates in order, or the steps of a scale.

    `follows_name` means that a cell to their left is evidently a name.
    """
    cells = [column.cell for column in columns]
    below = [cell for column in columns for cell in column.below]
    if follows_name and (not below or all(cell.isdecimal() and len(cell) <= 4 for cell in cells)):
        return True
    if _are_regular_years(columns):
        return True
    if all(map(_PERIOD.fullmatch, cells)) and 2 * sum(bool(_PERIOD.fullmatch(cell)) for cell in below) < len(below):
        return _are_periods(cells, below) and (len(cells) > 1 or columns[0].position > 0)
    steps = _steps(cells)
    if len(steps) < 2 or min(steps) <= 0:
        return False
    is_regular = len(set(steps)) == 1 and (
        len(steps) > 3 or (steps[0] == 1 and (cells[0] in ("0", "1") or bool(_PERIOD.fullmatch(cells[0]))))
    )
    next_steps = _steps([cell for column in columns for cell in column.below[:1]])
    return follows_name or (is_regular and len(set(next_steps)) != 1 and (columns[0].position > 0 or cells[0] == "0"))


def _are_regular_years(columns: list[_Column]) -> bool:
    """Whether cells are two consecutive years, or more at equal intervals, and no column below them has only years."""
    if not all(_YEAR.fullmatch(one.cell) and not all(map(_YEAR.fullmatch, one.below)) for one in columns):
        return False
    steps = set(_steps([column.cell for column in columns]))
    return len(steps) == 1 and 0 < abs(steps.pop()) <= (10 if len(columns) > 2 else 1)


def _are_periods(cells: list[str], below: list[str]) -> bool:
    """Whether numbers that may be years are not just quantities like those below them."""
    periods = list(dict.fromkeys(int(cell.rstrip(" *")) for cell in cells))
    if len(periods) == 1:
        is_unlike = all(is_value(cell) and not re.fullmatch(r"-?\d{1,4}", cell) for cell in below)
        return 2000 < periods[0] < 2040 and is_unlike
    return sorted(periods) in (periods, periods[::-1]) and (len(periods) > 2 or -10 <= periods[1] - periods[0] <= 50)


def _steps(cells: list[str]) -> list[float]:
    """Returns the differences between consecutive cells, if all are numbers."""
    if not all(map(_PLAIN_NUMBER.fullmatch, cells)):
        return []
    return [later - earlier for earlier, later in pairwise(map(float, cells))]


def _is_code(cell: str) -> bool:
    """Whether text begins with a number or has one after a hyphen, which is rare in names."""
    return re.search(r"^\W*[a-z]?\d|-\d", cell) is not None


def _mask_digits(cell: str) -> str:
    return re.sub(r"\d+", "0", cell)


def _shape(cell: str) -> str:
    return re.sub(r"[^\W\d]+", "a", _mask_digits(cell))
