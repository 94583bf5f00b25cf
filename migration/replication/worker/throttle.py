"""How fast a source may be read, as a share of what is harmless to most, so that its other clients do not notice.

A cheap query is sent to the source every few milliseconds, as other clients send theirs. While nothing is read for the
copy, its answers show what the quiet source takes. While the copy reads, an answer is late if it takes MOST_SLOWER
times as long as a slow one of the quiet source. Each late answer halves the share. Each timely one raises it a little:
by so much that it settles where LATE_SHARE of the answers are late.

One rule: the share is at least LEAST_SHARE. Pure.
"""

from __future__ import annotations

from collections import deque
from typing import Final

MAX_SLOWDOWN: Final = 1.5
BASELINE_QUANTILE: Final = 0.99  # so many answers are faster than a slow one
LATE_SHARE: Final = 0.009  # of answers, where the copy settles: a little fewer than are slow by themselves
MIN_SHARE: Final = 0.01
INITIAL_SHARE: Final = 0.1
DECREASE: Final = 0.5  # by a late answer
INCREASE: Final = DECREASE ** (-LATE_SHARE / (1 - LATE_SHARE))  # by a timely one
SLOW_START_INCREASE: Final = 1.05  # until the first late one: nothing is known yet of what the source can bear
NEGLIGIBLE_DELAY_S: Final = 0.0005  # so much more is nothing to anybody
MAX_SAMPLES: Final = 400
MIN_SAMPLES: Final = 100  # to know a slow one


class LatencyThrottle:
    """For one source. Times that answers took are in seconds."""

    def __init__(self) -> None:
        self.share = INITIAL_SHARE
        self._quiet: deque[float] = deque(maxlen=MAX_SAMPLES)
        self._late_s: float | None = None  # from when on an answer is late; None: to be computed
        self._has_been_late = False

    @property
    def missing(self) -> int:
        """How many more answers of the quiet source are needed to begin."""
        return max(MIN_SAMPLES - len(self._quiet), 0)

    @property
    def late_s(self) -> float:
        """From when on an answer is late."""
        if self._late_s is None:
            slow_s = sorted(self._quiet)[int(BASELINE_QUANTILE * len(self._quiet))]
            self._late_s = max(MAX_SLOWDOWN * slow_s, slow_s + NEGLIGIBLE_DELAY_S)
        return self._late_s

    def quiet(self, took_s: float) -> None:
        """An answer while nothing was read for the copy."""
        self._quiet.append(took_s)
        self._late_s = None

    def busy(self, took_s: float) -> None:
        """An answer while the copy reads, or rests for a moment."""
        if took_s >= self.late_s:
            self._has_been_late = True
            self.share = max(self.share * DECREASE, MIN_SHARE)
        else:
            self.share = min(self.share * (INCREASE if self._has_been_late else SLOW_START_INCREASE), 1.0)
