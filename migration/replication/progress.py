"""Estimates the change rate, scan rate and remaining time of replicated tables over a sliding window."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from rewinddb.migration.replication.replicated_table import ReplicatedTable

WINDOW_TICKS: Final = 20  # on a slow source, a range takes several seconds


class _Counts(NamedTuple):
    changes: int
    rows_read: int


class ReplicationProgress:
    """Call `tick` once per second with all tables."""

    def __init__(self) -> None:
        self._counts: dict[str, deque[_Counts]] = {}

    def tick(self, tables: Mapping[str, ReplicatedTable]) -> None:
        for key in self._counts.keys() - tables.keys():
            del self._counts[key]
        for key, table in tables.items():
            counts = _Counts(table.changes, 0 if table.merge is None else table.merge.rows_checked)
            samples = self._counts.setdefault(key, deque(maxlen=WINDOW_TICKS))
            if samples and counts.rows_read < samples[-1].rows_read:  # the scan has restarted
                samples.clear()
            samples.append(counts)

    def changes_per_s(self, key: str) -> int:
        """The number of changes in the last second."""
        samples = self._counts.get(key) or deque[_Counts]()
        return samples[-1].changes - samples[-2].changes if len(samples) > 1 else 0

    def rows_per_s(self, key: str) -> int:
        """The rate at which rows are read or compared."""
        samples = self._counts.get(key) or deque[_Counts]()
        return round((samples[-1].rows_read - samples[0].rows_read) / (len(samples) - 1)) if len(samples) > 1 else 0

    def remaining_s(self, tables: Mapping[str, ReplicatedTable]) -> int | None:
        """The time until these tables are scanned at the current rate, or None if there is no rate yet."""
        scanning = {key: table for key, table in tables.items() if table.merge is not None and table.since_ms is None}
        rows = sum(
            max(table.rows - table.merge.rows_checked, 0) for table in scanning.values() if table.merge is not None
        )
        rate = sum(map(self.rows_per_s, scanning))
        return round(rows / rate) if rate else None if rows else 0
