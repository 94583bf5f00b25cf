"""Serializes changes to the catalog, whether a query or a background service makes them.

A change is computed from the applied catalog, so it may begin only when the previous one has been applied, even if the
query that made the previous one has ended.
"""

from collections import deque
from collections.abc import Callable

from twisted.internet.defer import Deferred

from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.ports import FiberWaiter


class CatalogLock:
    """A first-in, first-out lock for fibers (`acquire`) and for callback code (`run`)."""

    def __init__(self, fibers: FiberWaiter) -> None:
        self._fibers = fibers
        self._waiting: deque[DoneCallback] = deque()
        self._is_locked = False
        self._pending_releases = 0

    @property
    def is_locked(self) -> bool:
        return self._is_locked

    def run(self, change: Callable[[], Deferred[None]]) -> Deferred[None]:
        """Calls `change` with the lock held, at once if the lock is free, and holds it until the result fires."""

        def release(outcome: object) -> object:
            self.release()
            return outcome

        acquired: Deferred[None] = Deferred()
        acquired.addCallback(lambda _: change()).addBoth(release)
        if self._is_locked:
            self._waiting.append(lambda error: acquired.callback(None))
        else:
            self._is_locked = True
            acquired.callback(None)
        return acquired

    def acquire(self) -> None:
        """Returns when the calling fiber has the lock."""
        if not self._is_locked:
            self._is_locked = True
            return
        mine: list[DoneCallback] = []

        def begin(done: DoneCallback) -> None:
            mine.append(done)
            self._waiting.append(done)

        try:
            self._fibers.wait_for(begin)
        except BaseException:
            if mine and mine[0] in self._waiting:
                self._waiting.remove(mine[0])
            elif mine:
                self.release()
            raise

    def release(self) -> None:
        """Releases the lock. Call when the change has been applied or abandoned."""
        self._pending_releases += 1
        if self._pending_releases > 1:  # a waiter with nothing to change: the loop below continues, without recursion
            return
        while self._pending_releases:
            try:
                if self._waiting:
                    self._waiting.popleft()(None)
                else:
                    self._is_locked = False
            finally:
                self._pending_releases -= 1
