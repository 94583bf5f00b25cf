"""Paces the scan of the source: at full speed while it is idle, and unnoticeably while other clients use it.

A source that is in use is read in small batches. Each occupies it for half a millisecond however few rows it has, so
there are at most MAX_BATCHES_PER_S, scaled down by `LatencyThrottle`. The scan always progresses, and never exceeds a
configured rate.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from rewinddb.migration.replication.worker.throttle import LatencyThrottle
from rewinddb.model.clocks import MonotonicClock

THROTTLED_BATCH_ROWS: Final = 64
MAX_BATCHES_PER_S: Final = 100
MAX_SLEEP_S: Final = 0.05  # twenty batches per second occupy the source for 1% of the time
RATE_LIMITED_BATCHES_PER_S: Final = 10  # avoids long bursts
PROBE_INTERVAL_S: Final = 0.02
BASELINE_PROBE_INTERVAL_S: Final = 0.002
BASELINE_PROBE_RATIO: Final = 0.25  # baseline probes per probe under load
LOAD_CHECK_INTERVAL_S: Final = 1.0
LOAD_CHECK_SHARE: Final = 0.05  # the maximum share of time for load checks, which can take seconds on a cluster
FIRST_LOAD_CHECK_S: Final = 0.3  # the minimum sampling period


@dataclass(eq=False, repr=False)
class ReadPacer:
    """Sleeps between batches.

    Args:
        probe: Runs a cheap query on the source.
        wait_for_server: Waits until the server has processed what has been read.
        has_foreign_load: Whether other clients have used the source since its previous call, which must have been just
            before. None disables throttling.
        max_bytes_per_s: The rate limit, or 0 for none.
        sleep: Blocks for a number of seconds.
    """

    probe: Callable[[], None]
    wait_for_server: Callable[[], None]
    has_foreign_load: Callable[[], bool] | None
    max_bytes_per_s: int
    seconds: MonotonicClock
    sleep: Callable[[float], None]

    def __post_init__(self) -> None:
        self._throttle = LatencyThrottle()
        self._is_shared: bool | None = None  # None until the first load check
        self._checked_s = self._probed_s = self._worked_since_s = self.seconds()
        self._baseline_probes_due = 0.0
        self._is_full_speed = False
        self._next_check_s = self._checked_s + LOAD_CHECK_INTERVAL_S

    @property
    def is_throttled(self) -> bool:
        """Whether the scan is slowed down for the source's other clients."""
        return bool(self._is_shared)

    @property
    def max_batch_rows(self) -> int | None:
        """The row limit of a batch, or None for the source's default."""
        return THROTTLED_BATCH_ROWS if self._is_shared else None

    @property
    def max_batch_bytes(self) -> int | None:
        """The size limit of a batch, or None for the source's default."""
        return max(self.max_bytes_per_s // RATE_LIMITED_BATCHES_PER_S, 1) if self.max_bytes_per_s else None

    def begin(self, full_speed: bool = False) -> None:
        """Call before each read, while the scan puts no load on the source. `full_speed` leaves only the rate limit."""
        self._is_full_speed = full_speed
        if full_speed:
            self._is_shared = None
        elif self._is_shared is None and self.has_foreign_load is not None:
            self.sleep(max(self._checked_s + FIRST_LOAD_CHECK_S - self.seconds(), 0.0))
            self._check_load()
        if self._is_shared:
            self._probe_baseline(self._throttle.missing_samples + int(self._baseline_probes_due))
            self._baseline_probes_due %= 1
        self._worked_since_s = self.seconds()

    def after_batch(self, size: int) -> None:
        """Call after each batch of `size` bytes, while the source prepares the next one."""
        now_s = self.seconds()
        worked_s = now_s - self._worked_since_s
        if now_s >= self._next_check_s and not self._is_full_speed:
            self._check_load()
        sleep_s = size / self.max_bytes_per_s - worked_s if self.max_bytes_per_s else 0.0
        if self._is_shared:
            sleep_s = max(sleep_s, min(1 / (MAX_BATCHES_PER_S * self._throttle.share), MAX_SLEEP_S) - worked_s)
        self._sleep_until(now_s + sleep_s)
        self._worked_since_s = self.seconds()

    def _check_load(self) -> None:
        began_s = self.seconds()
        self._is_shared = self.has_foreign_load is not None and self.has_foreign_load()
        self._checked_s = self.seconds()
        self._next_check_s = self._checked_s + max(
            LOAD_CHECK_INTERVAL_S, (self._checked_s - began_s) / LOAD_CHECK_SHARE
        )

    def _sleep_until(self, ends_s: float) -> None:
        is_probing = self._is_shared and not self._throttle.missing_samples  # otherwise there is no baseline yet
        while True:
            now_s = self.seconds()
            next_s = self._probed_s + PROBE_INTERVAL_S
            if is_probing and now_s >= next_s:
                self._probed_s = now_s
                self._throttle.add_sample(self._probe_latency())
                self._baseline_probes_due += BASELINE_PROBE_RATIO
            elif now_s >= ends_s:
                return
            else:
                self.sleep((min(ends_s, next_s) if is_probing else ends_s) - now_s)

    def _probe_baseline(self, probes: int) -> None:
        if probes:
            self.wait_for_server()  # this server may share a machine with the source
        for _ in range(probes):
            self.sleep(BASELINE_PROBE_INTERVAL_S)
            self._throttle.add_baseline_sample(self._probe_latency())

    def _probe_latency(self) -> float:
        began_s = self.seconds()
        self.probe()
        return self.seconds() - began_s
