"""The catch-up rate limiter: bursts and pauses, with larger bursts while the log grows."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.consensus.catch_up_limiter import (
    ADJUST_INTERVAL_S,
    BURST_BYTES,
    MAX_MULTIPLIER,
    PERIOD_S,
    CatchUpLimiter,
    LatencyTotals,
)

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


@pytest.mark.slow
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


def bursts(periods: int, latency_ms: Callable[[int, int], float | None], link_bursts: int = 1000) -> list[int]:
    """The size of each burst, in BURST_BYTES. `latency_ms` gets a period's number and size; None gives no sample."""
    pace, totals, sizes = CatchUpLimiter(), LatencyTotals(0, 0.0), []
    for period in range(periods):
        now = 100.0 + period * PERIOD_S * 1.01
        assert pace.is_period_over(now)
        pace.adapt(totals, now)
        size = 0
        while size < link_bursts and not pace.wait_s(now):
            pace.sent(BURST_BYTES, now)
            size += 1
        sizes.append(size)
        if (mean_ms := latency_ms(period, size)) is not None:
            totals = LatencyTotals(totals.samples + 10, totals.sum_s + 10 * mean_ms / 1000)
    return sizes


@pytest.mark.parametrize("latency_ms", [0.1, 50])
def test_bursts_double_while_latency_holds_however_high_it_is(latency_ms: float) -> None:
    assert bursts(9, lambda period, size: latency_ms) == [1, 2, 4, 8, 16, 32, 64, MAX_MULTIPLIER, MAX_MULTIPLIER]


def test_bursts_stay_mostly_below_the_size_that_raises_latency() -> None:
    assert bursts(13, lambda period, size: 1 if size <= 4 else 5) == [1, 2, 4, 8, 4, 4, 4, 8, 4, 4, 4, 8, 4]


def test_gradual_rise_of_latency_does_not_move_the_baseline() -> None:
    assert max(bursts(50, lambda period, size: 1 + size / 10)) == 16


def test_lasting_rise_of_client_load_becomes_the_new_baseline() -> None:
    sizes = bursts(13, lambda period, size: 1 if period < 3 else 20)
    assert sizes == [1, 2, 4, 8, 4, 2, 1, 1, 1, 2, 4, 8, 16]


def test_one_calm_period_does_not_make_the_usual_latency_look_high() -> None:
    assert bursts(6, lambda period, size: 0.1 if period == 1 else 2) == [1, 2, 4, 8, 16, 32]


def test_lasting_fall_of_client_load_lowers_the_baseline() -> None:
    sizes = bursts(42, lambda period, size: 20 if period == 0 else 1 if period < 40 else 5)
    assert sizes[-2:] == [MAX_MULTIPLIER, MAX_MULTIPLIER // 2]


def test_bursts_do_not_outgrow_the_link() -> None:
    sizes = bursts(12, lambda period, size: 1 if period < 10 else 20, link_bursts=3)
    assert sizes[-2:] == [3, 2]


def test_stalled_leader_sends_the_minimum() -> None:
    assert bursts(6, lambda period, size: 1 if period < 3 else None) == [1, 2, 4, 8, 1, 1]


@pytest.mark.parametrize("cause", ["unpaced", "idle"])
def test_latency_is_learned_again_after_a_period_without_pacing(cause: str) -> None:
    pace = CatchUpLimiter()
    sends(pace, 10.0)
    pace.adapt(LatencyTotals(1, 0.001), 10.0 + PERIOD_S)
    assert sends(pace, 10.0 + PERIOD_S, BURST_BYTES) == 2
    if cause == "unpaced":
        pace.sent(1, 10.0 + PERIOD_S)
    now = 10.0 + (2.1 if cause == "unpaced" else 3.1) * PERIOD_S
    pace.adapt(LatencyTotals(2, 0.002), now)
    assert sends(pace, now, BURST_BYTES) == 1
