"""Runs work that a component starts but does not wait for, such as a check of a vault.

A component's `tick` decides whether there is something to do. A `BackgroundTask` keeps the runs from overlapping,
remembers when the next one is due, and logs failures:

    def tick(self) -> None:
        if self._upload.is_due and self._has_changes():
            self._upload.start(self._upload_changes)

A task has no timer, so an idle one costs nothing, and a failed run is repeated only if a later tick still needs it.
Work that must survive a restart belongs in a job queue (`server.jobs.queue`).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass
from time import monotonic
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.python.failure import Failure

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.reql.context.responses import Interrupted

EXPECTED_ERRORS: Final = (RewindError, ReqlError, OSError, Interrupted)
SERVER_LOG: Final = logging.getLogger("rewinddb.server")


def if_unexpected(error: BaseException | None) -> BaseException | None:
    """Returns the `exc_info` of a log record, so that only a bug is logged with its traceback."""
    return None if isinstance(error, EXPECTED_ERRORS) else error


@dataclass(eq=False, repr=False)
class BackgroundTask:
    """One kind of background work, of which at most one run is in progress.

    Args:
        what: names the work in the message "... was not completed".
        level: the log level of EXPECTED_ERRORS. Any other error is a bug, and is logged with its traceback.
        retry_s: how long a failure postpones the next run.
        seconds: the clock that measures postponements.
    """

    what: str
    log: logging.Logger = SERVER_LOG
    _: KW_ONLY
    level: int = logging.WARNING
    retry_s: float = 0.0
    seconds: Callable[[], float] = monotonic

    def __post_init__(self) -> None:
        self.is_running = False
        self._due_s: float | None = None
        self._result: Deferred[Any] | None = None
        self._cancellations = 0  # tells the current run from a cancelled one that ends late

    @property
    def is_due(self) -> bool:
        """Whether the task is neither running nor postponed."""
        return not self.is_running and (self._due_s is None or self.seconds() >= self._due_s)

    def postpone(self, delay_s: float) -> None:
        """Makes the next run due `delay_s` from now. This replaces any earlier postponement."""
        self._due_s = self.seconds() + delay_s

    def make_due(self) -> None:
        self._due_s = None

    def start[**P](self, work: Callable[P, Awaitable[object]], *args: P.args, **kwargs: P.kwargs) -> None:
        """Calls `work`, which returns a coroutine or a Deferred. Does nothing while a run is in progress."""
        if self.is_running:
            return
        self.is_running, cancellations = True, self._cancellations
        result: Deferred[Any] = maybeDeferred(work, *args, **kwargs)
        if cancellations == self._cancellations:
            self._result = result
        else:  # cancelled before its first wait
            result.cancel()
        result.addBoth(self._on_end, cancellations)

    def cancel(self) -> None:
        """Cancels the run in progress, if any. Another one can start at once."""
        result, self._result, self.is_running = self._result, None, False
        self._cancellations += 1
        if result is not None:
            result.cancel()

    @contextmanager
    def running_here(self) -> Iterator[None]:
        """Counts a block as a run, for a caller that waits for the work and handles its errors itself."""
        assert not self.is_running, self.what
        self.is_running = True
        try:
            yield
        finally:
            self.is_running = False

    def _on_end(self, outcome: object, cancellations: int) -> None:
        if cancellations == self._cancellations:
            self._result, self.is_running = None, False
        if not isinstance(outcome, Failure) or isinstance(outcome.value, CancelledError | asyncio.CancelledError):
            return
        if self.retry_s:
            self.postpone(self.retry_s)
        if isinstance(outcome.value, EXPECTED_ERRORS):
            self.log.log(self.level, "%s was not completed: %s", self.what, outcome.value)
        else:
            self.log.error("%s was not completed: %s", self.what, outcome.value, exc_info=outcome.value)


def document_update_task(what: str) -> BackgroundTask:
    """Returns a task for calls of `SystemDocuments.change`, which warns of its own failures."""
    return BackgroundTask(what, level=logging.DEBUG)
