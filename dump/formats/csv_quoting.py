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
_TSV_FIELD: Final = re.compile(rf'({QUOTED}|[^"\t\r\n]*+)(\t|\r\n|\r|\n|\Z)')
_OPEN_FIELD: Final = re.compile(r'"[^"]*+(?:""[^"]*+)*+\Z')


def csv_mode(quoting: Quoting | None) -> Literal[0, 3]:
    """Returns the `quoting` argument of `csv.reader`."""
    return csv.QUOTE_NONE if quoting == "none" else csv.QUOTE_MINIMAL


def detect_tsv_quoting(lines: Sequence[str], width: int | None) -> Quoting | None:
    """Returns the convention that these tab-separated lines prove, or None if both fit.

    `width` is the number of fields in a record, or None if `lines` begins with the first one.
    """
    text, position, has_evidence = "".join(lines), 0, False
    has_quoted_comma = has_bare_comma = has_needless_quotes = False
    while position < len(text):
        match = _TSV_FIELD.match(text, position)
        if match is None:
            if _OPEN_FIELD.match(text, position):  # it may end after these lines
                has_evidence |= _is_ragged(lines, width)
                break
            return "csv" if has_evidence else "none"  # a program that quotes writes no such field
        field, position = match[1], match.end()
        has_bare_comma |= "," in field and not field.startswith('"')
        if field.startswith('"'):
            is_in_first_line = width is None and match.start() < len(lines[0])
            has_evidence |= '""' in field
            has_quoted_comma |= "," in field
            has_needless_quotes |= re.search(r"[,;\t\r\n]", field) is None
            has_evidence |= is_in_first_line and _quotes_names(lines[0])
            has_evidence |= not has_evidence and re.search(r"[\t\r\n]", field) is not None and _is_ragged(lines, width)
    # Excel also quotes fields with a comma, and never ends its lines with LF alone.
    is_from_excel = has_quoted_comma and "\r" in text and not (has_needless_quotes and has_bare_comma)
    return "csv" if has_evidence or is_from_excel else None


def splits_at_quotes(line: str, delimiter: str) -> bool:
    """Whether all quotes of a line enclose whole fields with this delimiter."""
    fields = re.sub(QUOTED, '""', line).split(delimiter)
    return all(field.strip() == '""' or '"' not in field for field in fields)


def _quotes_names(line: str) -> bool:
    fields = line.rstrip("\r\n").split("\t")
    return all(field.startswith('"') for field in fields[len(fields) > 2 :])  # the first may be a plain key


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
    follower = rf"[ ;\t|]{QUOTED}(?![^ ;\t|{separator}\r\n])"
    after = rf'(?>(?:{follower}|[^" ;\t|{separator}\r\n]++|(?!{separator})[ ;\t|])*)'
    field = rf' *+(?>(?:{QUOTED}{after}|[^"{separator}\r\n][^{separator}\r\n]*+)?)'
    return (
        re.compile(rf"{field}(?:{separator}{field})*+[\r\n]*"),
        re.compile(rf"((?>(?:(?!{separator}) )*))(?:({QUOTED})([ \t]*?)|((?:{QUOTED})?[^{separator}]*+)){separator}"),
    )
