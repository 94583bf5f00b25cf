"""How fast a source is read: as fast as it goes while nobody else uses it, else so that others do not notice.

While others use it, it is asked for little at a time, and for the next little only once they had their turn. One part
keeps a source busy for half a millisecond, however few rows it has, so parts come PARTS_PER_S times per second at most.
`throttle` says how much less often.

One rule: the copy always goes on, and never exceeds a stated rate.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from rewinddb.migration.replication.worker.throttle import LatencyThrottle

THROTTLED_BATCH_ROWS: Final = 64  # in one answer, while others use the source
MAX_BATCHES_PER_S: Final = 100
MAX_SLEEP_S: Final = 0.05  # twenty parts per second keep a source busy for a hundredth of the time
RATE_LIMITED_BATCHES_PER_S: Final = 10  # where a rate is stated, so that the source does not work in long bursts
PROBE_INTERVAL_S: Final = 0.02
BASELINE_PROBE_INTERVAL_S: Final = 0.002
BASELINE_PROBE_RATIO: Final = 0.25  # for each one while the copy reads
LOAD_CHECK_INTERVAL_S: Final = 1.0  # for others
LOAD_CHECK_SHARE: Final = 0.05  # of the time, at most: a cluster may take seconds to tell
FIRST_LOAD_CHECK_S: Final = 0.3  # so much time has to pass to know whether there are any


class ReadPacer:
    """ask: has the source answer something cheap. settle: waits until the copy here has caught up with what was read.

    others: whether anybody else has used the source since this was asked last. It has to have been asked just before.
    None: nobody is to be spared.
    most_bytes_per_s: 0 for no limit.
    """

    def __init__(
        self,
        ask: Callable[[], None],
        settle: Callable[[], None],
        others: Callable[[], bool] | None,
        max_bytes_per_s: int,
        seconds: Callable[[], float],
        sleep: Callable[[float], None],
    ) -> None:
        self._ask = ask
        self._settle = settle
        self._others = others
        self._max_bytes_per_s = max_bytes_per_s
        self._seconds = seconds
        self._sleep = sleep
        self._throttle = LatencyThrottle()
        self._is_shared: bool | None = None  # None: nobody has looked
        self._checked_s = self._probed_s = self._worked_since_s = seconds()
        self._baseline_probes_due = 0.0  # of the quiet source
        self._next_check_s = self._checked_s + LOAD_CHECK_INTERVAL_S

    @property
    def is_throttled(self) -> bool:
        """Whether the copy is slower for the sake of the source's other clients."""
        return bool(self._is_shared)

    @property
    def max_batch_rows(self) -> int | None:
        """How many rows one answer may bring; None: as many as the source likes to send."""
        return THROTTLED_BATCH_ROWS if self._is_shared else None

    @property
    def max_batch_bytes(self) -> int | None:
        """How much one answer may bring; None: as much as the source likes to send."""
        return max(self._max_bytes_per_s // RATE_LIMITED_BATCHES_PER_S, 1) if self._max_bytes_per_s else None

    def begin(self) -> None:
        """To be called while the source does nothing for the copy, before it is asked to."""
        if self._is_shared is None and self._others is not None:
            self._sleep(max(self._checked_s + FIRST_LOAD_CHECK_S - self._seconds(), 0.0))
            self._check_load()
        if self._is_shared:
            self._probe_baseline(self._throttle.missing + int(self._baseline_probes_due))
            self._baseline_probes_due %= 1
        self._worked_since_s = self._seconds()

    def rest(self, size: int) -> None:
        """To be called after each part of so many bytes, while the source prepares the next one."""
        now_s = self._seconds()
        worked_s = now_s - self._worked_since_s
        if now_s >= self._next_check_s:
            self._check_load()
        rest_s = size / self._max_bytes_per_s - worked_s if self._max_bytes_per_s else 0.0
        if self._is_shared:
            rest_s = max(rest_s, min(1 / (MAX_BATCHES_PER_S * self._throttle.share), MAX_SLEEP_S) - worked_s)
        self._sleep_until(now_s + rest_s)
        self._worked_since_s = self._seconds()

    def _check_load(self) -> None:
        began_s = self._seconds()
        self._is_shared = self._others is not None and self._others()
        self._checked_s = self._seconds()
        self._next_check_s = self._checked_s + max(
            LOAD_CHECK_INTERVAL_S, (self._checked_s - began_s) / LOAD_CHECK_SHARE
        )

    def _sleep_until(self, ends_s: float) -> None:
        is_probing = self._is_shared and not self._throttle.missing  # else nobody knows yet what is late
        while True:
            now_s = self._seconds()
            next_s = self._probed_s + PROBE_INTERVAL_S
            if is_probing and now_s >= next_s:
                self._probed_s = now_s
                self._throttle.busy(self._probe_latency())
                self._baseline_probes_due += BASELINE_PROBE_RATIO
            elif now_s >= ends_s:
                return
            else:
                self._sleep((min(ends_s, next_s) if is_probing else ends_s) - now_s)

    def _probe_baseline(self, probes: int) -> None:
        if probes:
            self._settle()  # the copy may be on the source's machine
        for _ in range(probes):
            self._sleep(BASELINE_PROBE_INTERVAL_S)
            self._throttle.quiet(self._probe_latency())

    def _probe_latency(self) -> float:
        began_s = self._seconds()
        self._ask()
        return self._seconds() - began_s
