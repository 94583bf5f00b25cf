"""The catch-up rate limiter: bursts and pauses, with larger bursts while the log grows."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.consensus.catch_up_limiter import ADJUST_INTERVAL_S, BURST_BYTES, MAX_MULTIPLIER, PERIOD_S, CatchUpLimiter

MESSAGE = 1 << 20


def catch_up(behind: int, growth_per_s: float, until_s: float, entry_bytes: int = 256 << 10) -> tuple[float, int]:
    """Catches up an empty member. Returns (seconds, entries still missing)."""
    pace, now, index = CatchUpLimiter(), 100.0, 0
    while now < 100.0 + until_s:
        commit = behind + int(growth_per_s * (now - 100.0))
        if index >= commit:
            return now - 100.0, 0
        wait = pace.wait_s(now)
        if wait:
            now += wait
            continue
        count = max(1, MESSAGE // entry_bytes)
        index += count
        pace.adjust(index, commit, now)
        pace.sent(count * entry_bytes, now)
        now += 0.0005  # a link of 2 GB/s
    return until_s, behind + int(growth_per_s * until_s) - index


def test_a_gigabyte_takes_less_than_a_minute_and_a_half() -> None:
    took, missing = catch_up(4 << 10, 0.0, 100.0)
    assert not missing
    assert 78 < took < 85


@given(st.floats(0, 3000), st.sampled_from([1 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20]))
def test_member_catches_up_at_any_write_rate(growth_mb_s: float, entry_bytes: int) -> None:
    """This holds up to half of the link's bandwidth of 2 GB/s."""
    growth_mb_s = min(growth_mb_s, 900.0)
    _, missing = catch_up((256 << 20) // entry_bytes, growth_mb_s * (1 << 20) / entry_bytes, 60.0, entry_bytes)
    assert not missing


def sends(pace: CatchUpLimiter, now: float, size: int = MESSAGE) -> int:
    """The number of messages that may be sent now."""
    count = 0
    while not pace.wait_s(now):
        pace.sent(size, now)
        count += 1
    return count


def test_a_burst_and_then_a_pause() -> None:
    pace = CatchUpLimiter()
    assert sends(pace, 10.0) == BURST_BYTES // MESSAGE
    assert pace.wait_s(10.1) == 10.0 + PERIOD_S - 10.1
    assert sends(pace, 10.0 + PERIOD_S) == BURST_BYTES // MESSAGE


def test_message_larger_than_burst_is_sent_whole() -> None:
    pace = CatchUpLimiter()
    assert sends(pace, 10.0, 3 * BURST_BYTES) == 1
    assert pace.wait_s(10.0) == pytest.approx(PERIOD_S)


def test_burst_size_follows_log_growth() -> None:
    pace, now, index, commit = CatchUpLimiter(), 10.0, 0, 1000

    def seconds(count: int, came: int, grew: int) -> None:
        nonlocal now, index, commit
        for _ in range(count):
            pace.adjust(index, commit, now)
            now, index, commit = now + ADJUST_INTERVAL_S, index + came, commit + grew

    seconds(4, 100, 100)
    assert pace.multiplier == 8
    assert sends(pace, now) == 8 * BURST_BYTES // MESSAGE
    seconds(20, 100, 60)
    assert pace.multiplier == MAX_MULTIPLIER
    seconds(3, 100, 40)
    assert pace.multiplier == MAX_MULTIPLIER
    seconds(8, 100, 10)
    assert pace.multiplier == 1


def test_idle_period_does_not_change_burst_size() -> None:
    pace = CatchUpLimiter()
    pace.adjust(10, 1000, 10.0)
    pace.adjust(11, 9000, 70.0)
    assert pace.multiplier == 1
    pace.adjust(2, 9000, 71.0)
    assert pace.multiplier == 1


def test_unused_burst_budget_is_not_carried_over() -> None:
    pace = CatchUpLimiter()
    pace.sent(BURST_BYTES - 1, 0.0)
    assert sends(pace, 0.1) == 1
    pace.sent(1, 5.0)
    assert sends(pace, 10.0) == BURST_BYTES // MESSAGE


@pytest.mark.parametrize(
    ("after_s", "came", "grew", "times"),
    [
        (ADJUST_INTERVAL_S, 19, 10, 8),
        (ADJUST_INTERVAL_S, 20, 10, 4),
        (ADJUST_INTERVAL_S, 40, 10, 4),
        (ADJUST_INTERVAL_S, 41, 10, 2),
        (ADJUST_INTERVAL_S, 0, 10, 8),
        (ADJUST_INTERVAL_S, -1, 10, 4),
        (ADJUST_INTERVAL_S / 2, 1, 10, 4),
        (2 * ADJUST_INTERVAL_S + PERIOD_S / 2, 1, 10, 8),
        (2 * ADJUST_INTERVAL_S + 2 * PERIOD_S, 1, 10, 4),
    ],
)
def test_target_rate_is_two_to_four_times_log_growth(after_s: float, came: int, grew: int, times: int) -> None:
    pace = CatchUpLimiter()
    pace.multiplier = 4
    pace.adjust(100, 5000, 10.0)
    pace.adjust(100 + came, 5000 + grew, 10.0 + after_s)
    assert pace.multiplier == times
