"""Data access for a query that writes while it reads: reads come from a snapshot, and writes go to the log.

Without the snapshot, the query's scans would see its own writes and might never end.
"""

from __future__ import annotations

from typing import Any

from rewinddb.server.data.ports import SnapshotRows


class SnapshotReadData:
    """A `Data` implementation that reads rows from a snapshot and delegates everything else to the live data."""

    def __init__(self, live: Any, rows: SnapshotRows) -> None:
        self._live = live
        self.get = rows.get
        self.get_many = rows.get_many
        self.scan_rows = rows.scan_rows
        self.scan_index_chunk = rows.scan_index_chunk
        self.scan_index_rows = rows.scan_index_rows
        self.count = rows.count
        self.index_ready = rows.index_ready
        self.index_progress = rows.index_progress
        self.close = rows.close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._live, name)

    def prepare_read(self, read_mode: str) -> None:
        """Does nothing: the read was prepared when the snapshot was taken."""

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        return True

    def can_read(self, log_index: int) -> bool:
        return True
