"""Counts the elections that a member has seen, for the metrics and for the warning about repeated ones."""

from collections import deque
from typing import Final

from rewinddb.model.clocks import MonotonicClock

WINDOW_S: Final = 300
MAX_ELECTIONS: Final = 5  # within WINDOW_S


class ElectionCounter:
    """Counts each new leader after the first that this process has known.

    Attributes:
        transfers: The leaders that took over by a transfer, as in a rolling restart.
        failovers: All others. Each has interrupted the writes.
    """

    def __init__(self, seconds: MonotonicClock) -> None:
        self.transfers = self.failovers = 0
        self._seconds = seconds
        self._raft_term: int | None = None
        self._failovers_s: deque[float] = deque(maxlen=1000)

    def on_leader(self, raft_term: int, is_transfer: bool) -> None:
        """Call whenever a leader becomes known."""
        before, self._raft_term = self._raft_term, raft_term
        if before is None or before == raft_term:
            return
        if is_transfer:
            self.transfers += 1
        else:
            self.failovers += 1
            self._failovers_s.append(self._seconds())

    def recent(self) -> int:
        """The failovers of the last WINDOW_S seconds."""
        while self._failovers_s and self._failovers_s[0] < self._seconds() - WINDOW_S:
            self._failovers_s.popleft()
        return len(self._failovers_s)
