"""The in-memory state and progress of replicated tables."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from rewinddb.migration.replication.worker.comparison import TableComparison
from rewinddb.migration.replication.worker.merge import TableMerge


@dataclass(frozen=True, slots=True)
class ComparisonResult:
    """The result of a finished comparison.

    Attributes:
        at_ms: When it started.
        rows: The number of rows compared.
        different: The (source, local) digests by key; None for a missing row.
        is_whole: Whether all rows were compared.
    """

    at_ms: int
    rows: int
    different: Mapping[bytes, tuple[bytes | None, bytes | None]]
    is_whole: bool


@dataclass(slots=True)
class ReplicatedTable:
    """One table of the source.

    Attributes:
        since_ms: Since when it has been in sync, or None if it is not.
        last_in_sync_ms: When it was last known to be in sync.
        last_change_ms: When the newest change was received.
        lagged_ms: When a change was last written later than MAX_LAG_MS, or 0 if changes are timely again.
        exists_at_source: False for a selected name that the source does not have.
        barrier: The newest `Replicator.request_barrier` that it has passed.
    """

    name: str
    table_id: int | None = None  # None if it cannot be replicated
    merge: TableMerge | None = None  # None while no feed is open
    feed: int = 0
    since_ms: int | None = None
    last_in_sync_ms: int = 0
    last_change_ms: int = 0
    lagged_ms: int = 0
    rows: int = 0  # the source's estimate
    problem: str = ""  # about its definition
    feed_error: str = ""  # cleared when it is in sync again
    changes: int = 0
    inserts_and_deletes: int = 0
    delay_ms: int | None = None
    comparison: TableComparison | None = None  # running
    comparison_started_ms: int = 0
    compared: ComparisonResult | None = None  # until it is stored in the log
    exists_at_source: bool = True
    barrier: int = 0

    def mark_out_of_sync(self, known_ms: int) -> None:
        """`known_ms` is a time at which it was still in sync."""
        if self.since_ms is not None:
            self.last_in_sync_ms = max(self.since_ms, self.last_change_ms, known_ms)
            self.since_ms = None


WINDOW_TICKS: Final = 20  # on a slow source, a range takes several seconds


class _Counts(NamedTuple):
    changes: int
    rows_read: int


class ReplicationProgress:
    """Estimates rates and remaining times over a sliding window. Call `tick` once per second with all tables."""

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
