"""Determines the delimiter and the header line of a CSV file together, from its first lines.

Each depends on the other: a title above the header has no delimiter, and under the wrong delimiter no line looks like a
header. So every combination is scored by the share of the following records that have as many fields as its header.
"""

from __future__ import annotations

import csv
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from rewinddb.dump.csv_header import DELIMITERS, format_delimiter
from rewinddb.dump.csv_quoting import Quoting, csv_mode, detect_tsv_quoting
from rewinddb.dump.csv_values import has_named_column, is_row, is_value
from rewinddb.model.errors import UnfitArchive

MAX_TITLE_RECORDS: Final = 30


@dataclass(frozen=True, slots=True)
class CsvLayout:
    """The delimiter and the number of lines above the header."""

    delimiter: str
    title_lines: int = 0


@dataclass(frozen=True, slots=True)
class SampleRecord:
    """A non-empty record of the sample.

    Attributes:
        lines_before: number of sample lines above it.
        follows_gap: an empty record precedes it.
        is_prose: a space follows each delimiter, as in `price, EUR`.
    """

    fields: list[str]
    lines_before: int
    follows_gap: bool
    is_prose: bool

    @property
    def width(self) -> int:
        """The number of fields up to the last one that is not empty."""
        return max(at for at, field in enumerate(self.fields, 1) if field.strip())


@dataclass(frozen=True, slots=True)
class _LayoutCandidate:
    """A possible layout.

    Attributes:
        share: fraction of the records below the header that fit it.
        is_certain: any skipped lines are clearly a title rather than the header.
    """

    layout: CsvLayout
    header: SampleRecord
    share: float
    is_certain: bool = True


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
    default = delimiter or ","
    separators = [
        separator for separator in dict.fromkeys(default + DELIMITERS) if any(separator in line for line in lines)
    ]
    found = {}
    for separator in separators if columns != 1 else ():
        candidates = _candidates(
            sample_records(lines, separator, quoting, is_complete), separator, columns, may_have_title
        )
        if (best := max(candidates, key=lambda candidate: candidate.share, default=None)) is not None:
            found[separator] = best
    usual = found.pop(default, None)
    rivals = [candidate for candidate in found.values() if usual is None or _beats(candidate, usual)]
    if not rivals:
        return CsvLayout(default) if usual is None else _require_certain(usual, name, first_line)
    top = max(candidate.share for candidate in rivals)
    best, *tied = (candidate for candidate in rivals if candidate.share == top)
    tied = [candidate for candidate in tied if not _beats(best, candidate)]
    if tied:
        flags = " or ".join(
            f"--delimiter {format_delimiter(candidate.layout.delimiter)}" for candidate in (best, *tied)
        )
        raise UnfitArchive(f"The fields of {name} can be separated in more than one way.", f"Add {flags}.")
    if delimiter is not None:
        right = format_delimiter(best.layout.delimiter)
        raise UnfitArchive(
            f"The fields of {name} are separated by {right}, not by {format_delimiter(delimiter)}.",
            f"Use --delimiter {right}.",
        )
    return _require_certain(best, name, first_line)


def _require_certain(candidate: _LayoutCandidate, name: str, first_line: int) -> CsvLayout:
    if not candidate.is_certain:
        count = first_line - 1 + candidate.layout.title_lines
        raise UnfitArchive(
            f"The first line of {name} does not fit the rows: the names of the columns may be in line {count + 1}.",
            f"If they are, add --skip-lines {count}. If names are missing, give all of them with --custom-header.",
        )
    return candidate.layout


def _beats(candidate: _LayoutCandidate, other: _LayoutCandidate) -> bool:
    """Whether a delimiter is evidently better than another one that also fits."""
    if candidate.share != other.share:
        return candidate.share > other.share
    if candidate.is_certain != other.is_certain:
        return candidate.is_certain
    if candidate.header.is_prose != other.header.is_prose:
        return other.header.is_prose
    return candidate.layout.title_lines < other.layout.title_lines


def sample_records(
    lines: Sequence[str], delimiter: str, quoting: Quoting | None, is_complete: bool
) -> list[SampleRecord]:
    """Returns the records that are not empty. The last one of an incomplete sample may be cut, and is left out."""
    if quoting is None and delimiter == "\t":
        quoting = detect_tsv_quoting(lines, None)
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=delimiter != " ", quoting=csv_mode(quoting))
    records, lines_before, follows_gap = [], 0, False
    try:
        for fields in reader:
            is_empty = not any(field.strip() for field in fields)
            if not is_empty:
                line = lines[lines_before]
                is_prose = line.count(delimiter) == line.count(delimiter + " ")
                records.append(SampleRecord(fields, lines_before, follows_gap, is_prose))
            lines_before, follows_gap = reader.line_num, is_empty
    except csv.Error:  # `CsvReader.records` reports it, with its line number
        return records
    return records if is_complete else records[:-1]


def _candidates(
    records: list[SampleRecord], delimiter: str, columns: int | None, may_have_title: bool
) -> Iterator[_LayoutCandidate]:
    for position, header in enumerate(records[: MAX_TITLE_RECORDS + 1 if may_have_title else 1]):
        title, rows, width = records[:position], records[position + 1 :], columns or header.width
        if columns is None and _lacks_names(header, rows):
            width = len(header.fields)
        fitting = [row for row in rows if len(row.fields) >= width >= row.width]
        share = len(fitting) / len(rows) if rows else 1.0
        if not title:
            if len(header.fields) >= width >= 2 and share >= 0.5:
                yield _LayoutCandidate(CsvLayout(delimiter), header, share)
            continue
        names = [field.strip() for field in header.fields[:width]]
        cells, named = [row.fields[:width] for row in fitting], [name for name in names if name]
        is_header = len(named) >= max(width / 2, 2) or (width == 2 and bool(names[1]))
        if not is_header or len(set(named)) < len(named) or is_value(names[0]):
            continue
        if share <= 0.5 or not fitting or is_row(names, cells):
            continue
        if any(record.width == width and not _is_comment(record) for record in title):
            return  # that line is the header, and this one a row
        if title[0].width > width and not (header.follows_gap or _is_comment(title[0])):
            return  # rows that lack a field
        is_certain = (
            header.follows_gap
            or all(_is_comment(record) or record.width == 1 < len(record.fields) for record in title)
            or has_named_column(names, cells)
        )
        yield _LayoutCandidate(CsvLayout(delimiter, header.lines_before), header, share, is_certain)


def _is_comment(record: SampleRecord) -> bool:
    """Whether a line begins with `# `. A column may be named `#`."""
    return record.fields[0].startswith("# ") or record.fields == ["#"]


def _lacks_names(header: SampleRecord, rows: list[SampleRecord]) -> bool:
    """Whether a line is evidently the header, although its last columns have no names."""
    return header.width >= 2 and has_named_column(header.fields, [row.fields for row in rows])
