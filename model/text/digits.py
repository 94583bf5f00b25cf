"""Parses whole numbers that users type.

`str.isdigit` accepts characters such as `²`, and `int` rejects them and texts of over 4,300 digits, with a ValueError.
"""

from typing import Final

MAX_DIGITS: Final = 20


def parse_digits(text: str) -> int | None:
    """Returns the number, or None unless the text consists of at most `MAX_DIGITS` decimal digits."""
    return int(text) if text.isdecimal() and len(text) <= MAX_DIGITS else None


def parse_port(text: str) -> int | None:
    """Returns a port from 1 to 65535, or None."""
    port = parse_digits(text)
    return port if port and port < 1 << 16 else None
