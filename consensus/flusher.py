"""Flushes the applied state to disk in a thread, then releases the log that the flush covers.

A failed flush stops the node, unless it failed for lack of space. That case is retried, since the log has the data.
"""

import logging
from collections.abc import Callable

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.consensus.flush_policy import SPACE_RETRY_S, FlushPolicy
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import NoSpace, RewindError

_log = logging.getLogger("rewinddb.consensus")


class Flusher:
    """Runs one flush at a time. Used on the reactor thread.

    Args:
        flush: Flushes in a thread, and fires with the last index covered.
        release: Releases the log, given the first entry to keep.
        slowest: Returns the last entry that every other member has, or None.
        on_failure: Receives errors that cannot be retried.
    """

    def __init__(
        self,
        policy: FlushPolicy,
        *,
        flush: Callable[[], Deferred[int]],
        release: Callable[[int], None],
        slowest: Callable[[], int | None],
        seconds: MonotonicClock,
        on_failure: Callable[[Exception], None],
    ) -> None:
        self.policy = policy
        self.in_progress: Deferred[None] | None = None
        self._flush = flush
        self._release = release
        self._slowest = slowest
        self._seconds = seconds
        self._on_failure = on_failure
        self._started_s = -SPACE_RETRY_S

    def flush(self) -> Deferred[None]:
        """Starts a flush unless one is running. Fires when it ends, even if it failed."""
        if self.in_progress is not None:
            return self.in_progress
        done: Deferred[None] = Deferred()
        self.in_progress = done
        self._started_s = self._seconds()
        self.policy.started()
        self._flush().addCallback(self._flushed).addErrback(self._failed).addBoth(self._ended, done)
        return done

    def flush_early(self, applied_index: int) -> None:
        """Flushes early because disk space is low, at most once every `SPACE_RETRY_S`."""
        if applied_index > self.policy.durable_index and self._seconds() - self._started_s >= SPACE_RETRY_S:
            self.flush()

    def release(self) -> None:
        """Releases the log up to the durable index, except for entries that are still needed."""
        self._release(self.policy.release_point(self.policy.durable_index, self._slowest()))

    def _flushed(self, covered_index: int) -> None:
        self.policy.flushed(covered_index, self._seconds())
        self.release()

    def _failed(self, failure: Failure) -> None:
        error = failure.value
        if isinstance(error, NoSpace):  # the data is still in the log
            _log.warning("flushing the applied state failed and will be retried: %s", error.message)
            self.policy.postponed(self._seconds())
        else:
            self._on_failure(error if isinstance(error, Exception) else RewindError(f"A flush failed: {error!r}."))

    def _ended(self, _result: object, done: Deferred[None]) -> None:
        self.in_progress = None
        done.callback(None)
