"""Splits a CSV file into lines and records, and reports quoting errors.

Lines may end in CRLF, LF or CR. An unclosed quote would silently swallow the following rows, so a field may span lines
only if it is quoted strictly.
"""

import codecs
import csv
import io
import re
from collections.abc import Callable, Generator, Iterator
from itertools import chain, islice

from rewinddb.dump.formats.csv_quoting import QUOTED, Quoting, csv_mode, detect_tsv_quoting, split_loosely
from rewinddb.model.errors import UnfitArchive

MAX_LINE_CHARACTERS = 128 << 20
_READ_BYTES = 1 << 20
_SAMPLE_LINES = 120
_SAMPLE_CHARACTERS = 1 << 20
_LINE_END = re.compile(r"[\r\n]")
_EXCEL_SEPARATOR_LINE = re.compile(r'"?sep=(.)\1*"?[\r\n]*', re.IGNORECASE)
_IN_QUOTES = re.compile(rf"\s*{QUOTED}\s*")
_QUOTED_TSV_FIELD = re.compile(r'(?:^|\t)("[^\t\r\n]*)')
_MAX_EXCERPT = 60


class CsvReader:
    """Reads CSV records from UTF-8 input. `read(size)` returns b"" at the end; `name` is used in errors."""

    def __init__(self, read: Callable[[int], bytes], name: str) -> None:
        self._name = name
        self._lines = self._read_lines(read)
        self._current = ""
        self._skipped_lines = 0  # lines skipped before the CSV reader started
        self._last = 0
        self._skips_spaces = False
        self._delimiter_counts: set[int] = set()  # of the lines so far; quotes can be text only if there is one

    @property
    def line(self) -> int:
        """The line number at which the latest record ends."""
        return self._skipped_lines + self._last

    @property
    def is_in_quotes(self) -> bool:
        """Whether the latest line is a single quoted string."""
        return _IN_QUOTES.fullmatch(self._current) is not None

    @property
    def has_line_end(self) -> bool:
        """Whether the latest line has its terminator, which the last line of a truncated file lacks."""
        return self._current.endswith(("\n", "\r"))

    def read_separator_line(self) -> str | None:
        """Consumes an Excel `sep=;` first line and returns its delimiter, or None.

        Also consumes the `#TYPE` line that PowerShell's Export-Csv writes.
        """
        first = next(self._lines, "")
        if first.startswith("#TYPE "):
            self._skipped_lines += 1
            return None
        found = _EXCEL_SEPARATOR_LINE.fullmatch(first)
        if found is None:
            self._lines = chain([first], self._lines) if first else self._lines
            return None
        if found[1] in '"\r':
            raise UnfitArchive(
                f"The first line of {self._name}, {first.rstrip()!r}, declares no valid delimiter.",
                "Correct that line, or skip it with --skip-lines 1.",
            )
        self._skipped_lines += 1
        return found[1]

    def peek(self) -> tuple[list[str], bool]:
        """Returns the next lines without consuming them, and whether they are all that is left."""
        csv.field_size_limit(MAX_LINE_CHARACTERS)
        lines, length, is_complete = [], 0, True
        for line in self._lines:
            lines.append(line)
            length += len(line)
            if len(lines) >= _SAMPLE_LINES or length >= _SAMPLE_CHARACTERS:
                is_complete = False
                break
        self._lines = chain(lines, self._lines)
        return (lines if length <= 2 * _SAMPLE_CHARACTERS else lines[:-1]), is_complete

    def skip(self, count: int) -> None:
        """Skips lines before the first record."""
        self._skipped_lines += sum(1 for _ in islice(self._lines, count))

    def detect_padding(self, delimiter: str) -> None:
        """Treats a space after a delimiter as part of it if the header line has one after every delimiter."""
        first = next(self._lines, "")
        self._lines = chain([first], self._lines) if first else self._lines
        first = re.sub(QUOTED, '""', first)
        self._skips_spaces = first.count(delimiter) == first.count(delimiter + " ") > 0

    def records(self, delimiter: str, quoting: Quoting | None) -> Iterator[list[str]]:
        """Yields the fields of each record, [] for an empty line. Raises UnfitArchive for invalid quoting.

        Without `quoting`, tab-separated values are read up to the first quote, where it is detected.
        """
        csv.field_size_limit(MAX_LINE_CHARACTERS)
        if quoting is None and delimiter == "\t":
            quoting = yield from self._records_before_quote()
        self._skipped_lines, self._last = self.line, 0
        reader = csv.reader(
            self._tracked_lines(delimiter),
            delimiter=delimiter,
            skipinitialspace=self._skips_spaces,
            quoting=csv_mode(quoting),
            strict=True,
        )
        while True:
            try:
                for fields in reader:
                    self._last = reader.line_num
                    yield fields
                return
            except csv.Error as error:
                fields = self._parse_leniently(delimiter, self._last + 1, reader.line_num, str(error))
                self._last = reader.line_num
                yield fields

    def _records_before_quote(self) -> Generator[list[str], None, Quoting | None]:
        """Yields tab-separated records until a line has a quote, and returns the quoting of the rest."""
        width = None
        while (line := next(self._lines, "")) and '"' not in line:
            self._current, self._last = line, self._last + 1
            fields = line.rstrip("\r\n").split("\t")
            width = width or (len(fields) if any(fields) else None)
            yield [field.lstrip(" ") for field in fields] if self._skips_spaces else fields
        if not line:
            return None
        self._lines = chain([line], self._lines)
        lines, _ = self.peek()
        quoting = detect_tsv_quoting(lines or [line], width)
        if quoting is None and (field := _QUOTED_TSV_FIELD.search(line)):
            text = field[1][:_MAX_EXCERPT]
            raise UnfitArchive(
                f"'{self._name}' line {self.line + 1}: the quotes in {text} may or may not be part of the value.",
                f"--quoting none reads {text!r}; --quoting csv reads {text.strip(chr(34))!r}.",
            )
        return quoting

    def _tracked_lines(self, delimiter: str) -> Iterator[str]:
        """Yields the lines, and keeps the last one for errors. `peek` may replace the iterator between two lines."""
        counts = self._delimiter_counts
        while line := next(self._lines, ""):
            self._current = line
            if len(counts) < 2 and not line.isspace():
                counts.add(line.count(delimiter))
            yield line

    def _parse_leniently(self, delimiter: str, first: int, last: int, reason: str) -> list[str]:
        """Parses a single-line record with non-standard quotes."""
        if "unexpected end" in reason or "field larger" in reason:
            raise self._input_error(first, "a quote is opened and never closed", delimiter)
        if last > first:
            raise self._input_error(
                first, f"a quote is opened, and the quoted text ends in the middle of line {last}", delimiter
            )
        if '\\"' in self._current:
            raise self._input_error(first, 'a quote is written as \\"; in CSV it is ""', delimiter)
        fields = split_loosely(self._current, delimiter, self._skips_spaces)
        if fields is None:
            raise self._input_error(first, 'a quoted field contains quotes; in CSV each of those is ""', delimiter)
        return fields

    def _input_error(self, line: int, what: str, delimiter: str) -> UnfitArchive:
        line += self._skipped_lines
        counts = self._delimiter_counts | {later.count(delimiter) for later in self.peek()[0] if not later.isspace()}
        other = " If all quotes are part of the values, add --quoting none." if len(counts) <= 1 else ""
        return UnfitArchive(f"'{self._name}' line {line}: {what}.", f'Fix the quotes (") in line {line}.{other}')

    def _read_lines(self, read: Callable[[int], bytes]) -> Iterator[str]:
        """Yields the lines with their terminators."""
        decoder = codecs.getincrementaldecoder("utf-8")()
        partial_line: list[str] = []  # chunks of an unfinished line
        length = 0
        while True:
            chunk = read(_READ_BYTES)
            text = decoder.decode(chunk, final=not chunk)
            if chunk and not _LINE_END.search(text) and not (partial_line and partial_line[-1].endswith("\r")):
                partial_line.append(text)
                length += len(text)
                if length > MAX_LINE_CHARACTERS:
                    raise UnfitArchive(
                        f"The file {self._name} has a line of more than {MAX_LINE_CHARACTERS} characters."
                    )
                continue
            lines = io.StringIO("".join([*partial_line, text]), newline="").readlines()
            partial_line = []
            if chunk and not lines[-1].endswith("\n"):  # a trailing CR may be the first half of CRLF
                partial_line = [lines.pop()]
            length = sum(map(len, partial_line))
            yield from lines
            if not chunk:
                return
