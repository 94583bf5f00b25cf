"""Rate-limits log catch-up of a lagging member, sending in bursts with pauses between them.

Pacing may delay catch-up but never prevents it: if the log grows so fast that the lag does not shrink, the bursts grow
until it does.

Catch-up costs event loop time on the sender, and CPU time on the receiver, which matters if both share a machine.
Bursts disturb fewer queries than a steady stream (docs/decisions/043).
"""

from __future__ import annotations

from typing import Final

BURST_BYTES: Final = 8 << 20
PERIOD_S: Final = 0.64
"""Gives 12.5 MiB/s with BURST_BYTES; see docs/decisions/043-catch-up-rate-limit.md."""
ADJUST_INTERVAL_S: Final = 1.0
MAX_MULTIPLIER: Final = 128
"""The largest burst, as a multiple of BURST_BYTES: more than any link carries in a period."""


class CatchUpLimiter:
    """The rate limiter for one member. Times are in seconds of any advancing clock."""

    __slots__ = ("_adjusted_s", "_first", "_first_commit", "_left", "_next_s", "multiplier")

    def __init__(self) -> None:
        self.multiplier = 1
        """The current burst size, as a multiple of BURST_BYTES."""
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
            self._left = BURST_BYTES * self.multiplier
            self._next_s = now_s + PERIOD_S
        self._left -= size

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
