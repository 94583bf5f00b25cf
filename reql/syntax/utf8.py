"""Decodes UTF-8, with RethinkDB's error messages for invalid input.

Strings in datums are always valid UTF-8, because bytes become text only here or in a JSON parser.
"""

from rewinddb.model.errors import ReqlQueryLogicError

_SMALLEST = {2: 0x80, 3: 0x800, 4: 0x10000}


def decode_utf8(raw: bytes) -> str:
    """Decodes `raw`, or raises ReqlQueryLogicError with the reason and position."""
    try:
        return raw.decode()
    except UnicodeDecodeError as error:
        at, reason = _first_error(raw, error.start)
        begin = raw[: min(at, 20)].decode(errors="ignore")
        raise ReqlQueryLogicError(
            f"String `{begin}` (truncated) is not a UTF-8 string; {reason} at position {at}."
        ) from None


def _first_error(raw: bytes, start: int) -> tuple[int, str]:
    """Returns (position, reason) of the error in the character at `start`.

    As in RethinkDB, the position is that of the last byte consumed as part of the character.
    """
    first = raw[start]
    length = 2 if first >> 5 == 0b110 else 3 if first >> 4 == 0b1110 else 4 if first >> 3 == 0b11110 else 0
    if not length:
        return start, "Invalid initial byte seen"
    code = first & (0x7F >> length)
    for at in range(start + 1, start + length):
        if at >= len(raw):
            return at - 1, "Expected continuation byte, saw end of string"
        if raw[at] >> 6 != 0b10:
            return at - 1, "Expected continuation byte, saw something else"
        code = code << 6 | raw[at] & 0x3F
    if code < _SMALLEST[length]:
        return at, "Overlong encoding seen"
    return at, "Non-Unicode character encoded (beyond U+10FFFF)"
