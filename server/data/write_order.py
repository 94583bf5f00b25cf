"""Keeps the queries on a row in their order of arrival while a write waits for the disk.

Invariant: a query that reaches a row after a waiting write resumes after that write. Otherwise the second of two
`noreply` updates could run first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from rewinddb.reql.disk import Load
from rewinddb.reql.responses import DoneCallback


@dataclass(eq=False, slots=True)
class _Waiter:
    done: DoneCallback
    written_keys: Sequence[bytes]
    blockers: int  # its own load, and earlier writes
    followers: list[_Waiter] = field(default_factory=list)


class WriteOrder:
    """`waiting` has the last waiting write of each key."""

    def __init__(self) -> None:
        self.waiting: dict[bytes, _Waiter] = {}

    def ordered(self, load: Load | None, keys: Sequence[bytes], is_write: bool) -> Load | None:
        """Extends a load of `keys` by a wait for the earlier writes to them. It must be started at once or never."""
        if load is None and self.waiting.keys().isdisjoint(keys):
            return None
        return partial(self._start, load, keys, is_write)

    def _start(self, load: Load | None, keys: Sequence[bytes], is_write: bool, done: DoneCallback) -> None:
        earlier = {self.waiting[key] for key in keys if key in self.waiting}
        waiter = _Waiter(done, keys if is_write else (), len(earlier) + (load is not None))
        for write in earlier:
            write.followers.append(waiter)
        self.waiting.update(dict.fromkeys(waiter.written_keys, waiter))
        if load is not None:
            load(lambda error: self._unblock(waiter))

    def _unblock(self, first: _Waiter) -> None:
        queue = deque([first])
        while queue:
            waiter = queue.popleft()
            waiter.blockers -= 1
            if not waiter.blockers:
                for key in waiter.written_keys:
                    if self.waiting.get(key) is waiter:
                        del self.waiting[key]
                waiter.done(None)  # runs the query up to its next wait
                queue.extendleft(reversed(waiter.followers))
