"""The log clock against simulated clocks that jump, drift and stop."""

import pytest

from rewinddb.server.host.log_clock import (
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
    """A machine with manually advanced uptime and system clock. The system clock may have an error."""

    def __init__(self, apart_s: float = 0, newest_ms: int = 0) -> None:
        self.uptime, self.true, self.skew = 5 * SECOND, NOON_MS * MS, int(apart_s * SECOND)
        self.others: list[float] = []  # the other members' clock errors, in seconds
        self.steps: list[TimeStep] = []
        self.clock = LogClock(self.uptime, self.system, newest_ms)

    @property
    def system(self) -> int:
        return self.true + self.skew

    def run(self, seconds: int, drift: float = 0.0) -> None:
        """`drift` is the fraction by which uptime runs faster than true time."""
        for _ in range(seconds):
            self.true += SECOND
            self.uptime += round(SECOND * (1 + drift))
            others = [self.true + int(other * SECOND) for other in self.others]
            step = self.clock.check(self.uptime, self.system, others)
            if step is not None:
                self.steps.append(step)

    def pause(self, seconds: float) -> None:
        """Pauses the virtual machine, which stops all its clocks."""
        self.true += int(seconds * SECOND)
        self.skew -= int(seconds * SECOND)

    def boot(self, off_s: float) -> None:
        """Reboots the machine and restarts the server with its log."""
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


@pytest.mark.parametrize("jump_s", [DAY_S, -600, 30 * DAY_S, -3e8, 2.5])
def test_reverted_jump_is_ignored(jump_s: float) -> None:
    machine = Machine()
    machine.skew = int(jump_s * SECOND)
    machine.run(60)
    assert machine.clock.local_skew == jump_s * SECOND and machine.wrong_s == 0
    machine.skew = 0
    machine.run(5)
    assert machine.clock.local_skew == 0 and not machine.steps and machine.wrong_s == 0


@pytest.mark.parametrize("jump_s", [2.0, -2.0, 1.0])
def test_two_second_jump_is_slewed(jump_s: float) -> None:
    machine = Machine()
    machine.skew = int(jump_s * SECOND)
    machine.run(2)
    machine.skew = 0
    assert abs(machine.wrong_s) <= 0.011
    machine.run(300)
    assert machine.wrong_s == 0 and not machine.steps


def test_persistent_jump_is_followed_but_expires_nothing() -> None:
    machine = Machine()
    machine.skew = 30 * DAY_S * SECOND
    machine.run(UNAGREED_S - 5)
    assert machine.wrong_s == 0
    machine.run(10)
    [step] = machine.steps
    assert step.after_ms - step.before_ms == 30 * DAY_S * 1000 and machine.wrong_s == 30 * DAY_S
    assert machine.clock.retention_ms(machine.uptime) == machine.true // MS


def test_brief_jump_of_all_members_is_ignored() -> None:
    machine = Machine()
    machine.others, machine.skew = [DAY_S, DAY_S], DAY_S * SECOND
    machine.run(AGREED_S - 5)
    machine.others, machine.skew = [0.0, 0.0], 0
    machine.run(UNAGREED_S)
    assert not machine.steps and machine.wrong_s == 0


@pytest.mark.slow
def test_agreed_jump_is_followed_but_expires_nothing_for_a_day() -> None:
    machine = Machine()
    machine.others = [30.0 * DAY_S] * 2
    machine.skew = 30 * DAY_S * SECOND
    machine.run(86_000)
    assert machine.wrong_s == 30 * DAY_S and machine.clock.retention_ms(machine.uptime) == machine.true // MS
    machine.run(500)
    assert machine.clock.retention_ms(machine.uptime) == machine.system // MS


def test_corrected_jump_leaves_nothing_unconfirmed() -> None:
    machine = Machine()
    for apart in (30 * DAY_S, 0):
        machine.skew = apart * SECOND
        machine.run(UNAGREED_S + 5)
    assert len(machine.steps) == 2 and machine.unsure_s == 0


@pytest.mark.slow
def test_nightly_shutdowns_do_not_prevent_expiry() -> None:
    machine = Machine()
    for _ in range(30):
        machine.run(8 * 3600)
        machine.boot(16 * 3600)
    assert 0 < machine.unsure_s <= 4 * DAY_S and machine.wrong_s == 0


def test_many_jumps_are_all_unconfirmed() -> None:
    machine = Machine()
    for _ in range(2 * MAX_JUMPS):
        machine.boot(3600)
    assert machine.unsure_s == 2 * MAX_JUMPS * 3600 and len(machine.clock.unconfirmed) <= MAX_JUMPS


def test_small_corrections_are_slewed() -> None:
    machine = Machine()
    machine.skew = SECOND // 2
    machine.run(10)
    assert 0 < machine.wrong_s <= 0.05
    machine.run(200)
    assert machine.wrong_s == pytest.approx(0.5, abs=0.002)


def test_fast_uptime_is_slewed_to_system_clock() -> None:
    machine = Machine()
    machine.run(5000, drift=0.0001)
    assert abs(machine.wrong_s) < 0.01


@pytest.mark.parametrize("others", [[0.0], [0.0, 0.1], [0.0, 0.2, -0.1, 5000], [0.0, 7000]])
def test_majority_overrides_jumping_leader_clock(others: list[float]) -> None:
    machine = Machine()
    machine.others = others
    machine.skew = 3600 * SECOND
    machine.run(2 * UNAGREED_S)
    assert abs(machine.wrong_s) < 0.3 and not machine.steps
    assert machine.clock.local_skew == pytest.approx(3600 * SECOND, abs=SECOND)


def test_paused_vm_is_corrected_by_other_members() -> None:
    machine = Machine()
    machine.others = [0.0, 0.0]
    machine.pause(3600)
    assert machine.wrong_s == -3600
    machine.run(AGREED_S + 1)
    assert len(machine.steps) == 1 and machine.wrong_s == 0


def test_reset_system_clock_resumes_from_log() -> None:
    machine = Machine(apart_s=-3e8, newest_ms=NOON_MS - 90_000)
    assert machine.wrong_s == -90
    machine.run(5)
    assert machine.clock.local_skew < 0 and machine.wrong_s == -90
    machine.skew = 0  # NTP sets the clock
    machine.run(1)
    assert machine.wrong_s == 0 and machine.steps[0].after_ms > machine.steps[0].before_ms


def test_start_with_clock_far_ahead_expires_nothing() -> None:
    machine = Machine(apart_s=90 * DAY_S, newest_ms=NOON_MS)
    assert machine.clock.retention_ms(machine.uptime) == NOON_MS


def test_clock_ahead_for_a_week_is_corrected() -> None:
    machine = Machine(apart_s=7 * DAY_S)
    machine.run(10)
    machine.skew = 0
    machine.run(UNAGREED_S + 2)
    [step] = machine.steps
    assert step.before_ms - step.after_ms == 7 * DAY_S * 1000 and machine.wrong_s == 0


def test_time_decreases_only_by_a_step() -> None:
    machine, seen = Machine(), 0
    for jump_s in (0, -0.9, 0.9, -5000, 4, 0, -0.5):
        machine.skew = int(jump_s * SECOND)
        for _ in range(20):
            machine.run(1)
            now_ms = machine.clock.now_ms(machine.uptime)
            assert now_ms >= seen
            seen = now_ms
    assert not machine.steps


def test_follower_adopts_leader_time() -> None:
    machine = Machine(apart_s=500)
    assert machine.clock.sync_to_leader(machine.uptime, machine.true, machine.system), "it was set"
    assert machine.wrong_s == 0 and machine.clock.local_skew == 500 * SECOND
    assert not machine.clock.sync_to_leader(machine.uptime, machine.true + SECOND, machine.system), (
        "it was only corrected"
    )
    assert machine.wrong_s == 1


def test_new_leader_continues_from_newest_entry() -> None:
    machine = Machine()
    machine.clock.on_elected(machine.uptime, NOON_MS + 30_000)
    assert machine.wrong_s == 30 and machine.unsure_s == 30
    machine.run(UNAGREED_S + 5)
    assert machine.wrong_s == 0 and len(machine.steps) == 1


def test_consensus_offset() -> None:
    assert consensus_offset([5e12]) is None
    assert consensus_offset([5e12, 0.0]) == 0.0
    assert consensus_offset([5e12, 9e12]) is None
    assert consensus_offset([0.0, 5e12, 5e12 + TOLERANCE / 2]) == 5e12 + TOLERANCE / 4
    assert consensus_offset([0.0, 5e12, 9e12]) == 0.0


def test_leap_second_causes_no_step() -> None:
    machine = Machine()
    machine.skew = -1004 * MS
    machine.run(300)
    assert not machine.steps and machine.wrong_s == pytest.approx(-1.004, abs=0.002)
