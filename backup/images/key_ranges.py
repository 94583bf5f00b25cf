"""A work queue of key ranges for processes that read tables in parallel.

A process reads part of a range and returns the rest, which is split if others are idle. Invariant: every row is in
exactly one range.
"""

import threading
from collections import deque
from collections.abc import Iterable
from itertools import count
from typing import NamedTuple

from rewinddb.model.values.key_splits import split_points


class KeyRange(NamedTuple):
    """The keys [low, high) of a table. `number` is unique among all ranges."""

    number: int
    table_id: int
    low: bytes
    high: bytes


class KeyRangeQueue:
    """The ranges that remain to be read. Thread-safe."""

    def __init__(self, ranges: Iterable[tuple[int, bytes, bytes]], readers: int) -> None:
        """`ranges` holds (table ID, low, high), largest first. `readers` is the number of consumers."""
        self._ready = threading.Condition()
        self._numbers = count()
        self._readers = readers
        self._waiting = deque(KeyRange(next(self._numbers), *found) for found in ranges)
        self._taken = 0
        self._is_over = False
        while self._waiting and len(self._waiting) < readers:
            if not self._cut(self._waiting.popleft()):
                break

    @property
    def has_waiting(self) -> bool:
        """Whether `next_range` would return a range at once."""
        return bool(self._waiting)

    def next_range(self) -> KeyRange | None:
        """Takes a range, waiting if another reader may still return one. Returns None when all work is done."""
        with self._ready:
            while not self._waiting and self._taken and not self._is_over:
                self._ready.wait()
            if self._is_over or not self._waiting:
                return None
            self._taken += 1
            return self._waiting.popleft()

    def complete(self, key_range: KeyRange, rest: bytes | None) -> None:
        """Reports a range as read up to the key `rest`, or completely if that is None."""
        with self._ready:
            self._taken -= 1
            if rest is not None:
                remaining = key_range._replace(number=next(self._numbers), low=rest)
                if len(self._waiting) < self._readers - 1:
                    self._cut(remaining)
                else:
                    self._waiting.append(remaining)
            self._ready.notify_all()

    def end(self) -> None:
        """Aborts, and wakes all waiting readers."""
        with self._ready:
            self._is_over = True
            self._ready.notify_all()

    def _cut(self, key_range: KeyRange) -> bool:
        """Requeues a range, split in two if possible. Returns whether it was split."""
        halves = split_points(key_range.low, key_range.high, 2)
        if not halves:
            self._waiting.appendleft(key_range)
            return False
        [half] = halves
        self._waiting.appendleft(key_range._replace(high=half))
        self._waiting.append(key_range._replace(number=next(self._numbers), low=half))
        return True
