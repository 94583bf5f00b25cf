"""Paces the log or snapshot that a lagging member receives, sending in bursts with pauses between them.

The bursts double while the leader's latency holds, until no pause is left, and halve when it rises. Pacing may delay
catch-up but never prevents it: they have a minimum size, which grows until the lag shrinks.

Catch-up costs event loop time on the sender, and CPU time on the receiver, which matters if both share a machine.
Bursts disturb fewer queries than a steady stream (docs/decisions/043).
"""

from typing import Final, NamedTuple

BURST_BYTES: Final = 8 << 20
PERIOD_S: Final = 0.64
"""Gives a minimum of 12.5 MiB/s with BURST_BYTES; see docs/decisions/043-catch-up-rate-limit.md."""
ADJUST_INTERVAL_S: Final = 1.0
MAX_MULTIPLIER: Final = 128
"""The largest burst, as a multiple of BURST_BYTES: more than any link carries in a period."""
LATENCY_FACTOR: Final = 1.5
LATENCY_MARGIN_S: Final = 0.0005
"""Latency holds while its mean is at most LATENCY_FACTOR times that at the minimum rate, plus this margin."""
BASELINE_DECAY: Final = 0.1
"""How far a calmer period lowers the baseline. Compared with the calmest one, noise would look like load."""
HOLD_PERIODS: Final = 2
"""After latency has risen, the bursts do not grow for this many periods."""


class LatencyTotals(NamedTuple):
    """The number and sum of all latency samples of a server."""

    samples: int
    sum_s: float


class CatchUpLimiter:
    """The rate limiter for one member. Times are in seconds of any advancing clock."""

    def __init__(self) -> None:
        self.multiplier = 1
        """The burst size that the log's growth requires, as a multiple of BURST_BYTES."""
        self.headroom = 1
        """The burst size that the leader's latency allows, in the same unit. The larger of the two applies."""
        self._latency = LatencyTotals(0, 0.0)
        self._baseline_s = 0.0
        self._held_periods = 0
        self._was_unpaced = False
        self._left = 0
        self._next_s = 0.0
        self._adjusted_s = float("-inf")
        self._first = self._first_commit = 0

    def wait_s(self, now_s: float) -> float:
        """How long to wait before something is sent; 0.0 if it may be sent now."""
        return 0.0 if self._left > 0 else max(0.0, self._next_s - now_s)

    def sent(self, size: int, now_s: float) -> None:
        """Counts `size` bytes as sent. The last message of a burst may exceed the budget."""
        if now_s >= self._next_s:
            self._left = BURST_BYTES * max(self.multiplier, self.headroom)
            self._next_s = now_s + PERIOD_S
            self._was_unpaced = False
        elif self._left <= 0:
            self._was_unpaced = True
        self._left -= size

    def is_period_over(self, now_s: float) -> bool:
        """Whether the next `sent` begins a burst, so that `adapt` is due."""
        return now_s >= self._next_s

    def adapt(self, latency: LatencyTotals, now_s: float) -> None:
        """Adjusts the burst size to the leader's latency during the period that has ended."""
        before, self._latency = self._latency, latency
        samples = latency.samples - before.samples
        if not samples or self._was_unpaced or now_s > self._next_s + PERIOD_S:  # the effect of pacing is unknown
            self.headroom = 1
            return
        mean_s = (latency.sum_s - before.sum_s) / samples
        if self.headroom == 1:
            self._baseline_s = mean_s
        elif mean_s < self._baseline_s:
            self._baseline_s -= BASELINE_DECAY * (self._baseline_s - mean_s)
        if mean_s > LATENCY_FACTOR * self._baseline_s + LATENCY_MARGIN_S:
            self.headroom //= 2
            self._held_periods = HOLD_PERIODS
        elif self._held_periods:
            self._held_periods -= 1
        elif self._left <= 0:  # otherwise the disk or the network was the limit
            self.headroom = min(2 * self.headroom, MAX_MULTIPLIER)

    def adjust(self, index: int, commit: int, now_s: float) -> None:
        """Adjusts the burst size, given that entries up to `index` are being sent and the commit index is `commit`.

        The target is for the member to advance at least twice as fast as the log grows.
        """
        elapsed_s = now_s - self._adjusted_s
        if elapsed_s < ADJUST_INTERVAL_S:
            return
        if elapsed_s < 2 * ADJUST_INTERVAL_S + PERIOD_S and index >= self._first:
            came, grew = index - self._first, commit - self._first_commit
            if came < 2 * grew:
                self.multiplier = min(2 * self.multiplier, MAX_MULTIPLIER)
            elif came > 4 * grew:
                self.multiplier = max(1, self.multiplier // 2)
        self._first, self._first_commit, self._adjusted_s = index, commit, now_s
