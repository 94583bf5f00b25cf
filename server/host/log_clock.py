"""The log clock: the source of entry timestamps, to which recovery targets refer.

It advances with the machine's uptime and slews towards small corrections of the system clock. It follows a jump of the
system clock only after a majority of the members' clocks have agreed on the new time for AGREED_S or, without such a
majority, after the jump has persisted for UNAGREED_S.

The module is pure: callers pass in all clock readings. Times are in nanoseconds unless a name says otherwise.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final

from msgspec import Struct

MS: Final = 1_000_000
SECOND: Final = 1_000 * MS
TOLERANCE: Final = 2 * SECOND  # clocks within this tolerance agree; more than a leap second
SLEW: Final = 200  # slew by at most 1/N of the elapsed time
AGREED_S: Final = 60
UNAGREED_S: Final = 600
CONFIRM_S: Final = 86_400  # retention ignores a forward jump for this long
MAX_JUMPS: Final = 16


class Disagreement(Struct, frozen=True):
    """An ongoing disagreement: since `since`, system time has been `skew` ahead of the log clock.

    `is_agreed` means that a majority of the members' clocks show that time.
    """

    since: int
    skew: int
    is_agreed: bool


class TimeStep(Struct, frozen=True):
    """A step of the log clock from `before_ms` to `after_ms`."""

    before_ms: int
    after_ms: int


@dataclass(slots=True)
class UnconfirmedJump:
    """A forward jump of `amount` that retention ignores until `left` more uptime has passed."""

    amount: int
    left: int = CONFIRM_S * SECOND


def nearest_offset(apart: float, max_delay: float) -> float:
    """Another clock's offset from this one, given a reading that was up to `max_delay` on its way.

    A reading that is 2 s behind proves nothing on a link with a round trip of 4 s. One that is 9 s behind proves 5 s.
    """
    return min(apart + max_delay, max(apart, 0))


def consensus_offset(apart: Sequence[float]) -> float | None:
    """The consensus offset of the members' clocks from the log clock, or None if there is no consensus.

    The log clock's time wins if half of the clocks agree with it, or if one does and no other time has a majority.
    """
    if len(apart) < 2:
        return None
    near = {middle: [one for one in apart if abs(one - middle) <= TOLERANCE] for middle in (0.0, *apart)}
    largest = max(near.values(), key=len)
    if 2 * len(largest) > len(apart) and len(largest) > len(near[0.0]):
        return float(median(largest))
    return float(median(near[0.0])) if near[0.0] else None


class LogClock:
    """The log clock is `uptime + offset`. Uptime is a monotonic clock that keeps running during suspend."""

    def __init__(
        self,
        uptime: int,
        system: int,
        newest_ms: int = 0,
        offset: int | None = None,
        unsure: Sequence[UnconfirmedJump] = (),
    ) -> None:
        """Restores the clock at startup.

        Args:
            newest_ms: The timestamp of the newest log entry.
            offset, unsure: The state saved by a previous process. The offset is valid only within the same boot.
        """
        self.offset = system - uptime if offset is None else offset
        self.unconfirmed = list(unsure)
        self.disagreement: Disagreement | None = None  # set while the system clocks disagree with the log clock
        self.local_skew = 0  # lead of the local system clock over the log clock at the last check
        self._checked_at = uptime
        ahead = uptime + self.offset - newest_ms * MS if newest_ms else 0
        self._is_late = -ahead > TOLERANCE  # the system clock was reset, so the downtime is unknown
        self._newest_ms = newest_ms
        if ahead < 0:
            self.offset -= ahead
        if (ahead < 0) != (offset is None):  # the log advanced elsewhere, or the gap is unverified downtime
            self._record_jump(abs(ahead))

    def now_ms(self, uptime: int) -> int:
        """The current timestamp. It decreases only through a `TimeStep`."""
        self._newest_ms = now_ms = max((uptime + self.offset) // MS, self._newest_ms)
        return now_ms

    def retention_ms(self, uptime: int) -> int:
        """The current timestamp minus unconfirmed jumps, for retention decisions that delete data."""
        return self.now_ms(uptime) - sum(part.amount for part in self.unconfirmed) // MS

    def check(self, uptime: int, system: int, others: Sequence[int] = ()) -> TimeStep | None:
        """Compares with the system clocks, then slews or steps. Call every second. `others` are the other members'."""
        now, passed = uptime + self.offset, uptime - self._checked_at
        self._checked_at = uptime
        self._expire_jumps(passed)
        self.local_skew = system - now
        consensus = consensus_offset([float(self.local_skew), *(float(other - now) for other in others)])
        apart = self.local_skew if consensus is None else round(consensus)
        if abs(apart) <= TOLERANCE:
            max_slew = passed // SLEW
            self.offset += min(max(apart, -max_slew), max_slew)
            self.disagreement = None
            return None
        known, is_agreed = self.disagreement, consensus is not None
        if known is None or abs(known.skew - apart) > TOLERANCE or known.is_agreed != is_agreed:
            known = self.disagreement = Disagreement(uptime, apart, is_agreed)
        is_awaited = self._is_late and apart > 0
        if is_awaited or uptime - known.since >= (AGREED_S if is_agreed else UNAGREED_S) * SECOND:
            return self._step(uptime, apart)
        return None

    def sync_to_leader(self, uptime: int, leader: int, system: int) -> bool:
        """On a follower, adopts the leader's time. Returns whether that required a step."""
        now, passed = uptime + self.offset, uptime - self._checked_at
        self._checked_at = uptime
        self._expire_jumps(passed)
        apart = leader - now
        self.disagreement, self._is_late = None, False
        is_set = abs(apart) > TOLERANCE
        if is_set:
            self._step(uptime, apart)
        else:
            self.offset += apart
        self.local_skew = system - leader
        return is_set

    def on_elected(self, uptime: int, newest_ms: int) -> None:
        """On becoming the leader, ensures that timestamps continue from the newest entry."""
        behind = newest_ms * MS - uptime - self.offset
        if behind > TOLERANCE:
            self.offset += behind
            self._record_jump(behind)
        self._newest_ms = max(self._newest_ms, newest_ms)

    def _step(self, uptime: int, apart: int) -> TimeStep:
        before_ms = self.now_ms(uptime)
        self.offset += apart
        self._newest_ms = (uptime + self.offset) // MS
        self._record_jump(apart)
        self.disagreement, self._is_late, self.local_skew = None, False, self.local_skew - apart
        return TimeStep(before_ms, self._newest_ms)

    def _expire_jumps(self, passed: int) -> None:
        for part in self.unconfirmed:
            part.left -= passed
        self.unconfirmed = [part for part in self.unconfirmed if part.left > 0]

    def _record_jump(self, apart: int) -> None:
        """Records a forward jump as unconfirmed. A backward jump cancels the latest forward ones."""
        while apart < 0 and self.unconfirmed:
            apart += self.unconfirmed[-1].amount
            self.unconfirmed.pop()
        if apart > 0:
            self.unconfirmed.append(UnconfirmedJump(apart))
        if len(self.unconfirmed) > MAX_JUMPS:
            oldest, second, *rest = self.unconfirmed
            self.unconfirmed = [UnconfirmedJump(oldest.amount + second.amount, max(oldest.left, second.left)), *rest]
