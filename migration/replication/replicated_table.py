"""The in-memory replication state of one table."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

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
