"""Finds where the first table of a CSV file begins.

A title consists of comments, lines with one cell, totals, and labeled values that are narrower than the table. Lines
that form a table of their own are never a title. Lines that would also be rows of the table below them are one only
if the layout sets them apart.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise, takewhile
from typing import Final

from rewinddb.dump.formats.csv_values import USUAL_NAMES, LineEvidence, compare_line, is_value, kind_of

_MAX_LABELED_VALUES: Final = 30
_UNIFORM_SHARE: Final = 0.8  # of lines with one kind of value, from which on they look like a column
_MAX_UNIFORM_VALUES: Final = 4
_KEY_NAMES: Final = ("id", "name")  # usual names of a first column that, unlike `Status`, are no usual titles


@dataclass(frozen=True, slots=True)
class CsvRecord:
    """A record that is not empty. `line` is the number of its first line; `follows_gap`: an empty one precedes it."""

    fields: list[str]
    line: int
    follows_gap: bool

    @property
    def cells(self) -> list[str]:
        """The fields that are not empty."""
        return [cell for field in self.fields if (cell := field.strip())]

    @property
    def width(self) -> int:
        """The number of fields up to the last one that is not empty."""
        return next((at for at in range(len(self.fields), 0, -1) if self.fields[at - 1].strip()), 0)

    @property
    def has_duplicates(self) -> bool:
        return len(set(self.cells)) < len(self.cells)

    @property
    def is_comment(self) -> bool:
        """A column may be named `#`."""
        return self.fields[0].startswith(("# ", "##")) or self.fields == ["#"]

    def fits(self, row: CsvRecord) -> bool:
        """Whether this header has a column for each value of the row, and the row has most of its columns."""
        return row.width <= len(self.fields) and 2 * len(row.fields) > max(self.width, 2)

    def compare(self, rows: Sequence[CsvRecord]) -> LineEvidence:
        return compare_line(self.fields, [row.fields for row in rows if len(row.fields) > 1 or len(self.fields) == 1])


def without_notes(records: Sequence[CsvRecord]) -> Sequence[CsvRecord]:
    """Leaves out the lines without a delimiter that follow the table after an empty line or a rule."""
    start = len(records) - sum(1 for _ in takewhile(lambda record: len(record.fields) == 1, reversed(records)))
    return records[:start] if start < len(records) and begins_notes(records[start]) else records


def begins_notes(record: CsvRecord) -> bool:
    return len(record.fields) == 1 and (record.follows_gap or record.fields[0].startswith(("___", "---", "===")))


def find_table(records: Sequence[CsvRecord]) -> int:
    """Returns the position of the record that begins the first table."""
    above: list[CsvRecord] = []  # the lines with several cells so far
    start = None
    for at, record in enumerate(records):
        rows = records[at + 1 :]
        if _is_heading(record, rows) or (start is None and _is_totals(records[at:])):
            continue
        if start is None:
            start = at
        elif _may_follow_title(record, above, rows):
            if _form_table(above, len(rows)):
                break
            start = at
        above.append(record)
        if len(above) > _MAX_LABELED_VALUES:
            break
    return start or 0


def is_evident_title(title: Sequence[CsvRecord], header: CsvRecord, evidence: LineEvidence) -> bool:
    """Whether the lines above the header cannot be a header that lacks names."""
    return (
        not title
        or evidence.names > 0
        or any(record.follows_gap for record in (*title[1:], header))
        or (
            all(record.is_comment or len(record.cells) == 1 < len(record.fields) for record in title)
            and not evidence.is_row
            and (title[-1].cells[0].lower() not in USUAL_NAMES or _is_caption(title[-1], header))
        )
    )


def possible_row(title: Sequence[CsvRecord], header: CsvRecord, rows: Sequence[CsvRecord]) -> CsvRecord | None:
    """Returns the last line of a title that would also be a row of the table, as a row above a remark does."""
    if not title or not rows or _is_set_apart(title, header, rows):
        return None
    columns = [
        [kind for row in rows if at < len(row.fields) and (kind := kind_of(row.fields[at]))]
        for at in range(len(header.fields))
    ]
    usual = {at for at, kinds in enumerate(columns) if 2 * len(kinds) > len(rows)}
    shortest = 0 if _extends_line(header, title) else min(header.width, *(len(row.fields) for row in rows))
    is_adjacent = not header.follows_gap
    for record in reversed(title):
        kinds = {at: kind for at, field in enumerate(record.fields) if (kind := kind_of(field))}
        is_filled = (bool(usual) and usual <= kinds.keys()) or (
            is_adjacent and len(kinds) > 1 and min(usual, default=0) in kinds
        )
        is_alike = all(at < len(columns) and kind in (columns[at] or [kind]) for at, kind in kinds.items())
        if is_filled and is_alike and len(record.fields) >= shortest and not (record.is_comment or _has_label(record)):
            return record
        is_adjacent &= not record.follows_gap
    return None


def _is_set_apart(title: Sequence[CsvRecord], header: CsvRecord, rows: Sequence[CsvRecord]) -> bool:
    """Whether the lines above a header are a title, although delimiters pad them to the width of a row.

    The other reading is a list with a remark beside it, whose first rows would be lost.
    """
    if len(header.cells) < header.width or _extends_line(header, title):
        return False
    top = max(title, key=lambda record: record.width)
    names = [field.strip() for field in header.fields[: top.width]]
    evidence = compare_line(names, [row.fields for row in rows])
    if any(map(is_value, top.cells)) and not header.compare(rows).values:
        if evidence.is_header:  # `Account,4711` is no header, and `Region,Orders` above numbers is no row
            return True
    elif not evidence.is_header and (evidence.is_row or _continues_list(names, top, [*title, *rows])):
        return False
    return (
        (len(rows) >= max(len(title), 2) and all(row.width > top.width for row in rows))
        or (header.follows_gap and len(title) <= 2)
        or (len(title) == 1 and _is_caption(top, header))
    )


def _is_caption(line: CsvRecord, header: CsvRecord) -> bool:
    """Whether a line is one cell above three or more names, or above a usual one."""
    if len(line.cells) > 1 or len(header.cells) < header.width:
        return False
    return _has_usual_name(header.cells[:1]) or (header.width >= 3 and not _is_spelled_as_header(line, header.cells))


def _extends_line(header: CsvRecord, title: Sequence[CsvRecord]) -> bool:
    return any(len(record.cells) > 1 and record.cells == header.cells[: len(record.cells)] for record in title)


def _continues_list(words: list[str], top: CsvRecord, records: Sequence[CsvRecord]) -> bool:
    """Whether the first words of a supposed header are rather a row of a list that has its names in `top`."""
    pairs = (pair for record in records if record is not top for pair in zip(words, record.fields, strict=False))
    recurs = any(word == field.strip() for word, field in pairs)
    return not _has_usual_name(words) and (recurs or _is_spelled_as_header(top, words))


def _is_spelled_as_header(line: CsvRecord, below: list[str]) -> bool:
    """True for `Name,Place`, and for `tree,field` above capitalized words, but not for `Name,Ann Lee`."""
    if any(" " in cell for cell in line.cells):
        return False
    return line.cells[0].lower() in _KEY_NAMES or (all(map(str.islower, line.cells)) and not below[0].islower())


def _has_usual_name(names: Sequence[str]) -> bool:
    return not USUAL_NAMES.isdisjoint(map(str.lower, names))


def _is_heading(record: CsvRecord, rows: Sequence[CsvRecord]) -> bool:
    if record.is_comment and rows and len(record.cells) > 1:  # `# of items` is a name
        is_same_width = len(record.fields) in (len(rows[0].fields), rows[0].width)
        return rows[0].is_comment or not is_same_width or rows[0].compare(rows[1:]).is_header
    if len(record.cells) > 1:
        return False
    return record.width != 2 or any(row.width > 2 for row in rows)  # pandas writes `,value`


def _is_totals(records: Sequence[CsvRecord]) -> bool:
    """Whether the first record has only numbers, without a label, and stands above an evident header."""
    count = sum(1 for _ in takewhile(lambda one: not one.fields[0] and all(map(is_value, one.cells)), records))
    rows = records[count + 1 :]
    if not count or not rows or not records[0].compare(rows).is_row:
        return False
    return bool(records[count].fields[0]) and records[count].compare(rows).is_header


def _may_follow_title(record: CsvRecord, above: list[CsvRecord], rows: Sequence[CsvRecord]) -> bool:
    """Whether a record begins a table to which the lines above it do not belong."""
    rows = without_notes(rows)
    if record.width > max(len(other.fields) for other in above):
        is_set_off = record.follows_gap or not record.compare(rows).is_row
    else:
        is_wider = all(record.width > other.width or len(record.cells) > 2 * len(other.cells) for other in above)
        is_apart = record.follows_gap and all(
            _has_label(other) or other.width < record.width or len(other.fields) != len(record.fields)
            for other in above
        )
        continues_header = record.has_duplicates and record.line == above[-1].line + 1 and not _has_label(above[-1])
        if continues_header or not (is_wider or is_apart):
            return False
        evidence = record.compare(rows)
        ends_labels = len(above) > 1 and all(map(_has_label, above)) and not _has_label(record)
        is_set_off = evidence.is_header or ((is_wider or ends_labels) and is_apart and not evidence.is_row)
    return is_set_off and 2 * sum(map(record.fits, rows)) > len(rows)


def _has_label(record: CsvRecord) -> bool:
    return record.cells[0].endswith((":", "\uff1a")) or ": " in record.cells[0]


def _form_table(records: list[CsvRecord], rows_below: int) -> bool:
    """Whether lines are a table, and not labeled values such as `Account,4711`."""
    if _has_label(records[0]) or len(records[0].cells) == 2:
        records = [record for record in records if not _has_label(record)]
    for first, second in pairwise(records):
        if len(first.fields) == len(second.fields) and (
            is_value(second.fields[0]) or (len(first.cells) > 2 and second.width > 2)
        ):
            return True
    if len(records) < 3:
        return False
    [(kind, count)] = Counter(kind_of(record.cells[-1]) for record in records[1:]).most_common(1)
    if count < _UNIFORM_SHARE * (len(records) - 1):
        return False
    has_header = kind == "number" and records[0].compare(records[1:]).is_header
    return has_header or count > min(rows_below, _MAX_UNIFORM_VALUES)
