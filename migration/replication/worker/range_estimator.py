"""Where the next range of keys ends, without asking the source: to count rows costs it half as much as to read them.

Where keys are evenly spread, as generated UUIDs and numbers in a row are, ranges with equally many rows are equally
long. A guess is made once two measured ranges in a row were of about the same length, and as long as the ranges hold
about as many rows as were expected. Pure.

One rule: any key may end a range, so a bad guess costs time and nothing else.
"""

from __future__ import annotations

import re
from typing import Any, Final
from uuid import UUID

_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_UUID_LIMIT: Final = 1 << 128
_MAX_EXACT_NUMBER: Final = 1 << 53  # larger ones are not exact
TOLERANCE_FACTOR: Final = 2  # so much more or less is about the same


class RangeEstimator:
    """Of one table. Keys are as the driver gives them."""

    def __init__(self) -> None:
        self._last: Any = None  # the key that ends the newest range
        self._length = 0
        self._is_steady = False
        self._is_hopeless = False

    def guess(self, after: Any) -> Any:
        """The key that ends the range after another one; None if that has to be measured."""
        begin = _position(after)
        if not self._is_steady or self._is_hopeless or after != self._last or begin is None:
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
        """A range with the wanted number of rows goes from `after` to `last`."""
        begin, end = _position(after), _position(last)
        is_even = begin is not None and end is not None and type(after) is type(last)
        length = end - begin if is_even and end is not None and begin is not None else 0
        self._is_steady = length > 0 and self._length / TOLERANCE_FACTOR <= length <= self._length * TOLERANCE_FACTOR
        self._last, self._length = last, length

    def read(self, rows: int, wanted: int) -> None:
        """A range turned out to hold so many rows."""
        if not wanted / TOLERANCE_FACTOR <= rows <= wanted * TOLERANCE_FACTOR:
            self._is_steady = False

    def fail(self) -> None:
        """A range could not be read: from now on all are measured."""
        self._is_hopeless = True


def _position(key: Any) -> int | None:
    """Where a key is among its like; None for keys that are not known to be evenly spread."""
    if isinstance(key, int) and not isinstance(key, bool):
        return key
    return UUID(key).int if isinstance(key, str) and _UUID.fullmatch(key) else None
