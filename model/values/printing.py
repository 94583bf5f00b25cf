"""Formats data exactly as RethinkDB does in error messages, `to_json_string` and `coerce_to`.

Use this module wherever the text itself is visible to users. JSON that a driver only parses can use the faster
`datum.dumps`. RethinkDB prints with rapidjson, whose floats and escapes differ from other encoders, and whose
pretty printer drops the indentation around binaries.
"""

import math
import re
from collections.abc import Iterator
from typing import Final

import orjson

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.rethinkdb.grisu import digits_of
from rewinddb.model.values.datum_types import BINARY, MINVAL, PTYPE_KEY, Datum, Extremum
from rewinddb.model.values.json_size import CHECK_JSON_SIZE, MAX_SHOWN_BYTES, can_be_shown, check_json_size

TRUNCATE_AT: Final = 300  # bytes of a datum that fit in a message

MAX_CACHED: Final = 1 << 16
MAX_CACHED_BYTES: Final = 64  # bytes
STEP_BYTES: Final = 1024  # of numbers, between yield points
BYTES_PER_POINT: Final = 64  # with more bytes per decimal point, a text has more strings than fractions
_UNCHANGED_FRACTIONS: Final[set[bytes]] = set()  # fractions that RethinkDB writes with the same digits as orjson
_SEPARATED: Final = bytes.maketrans(b":[]{}", b",,,,,")
_NO_NUMBER: Final = bytes(set(range(256)) - set(b'0123456789.e+-:,[]{}"'))  # the bytes to delete
_LOWER_CASE_ESCAPES: Final = [f"\\u{code:04x}" for code in range(32) if code % 16 > 9]
_FRACTION: Final = re.compile(rb",(-?\d++[.e][^,]*+)")
_NO_INTEGER: Final = re.compile(rb"-?(?<!\d)\d++(?:\.\d+(?:e[+-]?\d+)?|e[+-]?\d+)")


def number_text(number: int | float) -> str:
    """A number as rapidjson writes it: plain digits for 1e-6 <= |x| < 1e21, else an exponent without `+`."""
    if type(number) is int:
        return str(number)
    if number == 0:
        return "-0.0" if math.copysign(1, number) < 0 else "0.0"
    sign = "-" if number < 0 else ""
    digits, place = digits_of(abs(number))
    point = len(digits) + place  # digits before the decimal point
    if len(digits) <= point <= 21:
        return f"{sign}{digits}{'0' * place}.0"
    if 0 < point <= 21:
        return f"{sign}{digits[:point]}.{digits[point:]}"
    if -6 < point <= 0:
        return f"{sign}0.{'0' * -point}{digits}"
    tail = f".{digits[1:]}" if len(digits) > 1 else ""
    return f"{sign}{digits[0]}{tail}e{point - 1}"


def printf_g(number: float) -> str:
    """A number as C's `%.20g` prints it, the form in most messages about numbers."""
    return f"{float(number):.20g}"


def string_text(text: str) -> str:
    """A JSON string in quotes; control characters in upper-case hexadecimal."""
    raw = orjson.dumps(text).decode()
    if "\\u00" in raw:
        raw = raw.replace("\\\\", "\0")  # so that each remaining backslash begins another escape
        for escape in _LOWER_CASE_ESCAPES:
            raw = raw.replace(escape, f"\\u{escape[2:].upper()}")
        raw = raw.replace("\0", "\\\\")
    return raw


def extremum_error(datum: Extremum) -> ReqlQueryLogicError:
    """The error for `r.minval` or `r.maxval` where JSON is required."""
    return ReqlQueryLogicError(f"Cannot convert `r.{'minval' if datum is MINVAL else 'maxval'}` to JSON.")


def json_text(datum: Datum, stored: bytes | None = None, pace: MaybeYield = never_yield) -> str:
    """Compact JSON with sorted keys, as `to_json_string` gives it. `stored` is the row's stored text, if any."""
    if datum.__class__ is float:
        return number_text(datum)
    if stored is not None:
        raw = stored
    else:
        if CHECK_JSON_SIZE.get():
            check_json_size(datum, pace)
        try:
            raw = orjson.dumps(datum, option=orjson.OPT_SORT_KEYS)
        except TypeError:
            raw = b""  # too deep for orjson, or an extremum
    if raw[:1] in (b"{", b"[") and b"\\u00" not in raw:  # control characters
        return _like_rapidjson(raw, pace).decode()
    out: list[str] = []
    _write(datum, out, pace)
    return "".join(out)


def _like_rapidjson(raw: bytes, pace: MaybeYield) -> bytes:
    """Rewrites the floats in orjson's output for an array or object with RethinkDB's digits."""
    if len(raw) > BYTES_PER_POINT * raw.count(b".") and _has_same_numbers(raw, pace):
        return raw
    parts = raw.split(b'"')
    if b'\\"' in raw:
        parts = _rejoin(parts, pace)
    gaps = parts[::2]  # the odd parts are string contents
    if len(raw) <= STEP_BYTES:
        parts[::2] = map(_GAP_CACHE.__getitem__, gaps)
    else:
        parts[::2] = [
            _GAP_CACHE[gap] if len(gap) <= MAX_CACHED_BYTES else _long_gap(gap, pace) for gap in stepwise(gaps, pace)
        ]
    return b'"'.join(parts)


def _long_gap(gap: bytes, pace: MaybeYield) -> bytes:
    """Rewrites a long run of numbers, such as an embedding, in steps that end at commas."""
    out, start = [], 0
    while start < len(gap):
        pace()
        end = gap.find(b",", start + STEP_BYTES) + 1 or len(gap)
        out.append(_GAP_CACHE[gap[start:end]])
        start = end
    return b"".join(out)


def _has_same_numbers(raw: bytes, pace: MaybeYield) -> bool:
    """Whether all fractions already have RethinkDB's digits, checked without splitting the text.

    Number-like text inside a string may cause a false negative.
    """
    found = _FRACTION.findall(raw.translate(_SEPARATED, _NO_NUMBER))
    return _UNCHANGED_FRACTIONS.issuperset(found) or all(map(_is_same, stepwise(found, pace)))


def _is_same(number: bytes) -> bool:
    if number in _UNCHANGED_FRACTIONS:
        return True
    if len(number) > MAX_CACHED_BYTES or not _NO_INTEGER.fullmatch(number) or _GAP_CACHE[number] != number:
        return False
    if len(_UNCHANGED_FRACTIONS) >= MAX_CACHED:
        _UNCHANGED_FRACTIONS.clear()
    _UNCHANGED_FRACTIONS.add(number)
    return True


class _GapCache(dict[bytes, bytes]):
    """Caches the RethinkDB formatting of the JSON text between two strings."""

    def __missing__(self, part: bytes) -> bytes:
        text = _NO_INTEGER.sub(_digits, part) if b"." in part or b"e" in part else part
        if len(part) <= MAX_CACHED_BYTES:
            if len(self) >= MAX_CACHED:
                self.clear()
            self[part] = text
        return text


_GAP_CACHE: Final = _GapCache()


def _rejoin(parts: list[bytes], pace: MaybeYield) -> list[bytes]:
    """Rejoins the parts that were split at escaped quotes."""
    out = [parts[0]]
    pieces: list[bytes] = []  # of a string with escaped quotes
    for part in stepwise(parts[1:], pace):
        if (len(part) - len(part.rstrip(b"\\"))) % 2 == 1:  # the quote after it is escaped
            pieces.append(part)
        elif pieces:
            out.append(b'"'.join([*pieces, part]))
            pieces.clear()
        else:
            out.append(part)
    return out


def _digits(found: re.Match[bytes]) -> bytes:
    """A fraction as RethinkDB writes it."""
    return number_text(float(found[0])).encode()


def _write(datum: Datum, out: list[str], pace: MaybeYield) -> None:
    kind = type(datum)
    if kind is str:
        out.append(string_text(datum))
    elif kind is list:
        out.append("[")
        for position, item in enumerate(stepwise(datum, pace)):
            if position:
                out.append(",")
            _write(item, out, pace)
        out.append("]")
    elif kind is dict:
        out.append("{")
        for position, key in enumerate(stepwise(sorted(datum), pace)):
            out.append(f",{string_text(key)}:" if position else f"{string_text(key)}:")
            _write(datum[key], out, pace)
        out.append("}")
    else:
        out.append(_scalar_text(datum))


def _scalar_text(datum: Datum) -> str:
    if datum is None:
        return "null"
    if datum is True:
        return "true"
    if datum is False:
        return "false"
    if type(datum) is Extremum:
        raise extremum_error(datum)
    return number_text(datum)


def print_datum(datum: Datum, pace: MaybeYield = never_yield) -> str:
    """`pretty_text` for error messages. Omits oversized values, since a size error cannot be raised there."""
    if can_be_shown(datum, pace):
        return pretty_text(datum, pace)
    return f"A value over size limit `{MAX_SHOWN_BYTES}` bytes."


def pretty_text(datum: Datum, pace: MaybeYield = never_yield) -> str:
    """JSON over several lines, indented with tabs, with a tab after each colon. Raises ReqlResourceLimitError."""
    kind = type(datum)
    if kind is str:
        return string_text(datum)
    if kind is not list and kind is not dict:
        return _scalar_text(datum)
    check_json_size(datum, pace)
    out: list[str] = []
    _write_pretty(datum, out, 0, pace)
    return "".join(out)


def _is_binary(datum: Datum) -> bool:
    return type(datum) is dict and datum.get(PTYPE_KEY) == BINARY


def _write_pretty(datum: Datum, out: list[str], depth: int, pace: MaybeYield) -> None:
    """Binaries are printed compactly, without the preceding line break, indent or tab."""
    kind = type(datum)
    if kind is str:
        out.append(string_text(datum))
    elif kind is list:
        indent = "\n" + "\t" * (depth + 1)
        out.append("[")
        for position, item in enumerate(stepwise(datum, pace)):
            if position:
                out.append(",")
            if not _is_binary(item):
                out.append(indent)
            _write_pretty(item, out, depth + 1, pace)
        out.append(indent[:-1] + "]" if datum else "]")
    elif kind is dict:
        if datum.get(PTYPE_KEY) == BINARY:
            _write(datum, out, pace)
            return
        indent = "\n" + "\t" * (depth + 1)
        out.append("{")
        for position, key in enumerate(stepwise(sorted(datum), pace)):
            item = datum[key]
            out.append(f"{',' if position else ''}{indent}{string_text(key)}:{'' if _is_binary(item) else chr(9)}")
            _write_pretty(item, out, depth + 1, pace)
        out.append(indent[:-1] + "}" if datum else "}")
    else:
        out.append(_scalar_text(datum))


def truncate(text: str) -> str:
    """Truncates `text` to 300 bytes, ending in `...` if it was longer."""
    if len(text) * 4 <= TRUNCATE_AT:
        return text
    raw = text.encode()
    if len(raw) <= TRUNCATE_AT:
        return text
    return raw[: TRUNCATE_AT - 3].decode(errors="ignore") + "..."


def trunc_print(datum: Datum) -> str:
    """`print_datum`, cut to 300 bytes. It does not look at the rest of a large value."""
    return truncate(print_datum(_first_values(datum, iter(range(TRUNCATE_AT // 3 + 1)))))


def _first_values(datum: Datum, budget: Iterator[int]) -> Datum:
    """Returns as many of a datum's first values as `budget` has items. Each takes at least three bytes to print."""
    if type(datum) is list:
        return [_first_values(item, budget) for item, _ in zip(datum, budget, strict=False)]
    if type(datum) is dict and not _is_binary(datum):
        return {key: _first_values(datum[key], budget) for key, _ in zip(sorted(datum), budget, strict=False)}
    return datum


def quoted_bytes(raw: bytes) -> str:
    """Bytes in quotes for a message, everything but printable ASCII escaped."""
    escapes = {34: '\\"', 92: "\\\\", 10: "\\n", 9: "\\t", 13: "\\r"}
    return '"' + "".join(escapes.get(b) or (chr(b) if 32 <= b <= 126 else f"\\x{b:02x}") for b in raw) + '"'
