"""Reads the records below the header of a CSV file, and decides about those that are not ordinary rows.

Such a record has another number of fields, or follows an empty line. It may begin a second table, begin the notes at
the end, or lack its last fields. Anything else is an error.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from typing import Final

from rewinddb.dump.formats.csv_header import DELIMITERS, column_count_error, first_row_hint, several_tables_error
from rewinddb.dump.formats.csv_reader import CsvReader
from rewinddb.dump.formats.csv_title import CsvRecord, begins_notes
from rewinddb.dump.formats.csv_values import TEXT, is_repeated_header, is_value, kind_of
from rewinddb.model.errors import UnfitArchive

_LOOKAHEAD_RECORDS: Final = 50
_LOOKAHEAD_CHARACTERS: Final = 1 << 20
_COMPARED_ROWS: Final = 5  # below a possible second header
_MAX_LISTED_TABLES: Final = 10
_MAX_SEARCHED_RECORDS: Final = 10_000  # for more tables, once the file is known to be unfit
MIN_SHORT_FIELDS: Final = 3
NO_VALUES: Final = "no values"
_RANGES_PER_NOTE: Final = 50


class SkippedLines:
    """Names each line that is not imported, in notes of a bounded length."""

    def __init__(self, name: str, note: Callable[[str], None]) -> None:
        self._name = name
        self._note = note
        self._ranges: dict[str, list[list[int]]] = {}  # the first and last lines, by what they have

    def add(self, line: int, content: str) -> None:
        ranges = self._ranges.setdefault(content, [])
        if ranges and ranges[-1][1] == line - 1:
            ranges[-1][1] = line
            return
        if len(ranges) == _RANGES_PER_NOTE:
            self.report()
        self._ranges.setdefault(content, []).append([line, line])

    def report(self) -> None:
        for content, ranges in self._ranges.items():
            listed = ", ".join(str(first) if first == last else f"{first} to {last}" for first, last in ranges)
            lines = "line" if ranges[0][0] == ranges[-1][1] else "lines"
            self._note(f"{self._name} has {content} in {lines} {listed}; skipped.")
        self._ranges.clear()


class RecordStream:
    """The records of a file that are not empty, with a bounded lookahead. `line` is that of the latest one."""

    def __init__(self, text: CsvReader, records: Iterator[list[str]], skipped: SkippedLines) -> None:
        self.text = text
        self.skipped = skipped
        self.line = 0
        self._records = self._read(records)
        self._ahead: deque[tuple[list[str], int, bool]] = deque()

    def __iter__(self) -> Iterator[tuple[list[str], int, bool]]:
        """Yields the attributes of each `CsvRecord`, which is faster than creating one."""
        while record := self._ahead.popleft() if self._ahead else next(self._records, None):
            self.line = record[1]
            yield record

    def take(self) -> CsvRecord | None:
        return next((CsvRecord(*record) for record in self), None)

    def peek(self, count: int = _LOOKAHEAD_RECORDS) -> list[CsvRecord]:
        size = 0
        while len(self._ahead) < count and size < _LOOKAHEAD_CHARACTERS and (record := next(self._records, None)):
            self._ahead.append(record)
            size += sum(map(len, record[0])) + len(record[0])
        return [CsvRecord(*record) for record in islice(self._ahead, count)]

    def _read(self, records: Iterator[list[str]]) -> Iterator[tuple[list[str], int, bool]]:
        line, follows_gap = self.text.line, False
        for fields in records:
            is_empty = not any(fields)  # spreadsheets save empty lines as `,,,`
            if not is_empty:
                yield fields, line + 1, follows_gap
            elif fields:
                self.skipped.add(line + 1, NO_VALUES)
            line, follows_gap = self.text.line, is_empty


class TableBody:
    """The rows of a table.

    Args:
        columns: the names of its columns, "" where there is none.
        header: the file's header, if it has one.
        is_named: the user has named the columns, so that every record with as many fields is a row.
        layout_options: the options that state the detected delimiter and title, for hints.
    """

    def __init__(
        self,
        records: RecordStream,
        columns: list[str],
        header: CsvRecord | None,
        name: str,
        note: Callable[[str], None],
        *,
        is_named: bool,
        layout_options: str = "",
    ) -> None:
        self._records = records
        self._columns = columns
        self._names = [] if header is None else [field.strip() for field in header.fields]
        self._name = name
        self._note = note
        self._sample = records.peek()
        self._first_line = header.line if header else min((record.line for record in self._sample), default=1)
        is_double_spaced = len(self._sample) > 1 and all(record.follows_gap for record in self._sample)
        self._gap_may_end_table = not is_named and not is_double_spaced
        self._is_named = is_named
        self._layout_options = layout_options
        self._short_counts: set[int] = set()  # the numbers of fields of the short rows so far

    def rows(self) -> Iterator[list[str]]:
        """Yields the fields of each row, of which a surplus is blank. Raises UnfitArchive."""
        width, names, last_name, is_set_off = len(self._columns), self._names, self._names[-1:], False
        for fields, line, follows_gap in self._records:
            if fields[-1:] == last_name and is_repeated_header(names, fields):
                self._records.skipped.add(line, "the names of the columns")
                is_set_off = False
                continue
            is_set_off |= follows_gap and self._gap_may_end_table
            if is_set_off or len(fields) < width or (len(fields) > width and "".join(fields[width:]).strip()):
                record = CsvRecord(fields, line, is_set_off or follows_gap)
                if not record.cells and len(fields) != width:
                    self._records.skipped.add(line, NO_VALUES)
                    is_set_off = self._gap_may_end_table
                    continue
                if self._begins_table(record):
                    raise self._several_tables_error([line, *self._later_tables()])
                if not self._is_row(record):
                    self._skip_notes(record)
                    return
                is_set_off &= len(record.cells) == 1 < width  # the next table may have a heading
            yield fields

    def refuse_later_tables(self, is_set_off: bool = False) -> None:
        """Reads on in an unfit file, and raises UnfitArchive if it has several tables."""
        if lines := self._later_tables(is_set_off):
            raise self._several_tables_error(lines)

    def _is_row(self, record: CsvRecord) -> bool:
        count = len(record.fields)
        if count >= len(self._columns) or not any(self._columns[count:]):
            return record.width <= len(self._columns)
        if not self._lacks_only_last_fields(record):
            return False
        if not self._short_counts:
            self._note(f"{self._name} has rows without their last fields, the first in line {record.line}.")
        self._short_counts.add(count)
        return True

    def _lacks_only_last_fields(self, record: CsvRecord) -> bool:
        """Whether a short record is neither cut off, nor shifted by a field that is missing in its middle."""
        count, width, kinds = len(record.fields), len(self._columns), self._kinds
        if count < MIN_SHORT_FIELDS or 2 * count <= width:
            return False
        if count not in self._short_counts and not self._records.peek(1) and not self._records.text.has_line_end:
            return False
        own = list(map(kind_of, record.fields))
        # The first cell may be the label of a total.
        if any(kind and known and kind not in known for kind, known in zip(own[1:], kinds[1:], strict=False)):
            return False
        return self._are_short_rows_usual or not any(own[-1] in known for known in kinds[count:])

    @cached_property
    def _kinds(self) -> list[set[str]]:
        """The kinds of values in each column of the first complete rows."""
        rows = [record.fields for record in self._sample if len(record.fields) >= len(self._columns)]
        return [{kind for row in rows if (kind := kind_of(row[at]))} for at in range(len(self._columns))]

    @cached_property
    def _are_short_rows_usual(self) -> bool:
        width = len(self._columns)
        return sum(width / 2 < len(record.fields) < width for record in self._sample) > 2

    def _skip_notes(self, first: CsvRecord) -> None:
        """Reads to the end of the file. Raises UnfitArchive unless only notes are left."""
        notes = [first, *self._records.peek()]
        is_first = first.line == self._sample[0].line
        are_notes = all(map(self._is_note, notes))
        if begins_notes(first) and are_notes and not is_first and len(self._records.peek(len(notes))) < len(notes):
            self._note(f"{self._name} has notes below its table, from line {first.line}; they are skipped.")
            return
        self.refuse_later_tables(is_set_off=len(first.cells) == 1 and first.follows_gap)
        may_follow_title = (is_first or len(self._columns) == 1) and not self._is_named
        hint = first_row_hint(first, notes[1:], self._columns, self._layout_options) if may_follow_title else ""
        if len(notes) == 1 and len(first.fields) < len(self._columns) and not self._records.text.has_line_end:
            hint = "The file ends within that line, so it may be cut off. If it is complete, add the missing fields."
        elif len(self._columns) == 1 and self._names:
            hint = f"{hint} If the file has one column, put the values that contain its delimiter in quotes.".lstrip()
        raise column_count_error(first.fields, self._columns, first.line, self._name, hint)

    def _is_note(self, record: CsvRecord) -> bool:
        """Whether a record is text, and not a row that is cut off or has another delimiter."""
        if len(record.fields) > 1 or is_value(text := record.fields[0]):
            return False
        return not any(text.count(mark) == len(self._columns) - 1 > text.count(f"{mark} ") for mark in DELIMITERS)

    def _begins_table(self, record: CsvRecord) -> bool:
        cells = record.cells
        if len(cells) < 2 or kind_of(record.fields[0]) not in (None, TEXT) or 2 * len(set(cells)) <= len(cells) - 2:
            return False
        rows = self._records.peek(_COMPARED_ROWS)
        if not rows or (record.line == self._sample[0].line and not record.follows_gap):
            return False
        width = len(self._columns)
        if len(record.fields) < width or record.width > width:
            is_remark = record.width > width and not record.fields[width] and not record.follows_gap
            if is_remark or len(rows[0].fields) == width or not record.fits(rows[0]):
                return False
            evidence = record.compare(rows[:1])
            return evidence.is_header or (record.follows_gap and not evidence.is_row)
        may_lack = 0 if record.fields[0] else 2
        if not record.follows_gap or len(cells) + may_lack < len(rows[0].cells):
            return False
        return record.compare(rows).is_header and self._differs_from_rows(record)

    def _differs_from_rows(self, record: CsvRecord) -> bool:
        earlier = [row for row in self._sample if row.line < record.line]
        return record.compare(earlier).names > 0 or not any(is_value(cell) for row in earlier for cell in row.fields)

    def _later_tables(self, is_set_off: bool = False) -> list[int]:
        """Returns the first lines of the tables that follow."""
        lines: list[int] = []
        previous_count = 0
        for fields, line, follows_gap in islice(self._records, _MAX_SEARCHED_RECORDS):
            is_set_off |= follows_gap and self._gap_may_end_table
            if is_set_off or len(fields) != previous_count:
                record = CsvRecord(fields, line, is_set_off)
                if self._begins_table(record):
                    lines.append(line)
                is_set_off &= len(record.cells) <= 1
            if len(lines) == _MAX_LISTED_TABLES:
                break
            previous_count = len(fields)
        return lines

    def _several_tables_error(self, lines: Sequence[int]) -> UnfitArchive:
        return several_tables_error(self._name, [self._first_line, *lines], is_complete=not self._records.peek(1))
