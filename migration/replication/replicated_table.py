"""What is known of one table that is followed.

One rule: it is in step or it was last in step at a time that is known.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from rewinddb.migration.replication.worker.comparison import TableComparison
from rewinddb.migration.replication.worker.merge import TableMerge


@dataclass(frozen=True, slots=True)
class ComparisonResult:
    """A comparison that is over. different: keys with (there, here), digests or None. is_whole: of all rows."""

    at_ms: int
    rows: int
    different: Mapping[bytes, tuple[bytes | None, bytes | None]]
    is_whole: bool


@dataclass(slots=True)
class ReplicatedTable:
    """One table of the source and how far its copy is.

    since_ms: since when it is in step; None: it is not. lost_ms: when it was last known to be. heard_ms: of a change.
    is_there: whether the source has it; else it is only a name that was asked for.
    late_ms: when the last change was written that had waited for too long; 0 once they are written in time again.
    proof: the last `Follower.prove` after which all that the source had is here.
    """

    name: str
    table_id: int | None = None  # None: it cannot be followed
    merge: TableMerge | None = None  # None: there is no feed
    feed: int = 0
    since_ms: int | None = None
    last_in_sync_ms: int = 0
    last_change_ms: int = 0
    lagged_ms: int = 0
    rows: int = 0  # at the source, about
    problem: str = ""  # with the table as it is
    feed_error: str = ""  # with its feed, until it is in step again
    changes: int = 0
    delay_ms: int | None = None
    comparison: TableComparison | None = None  # that is under way
    comparison_started_ms: int = 0  # when that began
    compared: ComparisonResult | None = None  # until it is kept
    exists_at_source: bool = True
    barrier: int = 0

    def mark_out_of_sync(self, known_ms: int) -> None:
        """It is not in step any more; at `known_ms` it still was."""
        if self.since_ms is not None:
            self.last_in_sync_ms = max(self.since_ms, self.last_change_ms, known_ms)
            self.since_ms = None
