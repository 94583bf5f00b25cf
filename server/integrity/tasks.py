"""The background work of this package."""

from __future__ import annotations

import logging
from collections.abc import Coroutine
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.storage")


class Task:
    """Runs one coroutine at a time, and logs its failure under the name `what`."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._running: Deferred[Any] | None = None

    @property
    def is_running(self) -> bool:
        return self._running is not None

    def start(self, work: Coroutine[Any, Any, object]) -> None:
        """Cancels the previous coroutine."""
        self.cancel()
        self._running = running = Deferred.fromCoroutine(work)
        running.addBoth(self._ended, running)

    def cancel(self) -> None:
        running, self._running = self._running, None
        if running is not None:
            running.cancel()

    def _ended(self, result: object, running: Deferred[Any]) -> None:
        if self._running is running:
            self._running = None
        if isinstance(result, Failure) and not isinstance(error := result.value, CancelledError):
            is_expected = isinstance(error, RewindError | OSError)
            log.warning("%s was not completed: %s", self._what, error, exc_info=None if is_expected else error)
