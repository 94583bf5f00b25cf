"""The BINARY pseudo-type: `{"$reql_type$": "BINARY", "data": base64}`.

Invariant: `data` is normalized to RethinkDB's form (padded, in CRLF-separated lines of 76 characters), so equal bytes
have equal text.
"""

import binascii
import re
import string
from typing import Any, Final

from rewinddb.model.errors import ReqlQueryLogicError
from rewinddb.model.values.datum_types import BINARY, PTYPE_KEY, expect

_SPACE: Final = b"\r\n \t"
_LETTERS: Final = (string.ascii_letters + string.digits + "+/").encode()
_ILLEGAL: Final = re.compile(r"[^A-Za-z0-9+/\r\n \t]")
_LINE: Final = 76


def encode_base64(raw: bytes) -> str:
    """Base64 in lines of 76 characters."""
    return _in_lines(binascii.b2a_base64(raw, newline=False))


def _in_lines(letters: bytes) -> str:
    text = letters.decode()
    return text if len(text) <= _LINE else "\r\n".join(text[at : at + _LINE] for at in range(0, len(text), _LINE))


def _padded(text: str) -> bytes:
    """Strips whitespace from base64 text and adds any missing padding. Raises ReqlQueryLogicError.

    The input can be many megabytes, so all per-character work must run in C.
    """
    before, _, after = text.partition("=")
    letters = before.encode("ascii", "replace").translate(None, _SPACE)
    if letters.translate(None, _LETTERS) and (illegal := _ILLEGAL.search(before)):
        raise ReqlQueryLogicError(f"Invalid base64 character found: '{illegal[0]}'.")
    if len(letters) % 4 == 1:
        raise ReqlQueryLogicError("Invalid base64 length: 1 character remaining, cannot decode a full byte.")
    if after.strip("=\r\n \t"):
        raise ReqlQueryLogicError("Invalid base64 format, data found after padding character '='.")
    return letters + b"=" * (-len(letters) % 4)


def make_binary(raw: bytes) -> dict[str, Any]:
    return {PTYPE_KEY: BINARY, "data": encode_base64(raw)}


def binary_bytes(datum: dict[str, Any]) -> bytes:
    """The bytes of a (validated) binary datum."""
    return binascii.a2b_base64(datum["data"])


def binary_size(datum: dict[str, Any]) -> int:
    """The number of bytes of a (validated) binary datum, which follows from the length of its normalized text."""
    text: str = datum["data"]
    line_breaks = len(text) // (_LINE + 2)
    return (len(text) - 2 * line_breaks) // 4 * 3 - text.count("=", -2)


def validated(datum: dict[str, Any]) -> dict[str, Any]:
    """Returns the normalized binary. Raises ReqlQueryLogicError if its fields are invalid."""
    letters: bytes | None = None
    for key in sorted(datum):
        if key == PTYPE_KEY:
            continue
        if key != "data":
            raise ReqlQueryLogicError(f"Invalid binary pseudotype: illegal `{key}` key.")
        expect(datum["data"], "STRING")
        letters = _padded(datum["data"])
    if letters is None:
        raise ReqlQueryLogicError("Invalid binary pseudotype: lacking `data` key.")
    end = binascii.b2a_base64(binascii.a2b_base64(letters[-4:]), newline=False)  # clear unused trailing bits
    return {PTYPE_KEY: BINARY, "data": _in_lines(letters[:-4] + end)}
