"""Measures the round trips between the members, with timestamps that they echo in their status reports.

A round trip includes the time that both members take to read their sockets, so only the shortest of several says
something about the link.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from rewinddb.model.clocks import MonotonicClock

SAMPLES: Final = 8
BUSY_BYTES: Final = 1 << 20  # between two reports. Behind that much data, a report is late even on a fast link


class Probe(msgspec.Struct, array_like=True, frozen=True):
    """The timestamps of one report, each on the monotonic clock of the member that it belongs to.

    Attributes:
        echoes: For each other member, the `sent_s` of its last report plus the time since that arrived.
        busy: The members to which the sender has sent BUSY_BYTES since its last report.
    """

    sent_s: float
    echoes: dict[int, float]
    busy: list[int]


class RoundTrips(NamedTuple):
    """To one member. `shortest_ms` is that of the last SAMPLES, or 0 until there are so many."""

    shortest_ms: int
    latest_ms: int


class LinkDelays:
    """This member's round trips to the others."""

    def __init__(self, member_id: int, seconds: MonotonicClock) -> None:
        self._member_id = member_id
        self._seconds = seconds
        self._offsets_s: dict[int, float] = {}  # from this clock to a member's last `sent_s`
        self._last_s: dict[int, float] = {}
        self._samples_s: dict[int, deque[float]] = {}
        self._sent_bytes: Mapping[int, int] = {}
        self._busy: list[int] = []

    def probe(self, sent_bytes: Mapping[int, int]) -> Probe:
        """Returns the next report's probe. `sent_bytes` has the total that was sent to each other member."""
        now_s, before, self._sent_bytes = self._seconds(), self._sent_bytes, sent_bytes
        self._busy = [member for member, total in sent_bytes.items() if total - before.get(member, 0) >= BUSY_BYTES]
        echoes = {member: now_s + offset_s for member, offset_s in self._offsets_s.items() if member in sent_bytes}
        return Probe(now_s, echoes, self._busy)

    def on_probe(self, member: int, probe: Probe) -> None:
        now_s = self._seconds()
        self._offsets_s[member] = probe.sent_s - now_s
        if (echo_s := probe.echoes.get(self._member_id)) is not None:
            self._last_s[member] = round_trip_s = max(0.0, now_s - echo_s)
            is_busy = self._member_id in probe.busy or member in self._busy
            self._samples_s.setdefault(member, deque(maxlen=SAMPLES)).append(0.0 if is_busy else round_trip_s)

    def last_s(self, member: int) -> float:
        """The last round trip, which is longer than that member's last report took to arrive; 0 if unknown."""
        return self._last_s.get(member, 0.0)

    def round_trips(self) -> dict[int, RoundTrips]:
        return {
            member: RoundTrips(round(1000 * min(samples)) if len(samples) == SAMPLES else 0, round(1000 * samples[-1]))
            for member, samples in self._samples_s.items()
        }
