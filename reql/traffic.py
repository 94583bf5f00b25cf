"""Per-table counters of rows read and written.

Counting costs one addition per read or chunk. Rates are derived by sampling.
"""

from __future__ import annotations


class TableCounters:
    """The rows of one table that queries have read and written since the server started."""

    __slots__ = ("read", "written")

    def __init__(self) -> None:
        self.read = 0
        self.written = 0
