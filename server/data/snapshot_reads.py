"""Data access for a query that writes while it reads: reads come from a snapshot, and writes go to the log.

Without the snapshot, the query's scans would see its own writes and might never end.
"""

from __future__ import annotations

from typing import Any

from rewinddb.server.data.ports import SnapshotRows
from rewinddb.server.data.read_only_data import DirectReads


class SnapshotReadData(DirectReads):
    """A `Data` implementation that reads rows from a snapshot and delegates everything else to the live data."""

    def __init__(self, live: Any, rows: SnapshotRows) -> None:
        super().__init__(rows)
        self._live = live
        self.index_ready = rows.index_ready
        self.close = rows.close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._live, name)
