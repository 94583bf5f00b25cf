"""Keeps the queries on a row in their order of arrival while one of them waits for the disk.

Invariant: a query that reaches a row after a waiting query that holds it resumes after that query. Otherwise the second
of two `noreply` updates could run first, or a get could return a write that was sent after it.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from rewinddb.reql.context.disk import Load
from rewinddb.reql.context.responses import DoneCallback


@dataclass(eq=False, slots=True)
class _Waiter:
    done: DoneCallback
    held_keys: Sequence[bytes]
    query: object
    blockers: int  # its own load, and earlier holders
    followers: list[_Waiter]


class WriteOrder:
    """`waiting` has the last waiting holder of each key."""

    def __init__(self) -> None:
        self.waiting: dict[bytes, _Waiter] = {}
        self._resumed: _Waiter | None = None

    def ordered(self, load: Load | None, keys: Sequence[bytes], holds: bool, query: object = None) -> Load | None:
        """Extends a load by a wait for the earlier holders of `keys`. It must be started at once or never.

        Args:
            holds: Whether later queries on these keys wait for this one.
            query: Identifies the caller. If it has just resumed and holds all the keys, it keeps its position.
        """
        resumed = self._resumed
        if resumed is not None and query is not None and resumed.query is query and {*resumed.held_keys} >= {*keys}:
            return None if load is None else partial(self._wait_again, resumed, load)
        if load is None and self.waiting.keys().isdisjoint(keys):
            return None
        return partial(self._start, load, keys, holds, query)

    def hold(self, key: bytes, done: DoneCallback) -> DoneCallback:
        """Holds a key that is not in `waiting`. Returns the callback for the end of its load."""
        waiter = self.waiting[key] = _Waiter(done, (key,), None, 1, [])
        return partial(self._unblock, waiter)

    def _start(self, load: Load | None, keys: Sequence[bytes], holds: bool, query: object, done: DoneCallback) -> None:
        earlier = {self.waiting[key] for key in keys if key in self.waiting}
        waiter = _Waiter(done, keys if holds else (), query, len(earlier) + (load is not None), [])
        for holder in earlier:
            holder.followers.append(waiter)
        self.waiting.update(dict.fromkeys(waiter.held_keys, waiter))
        if load is not None:
            load(partial(self._unblock, waiter))

    def _wait_again(self, waiter: _Waiter, load: Load, done: DoneCallback) -> None:
        waiter.done, waiter.blockers = done, 1
        for key in waiter.held_keys:
            self.waiting.setdefault(key, waiter)
        load(partial(self._unblock, waiter))

    def _unblock(self, waiter: _Waiter, error: BaseException | None = None) -> None:
        if self._resume(waiter) and waiter.followers:
            queue = deque(waiter.followers)
            while queue:
                waiter = queue.popleft()
                if self._resume(waiter):
                    queue.extendleft(reversed(waiter.followers))

    def _resume(self, waiter: _Waiter) -> bool:
        """Removes a blocker. After the last, runs the query up to its next wait. Returns whether its hold has ended."""
        waiter.blockers -= 1
        if waiter.blockers:
            return False
        waiting = self.waiting
        for key in waiter.held_keys:
            if waiting.get(key) is waiter:
                del waiting[key]
        self._resumed = waiter
        try:
            waiter.done(None)
        finally:
            self._resumed = None
        return not waiter.blockers
