"""Determines the delimiter and the header line of a CSV file together, from its first lines.

Each depends on the other, so the table is located with each delimiter, and the one that fits the most lines is used.
A refusal suggests options that state the whole layout, so that nothing is left to detect when the user follows it.
"""

import csv
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from rewinddb.dump.formats.csv_body import MIN_SHORT_FIELDS
from rewinddb.dump.formats.csv_header import (
    DELIMITERS,
    custom_header_option,
    format_delimiter,
    format_fields,
    no_header_options,
    several_tables_error,
)
from rewinddb.dump.formats.csv_quoting import Quoting, csv_mode, detect_tsv_quoting, splits_at_quotes
from rewinddb.dump.formats.csv_title import CsvRecord, find_table, is_evident_title, possible_row, without_notes
from rewinddb.dump.formats.csv_values import TEXT, USUAL_NAMES, LineEvidence, is_value, kind_of
from rewinddb.model.errors import UnfitArchive

_UNSPLIT_WEIGHT: Final = 2  # a line without the delimiter cancels so many that fit
_LIST_MARKS: Final = ";|^~"  # may join the parts of one value
_SENTENCE: Final = re.compile(r"\S \S++ \S|\b\d{4}\b|:$")  # rather a title than a column's name
_TITLE: Final = re.compile(r"\b(report|export|statement|summary|table)$", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class CsvLayout:
    """The delimiter and the number of lines above the header. `is_contested`: another delimiter fits as many lines."""

    delimiter: str
    title_lines: int = 0
    is_contested: bool = False


@dataclass(frozen=True, slots=True)
class _Reading:
    """The table that one delimiter gives.

    Attributes:
        first, text: its first record, and that record as it is written.
        title, rows: the records above and below it.
        score: the lines that fit it, less those without the delimiter.
        evidence: how its first record compares with those below.
        is_certain: any lines above it are clearly a title.
        is_whole_file: it has rows, and every record is part of it.
    """

    delimiter: str
    first: CsvRecord
    text: str
    title: Sequence[CsvRecord]
    rows: Sequence[CsvRecord]
    title_lines: int
    score: int
    evidence: LineEvidence
    is_certain: bool
    is_whole_file: bool

    @property
    def has_header(self) -> bool:
        return self.is_certain and not self.evidence.is_row

    @property
    def misfits(self) -> list[CsvRecord]:
        """The rows that have another number of fields than the first record, apart from empty ones at the end."""
        return [row for row in self.rows if row.width > len(self.first.fields) or len(row.fields) < self.first.width]

    @property
    def is_ragged(self) -> bool:
        """Whether most rows are misfits, and not just because they lack their last fields."""
        is_short = (MIN_SHORT_FIELDS <= len(row.fields) < self.first.width for row in self.misfits)
        return 2 * len(self.misfits) > len(self.rows) and not all(is_short)

    @property
    def is_punctuation(self) -> bool:
        """Whether a space follows each delimiter, as in `price, EUR`."""
        return self.text.count(self.delimiter) == self.text.count(self.delimiter + " ")


def detect_layout(
    lines: Sequence[str],
    name: str,
    *,
    is_complete: bool,
    delimiter: str | None,
    columns: int | None = None,
    quoting: Quoting | None = None,
    may_have_title: bool = True,
    first_line: int = 1,
) -> CsvLayout:
    """Returns the layout that fits best, or the default (commas, no title) if none fits.

    Args:
        is_complete: `lines` is the whole file.
        columns: the number of columns, if the user has named them.
        first_line: the line number of `lines[0]`.

    Raises:
        UnfitArchive: the given delimiter is clearly wrong, or the layout is ambiguous.
    """
    default, readings = delimiter or ",", []
    for separator in dict.fromkeys(default + DELIMITERS):
        if columns != 1 and any(separator in line for line in lines):
            records = _sample_records(lines, separator, quoting, is_complete)
            reading = _read(lines, records, separator, columns, may_have_title)
            if reading is not None and (delimiter in (None, separator) or reading.is_certain):
                readings.append(reading)
    is_one_column = delimiter is None and _is_one_column(lines, quoting, is_complete)
    if is_one_column:
        readings = [reading for reading in readings if not _splits_values(reading)]
    if not readings:
        return CsvLayout(default)
    readings = _prefer(readings, lambda one: one.delimiter == delimiter or not _splits_row(one, readings))
    tied = _best_fitting(readings)
    chosen = tied if columns is not None else _best_headers(tied, delimiter)
    best, *others = _prefer(chosen, lambda reading: reading.delimiter == delimiter)
    if others:
        raise _tie_error(chosen, name, columns is not None, first_line)
    if delimiter not in (None, best.delimiter):
        right = format_delimiter(best.delimiter)
        raise UnfitArchive(
            f"The fields of {name} are separated by {right}, not by {format_delimiter(delimiter)}.",
            f"Use --delimiter {right}.",
        )
    other = _other_table(lines[: best.title_lines], best.delimiter)
    if best.title and best.is_ragged and (other or (best.delimiter == default and not best.is_certain)):
        # No table begins there, so skipping to it would not help. The reader names the first line that does not fit.
        return CsvLayout(delimiter or other or default)
    if other:
        raise several_tables_error(name, [first_line, first_line + best.title_lines], is_complete=True)
    if not best.is_certain:
        count = first_line - 1 + best.title_lines
        options = f"--delimiter {format_delimiter(best.delimiter)} " if best.delimiter != default else ""
        options += f"--skip-lines {count}"
        hint = f"If the names are in line {count + 1}, add {options}."
        if best.evidence.is_row:
            hint = f"If it is a title, add {options} {no_header_options(len(best.first.fields))}."
        if is_one_column:
            hint += " If the file has one column, add --delimiter ','."
        raise UnfitArchive(
            f"The first line of {name} does not fit the table that begins in line {count + 1}.",
            f"{hint} If names are missing, give all of them with --custom-header.",
        )
    if (row := possible_row(best.title, best.first, best.rows)) is not None:
        raise _skipped_row_error(best, row, name, first_line - 1)
    return CsvLayout(best.delimiter, best.title_lines, is_contested=delimiter is None and len(tied) > 1)


def _is_one_column(lines: Sequence[str], quoting: Quoting | None, is_complete: bool) -> bool:
    """Whether the lines are valid comma-separated values with one column, whose name has no other delimiter."""
    records = _sample_records(lines, ",", quoting, is_complete)
    names = [record.fields[0] for record in records[:1] if set(record.fields[0]).isdisjoint(DELIMITERS)]
    return bool(names) and all(len(record.fields) == 1 for record in records)


def _splits_values(reading: _Reading) -> bool:
    """Whether a reading only takes apart the values of a file's one column, such as `Action|Comedy`."""
    if reading.delimiter not in _LIST_MARKS or not reading.title or reading.is_certain:
        return False
    name, cells = reading.title[0].fields[0], reading.first.cells
    if not USUAL_NAMES.isdisjoint(map(str.lower, cells)):
        return False
    if any(len(row.fields) != len(reading.first.fields) for row in reading.rows) or re.fullmatch(r"[a-z_]+", name):
        return True
    kinds = {kind_of(cell) for cell in cells} - {None}
    if _SENTENCE.search(name):
        return False
    if reading.delimiter == ";":  # common as a delimiter, so the lines may as well be a table below a title
        if kinds == {TEXT}:
            return not _TITLE.search(name) and _are_interchangeable([reading.first, *reading.rows])
        keys = [record.fields[0] for record in (reading.first, *reading.rows)]
        is_numbered = len(keys) > 2 and keys == [str(at + 1) for at in range(len(keys))]
        may_be_table = len(cells) > 2 and bool(kinds & {"number", "date"} and (is_numbered or _TITLE.search(name)))
        return len(kinds) == 1 and not may_be_table
    return len(kinds) == 1 or len(cells) == 2


def _are_interchangeable(records: Sequence[CsvRecord]) -> bool:
    """Whether words are items of lists: the first line is no header, and each position shares a word with another.

    Codes such as `A-17` count as equal if they differ only in their digits.
    """
    lines = [[re.sub(r"\d+", "0", field.strip()) for field in record.fields] for record in records]
    columns = [set(filter(kind_of, column)) for column in zip(*lines, strict=True)]
    is_first_usual = any(kind_of(word) and word in line for word in lines[0] for line in lines[1:])
    return is_first_usual and all(any(one & other for other in columns if other is not one) for one in columns)


def _splits_row(reading: _Reading, others: list[_Reading]) -> bool:
    """Whether the header of a reading is a row of values with another delimiter, cut at its decimal commas."""
    return reading.has_header and any(
        other.evidence.is_row
        and other.first.line <= reading.first.line
        and other.score >= max(reading.score, 1)
        and any(map(is_value, reading.text.split(other.delimiter)))
        for other in others
        if other is not reading
    )


def _skipped_row_error(reading: _Reading, row: CsvRecord, name: str, lines_above: int) -> UnfitArchive:
    options = f"--delimiter {format_delimiter(reading.delimiter)} " if reading.delimiter != "," else ""
    line = lines_above + reading.first.line
    top = next(record for record in reading.title if len(record.cells) >= len(row.cells))
    other = f"remove the additional cells from line {line} on, or save those lines in a file of their own"
    if all(record.width <= len(top.fields) for record in (reading.first, *reading.rows)):
        other = f"add {options}--skip-lines {lines_above + top.line - 1}"
        if 2 * len(top.cells) <= len(top.fields):  # too few names for a header
            other += f" {custom_header_option([field.strip() for field in top.fields])}"
    return UnfitArchive(
        f"Line {lines_above + row.line} of {name} may belong to the table, or to a title above line {line}: "
        f"{format_fields(row.fields)}.",
        f"If the names are in line {lines_above + top.line}, {other}. "
        f"If they are in line {line}, add {options}--skip-lines {line - 1}.",
    )


def _other_table(title: Sequence[str], delimiter: str) -> str | None:
    """If the lines that this delimiter does not split are a table or a column of values, returns their delimiter."""
    lines = [line.rstrip(delimiter + "\r\n") for line in title if not line.startswith("#")]
    lines = [line for line in lines if line and delimiter not in line]
    if sum(map(is_value, lines)) > max(len(lines) / 2, 2):
        return delimiter
    others = (
        _read(lines, _sample_records(lines, mark, None, is_complete=True), mark, None, may_have_title=True)
        for mark in DELIMITERS
    )
    tables = (one for one in others if one and one.score > 1 and one.evidence.is_header and not one.is_punctuation)
    return next((table.delimiter for table in tables), None)


def _read(
    lines: Sequence[str], records: list[CsvRecord], delimiter: str, columns: int | None, may_have_title: bool
) -> _Reading | None:
    """Returns None if the delimiter does not give a table."""
    if not records:
        return None
    start = find_table(records) if may_have_title else 0
    title, first, rows = records[:start], records[start], without_notes(records[start + 1 :])
    if len(first.fields) < 2 or (columns is not None and not first.width <= columns <= len(first.fields)):
        return None
    split = sum(len(row.fields) > 1 for row in rows)
    if 2 * split < len(rows) or (title and not rows and len(title[0].fields) == 1 and first.width < 4):
        return None
    fitting = [row for row in rows if first.fits(row)]
    score = len(fitting) - _UNSPLIT_WEIGHT * (len(rows) - split)
    evidence = first.compare(fitting or rows)
    is_certain = is_evident_title(title, first, evidence)
    title_lines = first.line - 1 if title else 0
    is_whole_file = len(fitting) == len(records) - 1 > 0
    text = "".join(lines[first.line - 1 : first.line + len(re.findall(r"\r\n?|\n", " ".join(first.fields)))])
    return _Reading(delimiter, first, text, title, rows, title_lines, score, evidence, is_certain, is_whole_file)


def _best_fitting(readings: list[_Reading]) -> list[_Reading]:
    readings = _prefer(readings, lambda reading: splits_at_quotes(reading.text, reading.delimiter))
    if any(reading.is_whole_file and reading.evidence.is_header for reading in readings):
        readings = [reading for reading in readings if not reading.title_lines]  # a table is never a title
    headers = [reading.first.line for reading in readings if reading.has_header and reading.score > 0]
    # Decimal commas make the rows below a header look like a table without one.
    readings = _prefer(readings, lambda one: one.has_header or all(one.first.line <= line for line in headers))
    top = max(readings, key=lambda reading: reading.score)
    return [
        reading
        for reading in readings
        if reading.score == top.score  # or the lead may be due to the punctuation of a title:
        or (top.is_punctuation and not top.evidence.names and reading.evidence.is_header and reading.score > 0)
    ]


def _best_headers(tied: list[_Reading], given: str | None) -> list[_Reading]:
    """Among delimiters that fit equally well, leaves out those that are evidently part of a name."""
    if any(reading.evidence.is_header for reading in tied):
        tied = [reading for reading in tied if reading.has_header or reading.delimiter == given]
    elif not all(reading.has_header for reading in tied):
        return tied
    tied = _prefer(tied, lambda reading: not reading.is_punctuation)
    most = max(reading.first.width for reading in tied) - 1
    return [reading for reading in tied if reading.delimiter == given or 2 * (reading.first.width - 1) > most] or tied


def _prefer(readings: list[_Reading], condition: Callable[[_Reading], bool]) -> list[_Reading]:
    return list(filter(condition, readings)) or readings


def _tie_error(tied: list[_Reading], name: str, has_names: bool, first_line: int) -> UnfitArchive:
    """Suggests the readings with the fewest misfits, and names the line that speaks against each other one."""
    choices, fewest = [], min(len(reading.misfits) for reading in tied)
    for reading in sorted(tied, key=lambda reading: (len(reading.misfits), DELIMITERS.find(reading.delimiter))):
        if len(reading.misfits) > fewest:
            line = first_line - 1 + reading.misfits[0].line
            choices.append(f"if the delimiter is {format_delimiter(reading.delimiter)}, line {line} is damaged")
            continue
        options = f"--delimiter {format_delimiter(reading.delimiter)}"
        if reading.title_lines:
            options += f" --skip-lines {first_line - 1 + reading.title_lines}"
        if reading.evidence.is_row and not has_names:
            options += f" {no_header_options(len(reading.first.fields))}"
        choices.append(f"{options} reads {format_fields(reading.first.fields)}")
    return UnfitArchive(f"The fields of {name} can be separated in more than one way.", f"{'; '.join(choices)}.")


def _sample_records(
    lines: Sequence[str], delimiter: str, quoting: Quoting | None, is_complete: bool
) -> list[CsvRecord]:
    """Returns the records that are not empty. The last one of an incomplete sample may be cut, and is left out."""
    if quoting is None and delimiter == "\t":
        quoting = detect_tsv_quoting(lines, None)
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=delimiter != " ", quoting=csv_mode(quoting))
    records, lines_before, follows_gap = [], 0, False
    try:
        for fields in reader:
            is_empty = not any(field.strip() for field in fields)
            if not is_empty:
                records.append(CsvRecord(fields, lines_before + 1, follows_gap))
            lines_before, follows_gap = reader.line_num, is_empty
    except csv.Error:  # `CsvReader.records` reports it, with its line number
        return records
    return records if is_complete else records[:-1]
