"""Splits a JSON file into the texts of its rows, without decoding them.

The file is an array of objects or a sequence of objects, in any layout. RewindDB and RethinkDB write one row per line,
which is the fast path: all complete lines of a chunk go through the JSON parser at once. Other layouts use a brace
scanner. A row is limited in size and nesting depth; the file is not.

Invariant: each result is exactly one JSON object, verified by the parser, because it is spliced into queries.
"""

import re
from collections.abc import Callable, Iterator
from enum import Enum

import msgspec

from rewinddb.dump.formats.text_decoder import count_newlines
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.undecodable import UNDECODABLE

MAX_ROW_BYTES = 128 << 20
MAX_NESTING = 900  # nesting limit of a row; the parser's own limit depends on the Python version
_MAX_LINE_BYTES = 4 << 20
_MAX_EXCERPT_BYTES = 40
_READ_BYTES = 1 << 20
_SPACE = b" \t\r\n"
_ERROR_OFFSET = re.compile(r"\(byte (\d+)\)")  # in the parser's messages
_FOREIGN_NULLS = (b"NaN", b"Infinity", b"None", b"undefined", b"NULL", b"nan", b"NA")  # other languages' missing values
# String escapes: a surrogate pair, a lone surrogate, or any other.
_ESCAPES = re.compile(rb"\\u[dD][89abAB]..\\u[dD][c-fC-F]..|(\\u[dD][89a-fA-F][0-9a-fA-F]{2})|\\.")
_WORD = re.compile(rb"[^\s,:\]}]{1,30}")
# A complete string, a bracket, or the quote that starts an incomplete string. The quantifiers are possessive: with
# backtracking, a string would take 120 times its length in memory.
_TOKENS = re.compile(rb'"(?:[^"\\]++|\\.)*+"|["{}\[\]]', re.DOTALL)
_TOO_DEEP = "has a row that is nested too deep"
_RAW_DECODER = msgspec.json.Decoder(list[msgspec.Raw])


class _LastToken(Enum):
    """The last token read, which decides whether a comma may follow in an array."""

    START = 0
    ROW = 1
    COMMA = 2


def json_rows(read: Callable[[int], bytes], name: str, row_bytes_max: int = MAX_ROW_BYTES) -> Iterator[list[bytes]]:
    """Yields a file's rows in batches.

    Args:
        read: returns up to that many bytes, and b"" at the end.
        name: the file's name, for errors.
    """
    return JsonRowSplitter(name, row_bytes_max).batches(read)


class JsonRowSplitter:
    """An incremental row splitter. Call `feed` with each chunk, then `finish`. `name` is used in errors."""

    def __init__(self, name: str, row_bytes_max: int = MAX_ROW_BYTES, *, may_be_empty: bool = False) -> None:
        self._name = name
        self._max_row_bytes = row_bytes_max
        self._may_be_empty = may_be_empty
        self._pending = b""
        self._unscanned: list[bytes] = []  # chunks after `_pending` that have not been scanned yet
        self._latest = b""  # the end of the input, which has the rows that were returned last
        self._newline_count = 0  # newlines in all input so far
        self.is_array: bool | None = None
        self._ended = False
        self._last_token = _LastToken.START
        self._by_lines = True
        self._rescan_at_bytes = 0  # buffered bytes at which to scan again

    def batches(self, read: Callable[[int], bytes]) -> Iterator[list[bytes]]:
        while chunk := read(_READ_BYTES):
            yield self.feed(chunk)
        yield self.finish()

    def feed(self, chunk: bytes) -> list[bytes]:
        """Consumes a chunk and returns the rows found to be complete."""
        line_ends = count_newlines(chunk)
        self._newline_count += line_ends
        self._unscanned.append(chunk)
        if not (self._by_lines and line_ends):
            length = len(self._pending) + sum(map(len, self._unscanned))
            if length < min(self._rescan_at_bytes, self._max_row_bytes):
                return []
        text = self._latest = self._take_pending()
        if self.is_array is None:
            text = self._begin(text)
        if self._ended:
            return self._expect_nothing(text)
        rows = self._split(text) if text else []
        if len(self._pending) > self._max_row_bytes:  # an unterminated line may hold many rows
            rows += self._scan(self._take_pending())
        if len(self._pending) > self._max_row_bytes:
            raise self._input_error(f"has a row of more than {self._max_row_bytes} bytes", self._pending)
        # Avoid rescanning a large row for every chunk.
        self._rescan_at_bytes = 2 * len(self._pending) if len(self._pending) >= _MAX_LINE_BYTES else 0
        return rows

    def line_of(self, row: bytes, text: bytes) -> int:
        """Returns the line of a text in one of the rows that were returned last."""
        at = self._latest.find(text, max(self._latest.find(row), 0))
        return self._newline_count - self._latest.count(b"\n", max(at, 0)) + 1

    def _take_pending(self) -> bytes:
        text = b"".join((self._pending, *self._unscanned))
        self._pending, self._unscanned = b"", []
        return text

    def finish(self) -> list[bytes]:
        """Returns the remaining rows. Raises UnfitArchive if the file is truncated."""
        rest = self._latest = self._take_pending()
        if self.is_array is None:
            if self._may_be_empty:
                return []
            raise self._input_error("is empty")
        rows = self._expect_nothing(rest) if self._ended else self._scan(rest)
        if self._pending.strip(_SPACE):
            start = len(self._pending) - len(self._pending.lstrip(_SPACE + b","))
            raise self._input_error(
                "is truncated, or a quote or bracket is missing: a row has no end", self._pending, start
            )
        if self.is_array and not self._ended:
            raise self._input_error("is truncated: the ] at its end is missing")
        return rows

    def _begin(self, text: bytes) -> bytes:
        """Detects the top-level form and returns the text from the first row on, or b"" if it is still blank."""
        stripped = text.lstrip(_SPACE)
        if not stripped:
            return b""
        self.is_array = stripped[:1] == b"["
        if not self.is_array and stripped[:1] != b"{":
            raise self._input_error(
                f"begins neither with an array nor with an object, but with {_excerpt(stripped)}", stripped
            )
        return stripped[1:] if self.is_array else stripped

    def _split(self, text: bytes) -> list[bytes]:
        end = text.rfind(b"\n") + 1
        if self._by_lines and (end or len(text) < _MAX_LINE_BYTES):
            rows = self._split_lines(text[:end]) if end else []
            if rows is not None:
                self._pending = text[end:]
                return rows
        rows = self._scan(text)
        self._by_lines = self._by_lines and not (end or rows or self._ended)  # else it starts a long line
        return rows

    def _split_lines(self, text: bytes) -> list[bytes] | None:
        """The fast path: parses complete lines with one row each. Returns None for any other layout."""
        body = text.strip(_SPACE)
        if not self.is_array:
            return self._split_values(body.replace(b"\n", b","))
        has_end = body == b"]" or body.endswith(b"\n]")
        if has_end:
            body = body[:-1].rstrip(_SPACE)
        has_comma = body.endswith(b",")
        wants_comma = self._last_token is _LastToken.ROW and body != b""
        if wants_comma or (has_end and (has_comma or (self._last_token is _LastToken.COMMA and not body))):
            return None
        rows = self._split_values(body.removesuffix(b","))
        if rows is None or (has_comma and not rows):
            return None
        if rows:
            self._last_token = _LastToken.COMMA if has_comma else _LastToken.ROW
        self._ended = has_end
        return rows

    def _split_values(self, body: bytes) -> list[bytes] | None:
        """Splits comma-separated JSON values. Returns None unless all are objects within the limits."""
        try:
            raws = _RAW_DECODER.decode(b"[" + body + b"]")
        except UNDECODABLE:
            return None
        rows = [bytes(raw) for raw in raws]
        limit = self._max_row_bytes
        return rows if all(row[:1] == b"{" and len(row) <= limit and not _is_too_deep(row) for row in rows) else None

    def _scan(self, text: bytes) -> list[bytes]:
        """The general path: finds rows by their braces, and leaves the rest pending."""
        rows: list[bytes] = []
        offset = 0
        for start, end in self._objects(text):
            self._check_gap(text, offset, start)
            rows.append(self._validate_row(text, start, end))
            offset = end
        rest = text[offset:]
        remainder = rest.lstrip(_SPACE + b",")
        if remainder[:1] == b"]" and self.is_array:
            self._check_gap(text, offset, len(text) - len(remainder))
            self._ended = True
            return rows + self._expect_nothing(remainder[1:])
        if remainder[:1] not in (b"", b"{"):
            raise self._input_error(f"holds something other than objects: {_excerpt(remainder)}", remainder)
        self._pending = rest
        return rows

    def _objects(self, text: bytes) -> Iterator[tuple[int, int]]:
        """Yields (start, end) of each complete top-level object."""
        depth = start = 0
        for token in _TOKENS.finditer(text):
            kind = token[0]
            if kind in b"{[":
                if depth == 0:
                    if kind == b"[":
                        raise self._input_error("holds an array where a row should be", text, token.start())
                    start = token.start()
                depth += 1
                if depth > MAX_NESTING:
                    raise self._input_error(_TOO_DEEP, text, start)
            elif kind in b"}]":
                depth -= 1
                if depth < 0:
                    return
                if depth == 0:
                    yield start, token.end()
            elif len(kind) == 1:
                return  # a string that continues in the next chunk
            elif depth == 0:
                raise self._input_error("holds a string where a row should be", text, token.start())

    def _check_gap(self, text: bytes, start: int, end: int) -> None:
        """Allows one comma after each row of an array, including the last, and otherwise only white space."""
        gap = text[start:end]
        allowed = 1 if self.is_array and self._last_token is _LastToken.ROW else 0
        if gap.count(b",") > allowed:
            raise self._input_error("has an extra comma", text, start + gap.rindex(b","))
        if gap.strip(_SPACE + b","):
            raise self._input_error("is not a list of rows", text, end - len(gap.lstrip(_SPACE + b",")))
        self._last_token = _LastToken.ROW

    def _validate_row(self, text: bytes, start: int, end: int) -> bytes:
        row = text[start:end]
        if len(row) > self._max_row_bytes:
            raise self._input_error(f"has a row of {len(row)} bytes; the limit is {self._max_row_bytes}", text, start)
        try:
            _RAW_DECODER.decode(b"[" + row + b"]")
        except UNDECODABLE as error:
            surrogate = next((escape for escape in _ESCAPES.finditer(row) if escape[1]), None)
            if surrogate is not None:
                what = (
                    f"has a row with an unpaired surrogate, {surrogate[1].decode()}, probably from truncating a string"
                )
                failure = self._input_error(what, text, start + surrogate.start(1))
                failure.hint = "Remove it, or write \\ufffd in its place."
                raise failure from error
            found = _ERROR_OFFSET.search(str(error))
            at = start + int(found[1]) - 1 if found else start
            word = _WORD.match(text, at)
            near = f" at {word[0].decode('utf-8', 'replace')!r}" if word else ""
            failure = self._input_error(
                f"has a row that is not JSON{near} ({_ERROR_OFFSET.sub('', str(error)).strip()})", text, at
            )
            if word and word[0].lstrip(b"-") in _FOREIGN_NULLS:
                failure.hint = "Write null where there is no value."
            raise failure from error
        return row

    def _expect_nothing(self, text: bytes) -> list[bytes]:
        if text.strip(_SPACE):
            rest = text.lstrip(_SPACE)
            failure = self._input_error(f"continues after its end with {_excerpt(rest)}", rest)
            if rest[:1] == b"[":
                failure.hint = "Write each row of all arrays on a line of its own: jq -c '.[]'"
            raise failure
        return []

    def _input_error(self, what: str, text: bytes | None = None, at: int = 0) -> UnfitArchive:
        """Builds an error for the offset `at` in `text`, which must be a suffix of the input so far."""
        if text is None:
            return UnfitArchive(f"The file {self._name} {what}.")
        line = self._newline_count - text.count(b"\n", at) + 1
        return UnfitArchive(f"The file {self._name} {what}: see line {line}.")


def _excerpt(text: bytes) -> str:
    """Returns the start of a text's first line, for messages."""
    line = text.splitlines()[0]
    return repr(line[:_MAX_EXCERPT_BYTES].decode("utf-8", "ignore") + ("..." if len(line) > _MAX_EXCERPT_BYTES else ""))


def _is_too_deep(row: bytes) -> bool:
    """Whether a row is nested deeper than MAX_NESTING. Most rows are too short to need a scan."""
    if len(row) <= 2 * MAX_NESTING or row.count(b"{") + row.count(b"[") <= MAX_NESTING:
        return False
    depth = 0
    for token in _TOKENS.finditer(row):
        if token[0] in b"{[":
            depth += 1
            if depth > MAX_NESTING:
                return True
        elif token[0] in b"}]":
            depth -= 1
    return False
