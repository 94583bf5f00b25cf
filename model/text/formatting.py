"""Formats counts, sizes, durations and times for messages, and parses durations."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

_SIZE_UNITS: Final = ("B", "KB", "MB", "GB", "TB", "PB")
_DURATION_UNITS_S: Final = (("day", 86_400), ("hour", 3600), ("minute", 60), ("second", 1))
_DURATION_SUFFIXES_MS: Final = {"s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 604_800_000}
_DURATION_PART: Final = re.compile(r"(\d{1,20})([smhdw])")


def plural(count: int, singular: str, plural_form: str = "", *, grouped: bool = False) -> str:
    """Formats a count with its noun: `1 row`, `2 rows`.

    Args:
        plural_form: needed where it is not the singular with an `s`.
        grouped: separate thousands with commas. Not for lines that scripts parse.
    """
    number = f"{count:,}" if grouped else str(count)
    return f"{number} {singular if count == 1 else plural_form or singular + 's'}"


def format_size(size_bytes: float) -> str:
    """Formats a size in decimal units: `512 B`, `12.3 MB`."""
    unit = 0
    while round(size_bytes, 1) >= 1000 and unit < len(_SIZE_UNITS) - 1:
        size_bytes /= 1000
        unit += 1
    return f"{size_bytes:.{1 if unit else 0}f} {_SIZE_UNITS[unit]}"


def format_duration(seconds: float, *, nearest: bool = False) -> str:
    """Formats a duration in the largest unit of which it has at least two: `47 hours`, `2 days`.

    The count is rounded down, so that it never overstates, unless `nearest` is set.
    """
    unit, unit_s = next((unit for unit in _DURATION_UNITS_S if seconds >= 2 * unit[1]), _DURATION_UNITS_S[-1])
    count = max(seconds, 0) / unit_s
    return plural(round(count) if nearest else int(count), unit)


def parse_duration_ms(text: str) -> int | None:
    """Parses a duration such as `90s`, `1h30m` or `2w`. Returns None for any other text."""
    parts = _DURATION_PART.findall(text)
    if not parts or "".join(number + suffix for number, suffix in parts) != text:
        return None
    return sum(int(number) * _DURATION_SUFFIXES_MS[suffix] for number, suffix in parts)


def format_time(time_ms: float) -> str:
    """Formats a Unix time as ISO 8601 in UTC, with milliseconds."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def format_positions(positions: Sequence[int], most: int = 10) -> str:
    """Names items of a request by their positions, counting from 1, where a job's row must not hold their values."""
    shown = ", ".join(str(at + 1) for at in positions[:most])
    return f"number {shown}{', ...' if len(positions) > most else ''} of the request"
