"""Tracks when a replicated table is known to be complete, so that restores and undos can rely on it. Does no I/O.

A silent changefeed may mean that nothing was written, or that writes are stuck on the way. So the leader regularly
sends a barrier through each table's feed (`worker/feed_barrier`). It has a *proof* once the barrier has come back,
every key has been checked, and the rows are on disk: the log then has every write that the source acknowledged before
the request.

A proof is *timely* if it took at most TIMELY_S, or if nothing has arrived since the proof before it. Consecutive timely
proofs enclose a *proved period*. All other time is a *gap*:

    timely    timely    timely      late      timely    timely
       ├── proved period ──┤        gap          ├── proved period ──►
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

TIMELY_S: Final = 2.0
MAX_OVERDUE_S: Final = 10.0  # without a timely proof for this long, a table is reported as out of sync
MIN_AGE_S: Final = 1.5  # every second tick
PROOFS_PER_TICK: Final = 6  # each costs the source a few milliseconds
ACTIVE_WEIGHT: Final = 8  # a table that receives changes is proved this much more often than a silent one
KEPT_PERIODS: Final = 8


@dataclass(slots=True)
class TableProofs:
    """The pending requests and the proved periods of one table.

    Times in seconds are monotonic, and those in milliseconds are the log's.

    Attributes:
        number: The newest barrier that has become a proof, timely or not.
        since_ms: The start of the present proved period; None in a gap.
        proved_ms, proved_index: When the last timely proof was complete, and the applied entry then.
        gap_starts: The start of the gap after each recent period, by the period's start.
        is_active: Whether anything has arrived since the last proof.
        requested_s: The time of the last request.
    """

    number: int = 0
    since_ms: int | None = None
    proved_ms: int = 0
    proved_index: int = 0
    gap_starts: dict[int, int] = field(default_factory=dict)
    is_active: bool = False
    requested_s: float = 0.0
    _pending: dict[int, float] = field(default_factory=dict)  # the time of each unanswered request, oldest first
    _late_s: float | None = None  # that of the first late proof since the last timely one

    @property
    def is_pending(self) -> bool:
        return bool(self._pending)

    def request(self, number: int, now_s: float) -> None:
        self._pending[number] = self.requested_s = now_s

    def complete(self, number: int, now_s: float, now_ms: int, log_index: int) -> bool:
        """Records that the barriers up to `number` have become a proof. Returns whether it is timely."""
        answered = [self._pending.pop(one) for one in list(self._pending) if one <= number]
        if not answered:
            return False
        is_timely = now_s - answered[0] <= TIMELY_S or not self.is_active
        self.number, self.is_active = number, False
        if is_timely:
            self.since_ms = now_ms if self.since_ms is None else self.since_ms
            self.proved_ms, self.proved_index, self._late_s = now_ms, log_index, None
        else:
            self._late_s = answered[0] if self._late_s is None else self._late_s
            self.open_gap()
        return is_timely

    def check_overdue(self, now_s: float) -> bool:
        """Opens a gap if the pending proof can no longer be timely. Returns whether the table is out of sync."""
        oldest_s = next(iter(self._pending.values()), now_s)
        is_overdue = now_s - (oldest_s if self._late_s is None else self._late_s) > MAX_OVERDUE_S
        if is_overdue or (self.is_active and now_s - oldest_s > TIMELY_S):
            self.open_gap()
        return is_overdue

    def open_gap(self, is_period_wrong: bool = False) -> None:
        """Ends the proved period after its last proof. With `is_period_wrong`, the whole period becomes a gap."""
        if self.since_ms is not None:
            self.gap_starts[self.since_ms] = self.since_ms if is_period_wrong else self.proved_ms + 1
            self.gap_starts = dict(list(self.gap_starts.items())[-KEPT_PERIODS:])
            self.since_ms = None

    def lose_feed(self) -> None:
        """Opens a gap because the changefeed has ended, and forgets the barriers that can no longer come back."""
        self.open_gap()
        self._pending.clear()
        self._late_s = None


def due_proofs(tables: Mapping[str, TableProofs], now_s: float) -> list[str]:
    """Chooses the tables to prove in this tick: those that have waited longest, with priority for active ones."""
    urgency = {
        key: age_s * (ACTIVE_WEIGHT if proofs.is_active or proofs.since_ms is None else 1)
        for key, proofs in tables.items()
        if not proofs.is_pending and (age_s := now_s - proofs.requested_s) >= MIN_AGE_S
    }
    return sorted(urgency, key=urgency.__getitem__, reverse=True)[:PROOFS_PER_TICK]
