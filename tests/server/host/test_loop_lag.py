"""Measurement of event loop lag."""

import pytest
from twisted.internet.task import Clock

from rewinddb.server.host.loop_lag import BUSY_INTERVAL_S, IDLE_INTERVAL_S, LoopLag


class Late(Clock):
    """A fake reactor that can stall, with the CPU time of its thread."""

    cpu_time_s = 0.0

    def stall(self, seconds):
        self.rightNow += seconds
        self.cpu_time_s += seconds
        self.advance(0)

    def work(self, seconds, share):
        """Runs short iterations that use the fraction `share` of the CPU."""
        for _ in range(round(seconds / BUSY_INTERVAL_S)):
            self.cpu_time_s += BUSY_INTERVAL_S * share
            self.advance(BUSY_INTERVAL_S)

    def samples_in(self, seconds, share):
        """Returns the number of samples taken in this time."""
        seen, before = 0, list(self.getDelayedCalls())
        for _ in range(round(seconds / BUSY_INTERVAL_S)):
            self.work(BUSY_INTERVAL_S, share)
            after = list(self.getDelayedCalls())
            seen, before = seen + (after != before), after
        return seen


def test_sampling_rate_follows_utilization():
    clock = Late()
    meter = LoopLag(clock, lambda: clock.cpu_time_s)
    meter.start()
    clock.work(1, 0.02)
    assert 9 <= clock.samples_in(1, 0.02) <= 11
    clock.work(0.2, 0.6)
    assert 99 <= clock.samples_in(1, 0.6) <= 101
    clock.work(0.2, 0.02)
    assert 9 <= clock.samples_in(1, 0.02) <= 11
    meter.stop()


@pytest.mark.parametrize("into_the_rest_s", [0.0, 0.03, 0.06])
def test_stall_while_idle_is_estimated_from_cpu_time(into_the_rest_s):
    clock = Late()
    meter = LoopLag(clock, lambda: clock.cpu_time_s)
    meter.start()
    clock.work(1, 0.0)
    while clock.getDelayedCalls()[0].getTime() - clock.seconds() > IDLE_INTERVAL_S - into_the_rest_s:
        clock.work(BUSY_INTERVAL_S, 0.0)
    clock.stall(0.15)
    assert meter.longest_ms() == pytest.approx(150, abs=2)
    assert meter.long_stall_count == 1
    meter.stop()


def test_longest_stall_of_the_last_minute():
    clock = Late()
    meter = LoopLag(clock, lambda: clock.seconds())
    meter.start()
    clock.pump([BUSY_INTERVAL_S] * int(2 / BUSY_INTERVAL_S))
    assert meter.longest_ms() < 1
    clock.stall(0.3)
    clock.pump([BUSY_INTERVAL_S] * int(2 / BUSY_INTERVAL_S))
    clock.stall(0.12)
    clock.pump([BUSY_INTERVAL_S] * int(2 / BUSY_INTERVAL_S))
    assert 240 < meter.longest_ms() < 310
    clock.pump([BUSY_INTERVAL_S] * int(57 / BUSY_INTERVAL_S))
    assert 60 < meter.longest_ms() < 130
    clock.pump([BUSY_INTERVAL_S] * int(5 / BUSY_INTERVAL_S))
    assert meter.longest_ms() < 1
    assert meter.long_stall_count == 2
    meter.stop()
    assert not clock.getDelayedCalls()
