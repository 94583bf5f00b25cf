"""The log entries that a query has proposed without waiting for them, and that its response must wait for.

In a cluster, a soft write continues with its next batch while the earlier ones are replicated.
"""

from collections.abc import Callable

Done = Callable[[Exception | None], None]


class UncommittedEntries:
    """Collects the outcomes of one query's entries. They may belong to different Raft terms, so each one counts."""

    __slots__ = ("_count", "_error", "_waiter")

    def __init__(self) -> None:
        self._count = 0
        self._error: Exception | None = None
        self._waiter: Done | None = None

    def add(self) -> Done:
        """Counts an entry, and returns the callback for its outcome."""
        self._count += 1
        return self._resolve

    @property
    def are_applied(self) -> bool:
        return not self._count and self._error is None

    def when_applied(self, done: Done) -> None:
        """Calls `done` once all entries have an outcome, with the error of the first that may be lost."""
        if self._count:
            self._waiter = done
        else:
            done(self._error)

    def _resolve(self, error: Exception | None) -> None:
        self._count -= 1
        self._error = self._error or error
        if not self._count and self._waiter is not None:
            waiter, self._waiter = self._waiter, None
            waiter(self._error)
