"""What a source does not list any more: gone only once that has lasted.

A RethinkDB that has just started, or lost its link to others, lists what it has heard of by then. Whoever takes that
for the whole list drops copies of tables that are there.

One rule: nothing is gone because it is missing in one answer.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.os_calls import monotonic_seconds

ABSENCE_GRACE_S: Final = 60.0


class AbsenceTracker:
    """known: the ids of what was there before."""

    def __init__(self, known: Iterable[str], seconds: MonotonicClock = monotonic_seconds) -> None:
        self._seconds = seconds
        self._seen_s = dict.fromkeys(known, seconds())  # when each was listed last

    def update(self, listed: Collection[str], gone: Collection[str] = ()) -> list[str]:
        """What is missing in a list and may still be there. gone: what is known to be gone."""
        now_s = self._seconds()
        self._seen_s |= dict.fromkeys(listed, now_s)
        for key in [key for key, seen_s in self._seen_s.items() if key in gone or now_s - seen_s >= ABSENCE_GRACE_S]:
            del self._seen_s[key]
        return sorted(self._seen_s.keys() - set(listed))
