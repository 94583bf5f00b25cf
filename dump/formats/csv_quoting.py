"""Decides whether the quotes in a file of delimited text enclose fields or belong to them.

CSV encloses fields in quotes. Tab-separated values have two conventions: spreadsheets quote as in CSV, while databases
and scripts write each value as it is. `"Blue"` is valid in both, with different values.
"""

import csv
import re
from collections.abc import Sequence
from functools import cache
from typing import Final, Literal

Quoting = Literal["csv", "none"]

QUOTED: Final = r'"[^"]*+(?:""[^"]*+)*+"'
"""Text in quotes, in which each quote is doubled: `"a 12"" disc"`."""
_TSV_FIELD: Final = re.compile(rf'({QUOTED}|[^"\t\r\n]*+)(\t|\r\n|\r|\n|\Z)')
"""A field as a spreadsheet writes it, and what ends it: `"Blue"` or `Blue`, but not `12" disc`."""
_OPEN_FIELD: Final = re.compile(r'"[^"]*+(?:""[^"]*+)*+\Z')
"""A quoted field that the end of the text cuts off: `"first line`."""


def csv_mode(quoting: Quoting | None) -> Literal[0, 3]:
    """Returns the `quoting` argument of `csv.reader`."""
    return csv.QUOTE_NONE if quoting == "none" else csv.QUOTE_MINIMAL


def detect_tsv_quoting(lines: Sequence[str], width: int | None) -> Quoting | None:
    """Returns the convention that these tab-separated lines prove, or None if both fit.

    `width` is the number of fields in a record, or None if `lines` begins with the first one.
    """
    text, position = "".join(lines), 0
    quoted: list[str] = []
    bare: list[str] = []
    has_quoted_header = False
    while position < len(text) and (match := _TSV_FIELD.match(text, position)):
        if match[1].startswith('"'):
            quoted.append(match[1])
            has_quoted_header |= width is None and position < len(lines[0])
        else:
            bare.append(match[1])
        position = match.end()
    is_cut_off = _OPEN_FIELD.match(text, position) is not None  # the field may end after these lines
    spans_separator = is_cut_off or any(re.search(r"[\t\r\n]", field) for field in quoted)

    if any('""' in field for field in quoted):  # as in `"a 12"" disc"`
        return "csv"
    if has_quoted_header and _quotes_names(lines[0]):
        return "csv"
    if spans_separator and _is_ragged(lines, width):  # only the quotes make the records equally wide
        return "csv"
    if position < len(text) and not is_cut_off:  # a program that quotes writes no field such as `12" disc`
        return "none"
    return "csv" if _is_from_excel(text, quoted, bare) else None


def _is_from_excel(text: str, quoted: list[str], bare: list[str]) -> bool:
    """Excel also quotes fields with a comma, and never ends its lines with LF alone.

    A file that has `"a, b"`, but also `"Blue"` and `c, d`, follows no such rule.
    """
    if "\r" not in text or not any("," in field for field in quoted):
        return False
    has_needless_quotes = any(re.search(r"[,;\t\r\n]", field) is None for field in quoted)
    has_bare_comma = any("," in field for field in bare)
    return not (has_needless_quotes and has_bare_comma)


def splits_at_quotes(line: str, delimiter: str) -> bool:
    """Whether all quotes of a line enclose whole fields with this delimiter."""
    fields = re.sub(QUOTED, '""', line).split(delimiter)
    return all(field.strip() == '""' or '"' not in field for field in fields)


def _quotes_names(line: str) -> bool:
    """Whether a header has all its names in quotes. Of three or more, the first may be a plain key."""
    fields = line.rstrip("\r\n").split("\t")
    names = fields[1:] if len(fields) > 2 else fields
    return all(name.startswith('"') for name in names)


def _is_ragged(lines: Sequence[str], width: int | None) -> bool:
    """Whether the lines have different numbers of fields if quotes are plain text."""
    counts = {line.count("\t") + 1 for line in lines if line.strip()}
    return len(counts if width is None else counts | {width}) > 1


def split_loosely(line: str, delimiter: str, skips_spaces: bool) -> list[str] | None:
    """Splits a CSV line in which text follows a closing quote. Such a field keeps its quotes: `"Big" Joe`.

    Returns None if the line can be read in several ways.
    """
    record, field = _loose_patterns(delimiter)
    if not record.fullmatch(line):
        return None
    fields = []
    for match in field.finditer(line.rstrip("\r\n") + delimiter):
        spaces, quoted, padding, literal = match.groups()
        if quoted:  # banks append a tab, so that spreadsheets keep the value as text
            fields.append(quoted[1:-1].replace('""', '"') + padding.strip(" "))
        else:
            fields.append(literal if skips_spaces else spaces + literal)
    return fields


@cache
def _loose_patterns(delimiter: str) -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Returns patterns for a line without nested quotes, and for its fields. `"id";"name"` does not count as nested."""
    separator = re.escape(delimiter)
    # A further quoted text behind another common delimiter, such as `;"name"`.
    follower = rf"[ ;\t|]{QUOTED}(?![^ ;\t|{separator}\r\n])"
    # What may follow a closing quote within the field, such as ` Joe` in `"Big" Joe`.
    after = rf'(?>(?:{follower}|[^" ;\t|{separator}\r\n]++|(?!{separator})[ ;\t|])*)'
    # After any spaces: a quoted text and what follows it, a text that begins without a quote, or nothing.
    field = rf' *+(?>(?:{QUOTED}{after}|[^"{separator}\r\n][^{separator}\r\n]*+)?)'
    return (
        re.compile(rf"{field}(?:{separator}{field})*+[\r\n]*"),
        # The groups are: leading spaces, and either a quoted text and its padding, or a literal field.
        re.compile(rf"((?>(?:(?!{separator}) )*))(?:({QUOTED})([ \t]*?)|((?:{QUOTED})?[^{separator}]*+)){separator}"),
    )
