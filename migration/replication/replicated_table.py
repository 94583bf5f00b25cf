"""The in-memory state and progress of replicated tables."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.migration.replication.table_proofs import TableProofs
from rewinddb.migration.replication.worker.comparison import TableComparison
from rewinddb.migration.replication.worker.merge import TableMerge

DROP_NOTICE_S: Final = 5.0  # a feed that ended longer before its table vanished had another reason


class ComparisonResult(Struct, frozen=True):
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

    Its times follow the life of a feed. After a new feed's scan has ended at 10:00:00, `unbroken_ms` has that time.
    The first timely proof, a second later, sets `proofs.since_ms` and `since_ms`. A late proof then clears only
    `proofs.since_ms`. If the feed ends, all three are cleared, and `closed_s` tells a drop from an outage.

    Attributes:
        since_ms: Since when it is reported as in sync, or None. That outlasts a short gap in `proofs`.
        unbroken_ms: Since when the log has each single change; None until the present feed's scan is complete.
        last_change_ms: When the newest change was written.
        arrivals: Grows while its feed delivers anything.
        closed_s: When its feed ended, if that was in a proved period and no other was opened.
        is_unlisted: The source does not list it, but it may still exist.
        ended_by_drop: It became unlisted straight from a proved period.
        exists_at_source: False for a selected name that the source does not have.
        barrier: The newest barrier that its present feed has passed.
    """

    name: str
    table_id: int | None = None  # None if it cannot be replicated
    merge: TableMerge | None = None  # None while no feed is open
    feed: int = 0
    since_ms: int | None = None
    proofs: TableProofs = field(default_factory=TableProofs)
    unbroken_ms: int | None = None
    last_change_ms: int = 0
    arrivals: int = 0
    closed_s: float | None = None
    is_unlisted: bool = False
    ended_by_drop: bool = False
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

    @property
    def is_copied(self) -> bool:
        """Whether it has all that the source has delivered, so that a barrier would prove it complete."""
        return self.merge is not None and self.merge.is_in_sync

    def lose_feed(self, now_s: float) -> None:
        self.proofs.check_overdue(now_s)
        if self.merge is not None:
            self.closed_s = None if self.proofs.since_ms is None else now_s
            self.ended_by_drop &= self.closed_s is not None
        self.merge = self.comparison = self.since_ms = self.unbroken_ms = None
        self.barrier = 0
        self.proofs.lose_feed()

    def set_listed(self, is_listed: bool, now_s: float) -> None:
        if is_listed or (self.merge is not None and self.proofs.since_ms is None):
            self.ended_by_drop = False
        elif not self.is_unlisted:
            has_just_closed = self.closed_s is not None and now_s - self.closed_s <= DROP_NOTICE_S
            self.ended_by_drop = self.merge is not None or has_just_closed
        self.is_unlisted = not is_listed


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
        rows = sum(max(one.rows - one.merge.rows_checked, 0) for one in scanning.values() if one.merge is not None)
        rate = sum(map(self.rows_per_s, scanning))
        return round(rows / rate) if rate else None if rows else 0
