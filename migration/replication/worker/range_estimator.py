"""Estimates where the next key range ends, because counting rows costs the source half as much as reading them.

With evenly distributed keys, such as generated UUIDs or sequential numbers, ranges of equal row count have equal
length. Estimation starts after two consecutive measured ranges of similar length, and lasts while ranges contain about
the expected number of rows. Any key can end a range, so a bad estimate only costs time.
"""

import re
from typing import Any, Final
from uuid import UUID

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UUID_LIMIT: Final = 1 << 128
_MAX_EXACT_NUMBER: Final = 1 << 53
TOLERANCE_FACTOR: Final = 2


class RangeEstimator:
    """The estimator of one table. Keys are driver values."""

    def __init__(self) -> None:
        self._last: Any = None  # the end of the newest range
        self._length = 0
        self._is_steady = False
        self._is_disabled = False

    def guess(self, after: Any) -> Any:
        """Returns the end of the range after a key, or None if it must be measured."""
        begin = _position(after)
        if not self._is_steady or self._is_disabled or after != self._last or begin is None:
            return None
        end = begin + self._length
        if isinstance(after, str):
            if end >= _UUID_LIMIT:
                return None
            self._last = str(UUID(int=end))
        elif end > _MAX_EXACT_NUMBER:
            return None
        else:
            self._last = end
        return self._last

    def measured(self, after: Any, last: Any) -> None:
        """Records that (after, last] has the requested number of rows."""
        begin, end = _position(after), _position(last)
        is_even = begin is not None and end is not None and type(after) is type(last)
        length = end - begin if is_even and end is not None and begin is not None else 0
        self._is_steady = length > 0 and self._length / TOLERANCE_FACTOR <= length <= self._length * TOLERANCE_FACTOR
        self._last, self._length = last, length

    def read(self, rows: int, expected: int) -> None:
        """Records how many rows a range actually had."""
        if not expected / TOLERANCE_FACTOR <= rows <= expected * TOLERANCE_FACTOR:
            self._is_steady = False

    def fail(self) -> None:
        self._is_disabled = True


def _position(key: Any) -> int | None:
    """Maps a key to an integer, or to None if its type is not known to be evenly distributed."""
    if isinstance(key, int) and not isinstance(key, bool):
        return key
    return UUID(key).int if isinstance(key, str) and _UUID.fullmatch(key) else None
