"""Adapts the scan rate to the source's latency, so that its other clients do not notice the scan. No I/O.

A cheap probe query is sent every few milliseconds. Probes while the scan is idle give the baseline. A probe during the
scan is late if it takes MAX_SLOWDOWN times the baseline's 99th percentile. A late probe halves the share of the maximum
rate; a timely one raises it by a factor at which it settles with LATE_SHARE of the probes late.
"""

from collections import deque
from typing import Final

MAX_SLOWDOWN: Final = 1.5
BASELINE_QUANTILE: Final = 0.99
LATE_SHARE: Final = 0.009  # the target: slightly less than the baseline's own tail
MIN_SHARE: Final = 0.01
INITIAL_SHARE: Final = 0.1
DECREASE: Final = 0.5  # after a late probe
INCREASE: Final = DECREASE ** (-LATE_SHARE / (1 - LATE_SHARE))  # after a timely probe
SLOW_START_INCREASE: Final = 1.05  # until the first late probe
NEGLIGIBLE_DELAY_S: Final = 0.0005
MAX_SAMPLES: Final = 400
MIN_SAMPLES: Final = 100  # to estimate the quantile


class LatencyThrottle:
    """`share` is the fraction of the maximum scan rate, at least MIN_SHARE."""

    def __init__(self) -> None:
        self.share = INITIAL_SHARE
        self._baseline: deque[float] = deque(maxlen=MAX_SAMPLES)
        self._late_s: float | None = None  # cached
        self._has_been_late = False

    @property
    def missing_samples(self) -> int:
        """The number of baseline samples that are still needed."""
        return max(MIN_SAMPLES - len(self._baseline), 0)

    @property
    def late_s(self) -> float:
        """The latency from which a probe counts as late."""
        if self._late_s is None:
            slow_s = sorted(self._baseline)[int(BASELINE_QUANTILE * len(self._baseline))]
            self._late_s = max(MAX_SLOWDOWN * slow_s, slow_s + NEGLIGIBLE_DELAY_S)
        return self._late_s

    def add_baseline_sample(self, latency_s: float) -> None:
        """Records the latency of a probe while the scan is idle."""
        self._baseline.append(latency_s)
        self._late_s = None

    def add_sample(self, latency_s: float) -> None:
        """Records the latency of a probe during the scan, and adjusts `share`."""
        if latency_s >= self.late_s:
            self._has_been_late = True
            self.share = max(self.share * DECREASE, MIN_SHARE)
        else:
            self.share = min(self.share * (INCREASE if self._has_been_late else SLOW_START_INCREASE), 1.0)
