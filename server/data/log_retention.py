"""Decides how much already applied WAL to retain, for time-travel queries, log archiving and lagging members."""

import sys
from collections.abc import Callable, Mapping
from math import inf
from typing import Final, NamedTuple

from rewinddb.consensus.logstore import LogStore
from rewinddb.model.clocks import MonotonicClock

MAX_STANDSTILL_S: Final = 60.0  # after which a member that was catching up counts as stuck or gone


class LogRetention:
    """Retains the newest WAL segments up to `retain_bytes`, and whatever `needs` requests.

    It retains no more than `limit()` bytes, because new log needs disk space too, except for its `requirements`.
    """

    def __init__(self, store: LogStore, retain_bytes: int, limit: Callable[[], int] = lambda: sys.maxsize) -> None:
        self._store = store
        self._limit = limit
        self._retain_bytes = retain_bytes
        self.needs: list[Callable[[], int | None]] = []  # each returns the first entry needed, or None
        self.requirements: list[Callable[[], int | None]] = []  # like `needs`
        self.discard_before = 0  # `retain_bytes` does not cover earlier entries

    def newest(self, size: int) -> int | None:
        """Returns the first index of the newest segments that total at most `size` bytes, or of the open segment."""
        total = 0
        first = None
        for segment in reversed(self._store.segments):
            total += segment.end
            if total > size and first is not None:
                break
            first = segment.first_index
        return first

    def first_index(self) -> int | None:
        """Returns the first entry to retain, or None if nothing is needed."""
        needed = (self._retained(), *(need() for need in self.needs))
        first = min((index for index in needed if index is not None), default=None)
        limited = None if first is None else max(first, self.newest(self._limit()) or 0)
        required = (requirement() for requirement in self.requirements)
        return min((index for index in (limited, *required) if index is not None), default=None)

    def _retained(self) -> int | None:
        first = self.newest(self._retain_bytes) if self._retain_bytes else None
        return None if first is None else max(first, self.discard_before)


class CatchUpRetention:
    """Retains up to `size` bytes of log for lagging members, or for change streams.

    `slowest` returns the last entry that all of them have, or None if there is none to retain log for.
    """

    def __init__(self, retention: LogRetention, size: int, slowest: Callable[[], int | None]) -> None:
        self._retention = retention
        self._size = size
        self._slowest = slowest

    def first_index(self) -> int | None:
        """Returns the first entry to retain, or None."""
        slowest = self._slowest()
        if slowest is None:
            return None
        return max(slowest + 1, self._retention.newest(self._size) or 0)


class _Lagging(NamedTuple):
    match: int
    advanced_s: float


class AdvancingMembers:
    """Retains any amount of log for the members that are working off a backlog. Call `tick` every second.

    A snapshot would only start them again with a backlog as long as its transfer. A member that has merely stopped
    gets nothing here, because it has to advance after it was first seen far behind.

    Args:
        far_bytes: The backlog from which a member is watched. It must be below what `CatchUpRetention` keeps.
        matches: Returns the last entry of each other member, or nothing unless this server leads.
    """

    def __init__(
        self, retention: LogRetention, far_bytes: int, matches: Callable[[], Mapping[int, int]], seconds: MonotonicClock
    ) -> None:
        self._retention = retention
        self._far_bytes = far_bytes
        self._matches = matches
        self._seconds = seconds
        self._lagging: dict[int, _Lagging] = {}

    def tick(self) -> None:
        known, self._lagging = self._lagging, {}
        near_index = self._retention.newest(self._far_bytes) or 0
        for member, match in self._matches().items():
            if match + 1 < near_index:
                before = known.get(member, _Lagging(match, -inf))
                self._lagging[member] = _Lagging(match, self._seconds()) if match > before.match else before

    def first_index(self) -> int | None:
        """Returns the first entry to retain, or None."""
        self.tick()
        since_s = self._seconds() - MAX_STANDSTILL_S
        return min((one.match + 1 for one in self._lagging.values() if one.advanced_s > since_s), default=None)
