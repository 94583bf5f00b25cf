"""The log's time beside simulated clocks that leap, drift and stop."""

from __future__ import annotations

import pytest

from rewinddb.model.log_clock import (
    AGREED_S,
    MAX_JUMPS,
    MS,
    SECOND,
    TOLERANCE,
    UNAGREED_S,
    LogClock,
    TimeStep,
    consensus_offset,
)

NOON_MS = 1_800_000_000_000
DAY_S = 86_400


class Machine:
    """A machine whose uptime and system clock are moved by hand. apart: how wrong its system clock is."""

    def __init__(self, apart_s: float = 0, newest_ms: int = 0) -> None:
        self.uptime, self.true, self.skew = 5 * SECOND, NOON_MS * MS, int(apart_s * SECOND)
        self.others: list[float] = []  # how wrong the clocks of other members are, in seconds
        self.steps: list[TimeStep] = []
        self.clock = LogClock(self.uptime, self.system, newest_ms)

    @property
    def system(self) -> int:
        return self.true + self.skew

    def run(self, seconds: int, drift: float = 0.0) -> None:
        """drift: how much faster the uptime runs than the true time, as a share."""
        for _ in range(seconds):
            self.true += SECOND
            self.uptime += round(SECOND * (1 + drift))
            others = [self.true + int(other * SECOND) for other in self.others]
            step = self.clock.check(self.uptime, self.system, others)
            if step is not None:
                self.steps.append(step)

    def pause(self, seconds: float) -> None:
        """The virtual machine stands still, and none of its clocks notices."""
        self.true += int(seconds * SECOND)
        self.skew -= int(seconds * SECOND)

    def boot(self, off_s: float) -> None:
        """The machine was off, and starts the server with the log that it has."""
        newest_ms = self.clock.now_ms(self.uptime)
        self.true += int(off_s * SECOND)
        self.uptime = SECOND
        self.clock = LogClock(self.uptime, self.system, newest_ms, None, self.clock.unconfirmed)

    @property
    def wrong_s(self) -> float:
        return (self.clock.now_ms(self.uptime) - self.true / MS) / 1000

    @property
    def unsure_s(self) -> float:
        return (self.clock.now_ms(self.uptime) - self.clock.retention_ms(self.uptime)) / 1000


@pytest.mark.parametrize("leap_s", [DAY_S, -600, 30 * DAY_S, -3e8, 2.5])
def test_a_leap_that_is_taken_back_is_not_followed(leap_s: float) -> None:
    machine = Machine()
    machine.skew = int(leap_s * SECOND)
    machine.run(60)
    assert machine.clock.local_skew == leap_s * SECOND and machine.wrong_s == 0
    machine.skew = 0
    machine.run(5)
    assert machine.clock.local_skew == 0 and not machine.steps and machine.wrong_s == 0


@pytest.mark.parametrize("leap_s", [2.0, -2.0, 1.0])
def test_a_leap_of_two_seconds_moves_the_time_by_milliseconds(leap_s: float) -> None:
    machine = Machine()
    machine.skew = int(leap_s * SECOND)
    machine.run(2)
    machine.skew = 0
    assert abs(machine.wrong_s) <= 0.011
    machine.run(300)
    assert machine.wrong_s == 0 and not machine.steps


def test_without_anybody_to_ask_a_leap_that_stands_is_followed_but_makes_nothing_old() -> None:
    machine = Machine()
    machine.skew = 30 * DAY_S * SECOND
    machine.run(UNAGREED_S - 5)
    assert machine.wrong_s == 0
    machine.run(10)
    [step] = machine.steps
    assert step.after_ms - step.before_ms == 30 * DAY_S * 1000 and machine.wrong_s == 30 * DAY_S
    assert machine.clock.retention_ms(machine.uptime) == machine.true // MS


def test_members_that_all_leap_for_a_moment_are_not_followed() -> None:
    machine = Machine()
    machine.others, machine.skew = [DAY_S, DAY_S], DAY_S * SECOND
    machine.run(AGREED_S - 5)
    machine.others, machine.skew = [0.0, 0.0], 0
    machine.run(UNAGREED_S)
    assert not machine.steps and machine.wrong_s == 0


@pytest.mark.slow
def test_what_all_clocks_say_for_long_is_followed_but_makes_nothing_old_for_a_day() -> None:
    machine = Machine()
    machine.others = [30.0 * DAY_S] * 2
    machine.skew = 30 * DAY_S * SECOND
    machine.run(86_000)
    assert machine.wrong_s == 30 * DAY_S and machine.clock.retention_ms(machine.uptime) == machine.true // MS
    machine.run(500)
    assert machine.clock.retention_ms(machine.uptime) == machine.system // MS


def test_a_leap_ahead_that_is_set_right_leaves_nothing_unsure() -> None:
    machine = Machine()
    for apart in (30 * DAY_S, 0):
        machine.skew = apart * SECOND
        machine.run(UNAGREED_S + 5)
    assert len(machine.steps) == 2 and machine.unsure_s == 0


@pytest.mark.slow
def test_a_machine_that_is_switched_off_each_night_does_expire_things() -> None:
    machine = Machine()
    for _ in range(30):
        machine.run(8 * 3600)
        machine.boot(16 * 3600)
    assert 0 < machine.unsure_s <= 4 * DAY_S and machine.wrong_s == 0


def test_many_leaps_ahead_are_all_unsure() -> None:
    machine = Machine()
    for _ in range(2 * MAX_JUMPS):
        machine.boot(3600)
    assert machine.unsure_s == 2 * MAX_JUMPS * 3600 and len(machine.clock.unconfirmed) <= MAX_JUMPS


def test_small_corrections_are_followed_slowly() -> None:
    machine = Machine()
    machine.skew = SECOND // 2
    machine.run(10)
    assert 0 < machine.wrong_s <= 0.05
    machine.run(200)
    assert machine.wrong_s == pytest.approx(0.5, abs=0.002)


def test_uptime_that_runs_fast_is_held_back_by_the_system_clock() -> None:
    machine = Machine()
    machine.run(5000, drift=0.0001)
    assert abs(machine.wrong_s) < 0.01


@pytest.mark.parametrize("others", [[0.0], [0.0, 0.1], [0.0, 0.2, -0.1, 5000], [0.0, 7000]])
def test_the_others_outvote_a_leader_whose_clock_leaps(others: list[float]) -> None:
    machine = Machine()
    machine.others = others
    machine.skew = 3600 * SECOND
    machine.run(2 * UNAGREED_S)
    assert abs(machine.wrong_s) < 0.3 and not machine.steps
    assert machine.clock.local_skew == pytest.approx(3600 * SECOND, abs=SECOND)


def test_a_paused_virtual_machine_is_set_right_by_the_others() -> None:
    machine = Machine()
    machine.others = [0.0, 0.0]
    machine.pause(3600)
    assert machine.wrong_s == -3600
    machine.run(AGREED_S + 1)
    assert len(machine.steps) == 1 and machine.wrong_s == 0


def test_a_machine_that_lost_its_time_goes_on_where_the_log_ends() -> None:
    machine = Machine(apart_s=-3e8, newest_ms=NOON_MS - 90_000)
    assert machine.wrong_s == -90
    machine.run(5)
    assert machine.clock.local_skew < 0 and machine.wrong_s == -90
    machine.skew = 0  # the network tells the time
    machine.run(1)
    assert machine.wrong_s == 0 and machine.steps[0].after_ms > machine.steps[0].before_ms


def test_a_start_with_a_clock_that_is_months_ahead_makes_nothing_old() -> None:
    machine = Machine(apart_s=90 * DAY_S, newest_ms=NOON_MS)
    assert machine.clock.retention_ms(machine.uptime) == NOON_MS


def test_ahead_for_a_week_and_set_right() -> None:
    machine = Machine(apart_s=7 * DAY_S)
    machine.run(10)
    machine.skew = 0
    machine.run(UNAGREED_S + 2)
    [step] = machine.steps
    assert step.before_ms - step.after_ms == 7 * DAY_S * 1000 and machine.wrong_s == 0


def test_the_time_does_not_go_back_without_a_step() -> None:
    machine, seen = Machine(), 0
    for leap_s in (0, -0.9, 0.9, -5000, 4, 0, -0.5):
        machine.skew = int(leap_s * SECOND)
        for _ in range(20):
            machine.run(1)
            now_ms = machine.clock.now_ms(machine.uptime)
            assert now_ms >= seen
            seen = now_ms
    assert not machine.steps


def test_a_follower_takes_the_leaders_time_and_goes_on_with_it() -> None:
    machine = Machine(apart_s=500)
    assert machine.clock.sync_to_leader(machine.uptime, machine.true, machine.system), "it was set"
    assert machine.wrong_s == 0 and machine.clock.local_skew == 500 * SECOND
    assert not machine.clock.sync_to_leader(machine.uptime, machine.true + SECOND, machine.system), (
        "it was only corrected"
    )
    assert machine.wrong_s == 1


def test_a_new_leader_goes_on_behind_the_newest_entry() -> None:
    machine = Machine()
    machine.clock.on_elected(machine.uptime, NOON_MS + 30_000)
    assert machine.wrong_s == 30 and machine.unsure_s == 30
    machine.run(UNAGREED_S + 5)
    assert machine.wrong_s == 0 and len(machine.steps) == 1


def test_what_most_clocks_show() -> None:
    assert consensus_offset([5e12]) is None
    assert consensus_offset([5e12, 0.0]) == 0.0
    assert consensus_offset([5e12, 9e12]) is None
    assert consensus_offset([0.0, 5e12, 5e12 + TOLERANCE / 2]) == 5e12 + TOLERANCE / 4
    assert consensus_offset([0.0, 5e12, 9e12]) == 0.0


def test_a_leap_second_is_no_leap() -> None:
    machine = Machine()
    machine.skew = -1004 * MS
    machine.run(300)
    assert not machine.steps and machine.wrong_s == pytest.approx(-1.004, abs=0.002)
