"""Escapes invisible and control characters in user-supplied text before it reaches a terminal or a log.

A backup's name, for example, may contain line breaks that forge log lines, terminal escape sequences, or bidirectional
marks that reorder text. All printed lines must pass through this module. The escapes are JSON's, so valid JSON stays
valid.
"""

import re
from typing import Final

_INVISIBLE: Final = re.compile(
    "[\x00-\x08\x0b-\x1f\x7f-\x9f"  # control characters but tab and line feed
    "\u061c\u200b\u200e\u200f\u202a-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb"  # bidirectional and zero-width characters
    "\u2028\u2029\ud800-\udfff\U000e0000-\U000e007f]"  # line separators, surrogates, tags
)
_SHORT: Final = {"\r": "\\r"}


def escape_invisible(text: str) -> str:
    """Escapes invisible characters, except tabs and line feeds."""
    if text.isascii() and text.isprintable():
        return text
    return _INVISIBLE.sub(_escape, text)


def escape_line(text: str) -> str:
    """Like `escape_invisible`, but also escapes tabs and line feeds."""
    if text.isascii() and text.isprintable():
        return text
    return escape_invisible(text).replace("\n", "\\n").replace("\t", "\\t")


def escape_indented(text: str) -> str:
    """Like `escape_invisible`, but indents continuation lines so that they cannot pass for separate messages."""
    return escape_invisible(text).replace("\n", "\n    ")


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    if code > 0xFFFF:
        code -= 0x10000
        return f"\\u{0xD800 + (code >> 10):04x}\\u{0xDC00 + (code & 0x3FF):04x}"
    return _SHORT.get(found[0]) or f"\\u{code:04x}"
