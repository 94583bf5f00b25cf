"""Runs a server's periodic tasks.

A task that raises is logged and retried on the next run, and does not affect the others. A plain `LoopingCall` would
stop silently at the first exception.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from twisted.internet.task import LoopingCall

from rewinddb.model.errors import StorageDamaged
from rewinddb.wal.files import NO_SPACE

log = logging.getLogger("rewinddb.server")


class PeriodicTasks:
    """A callable that runs each of its tasks once."""

    def __init__(self, *tasks: Callable[[], object]) -> None:
        self._tasks = tasks
        self._failures: dict[int, str] = {}  # the last failure of each task

    def calls(self, reactor: Any) -> LoopingCall:
        """Returns a `LoopingCall` for the tasks, which the caller starts."""
        calls = LoopingCall(self)
        calls.clock = reactor
        return calls

    def __call__(self) -> None:
        for number, task in enumerate(self._tasks):
            try:
                task()
            except Exception as error:
                if self._failures.get(number) != repr(error):  # logged once, not each second
                    name = getattr(task, "__qualname__", task)
                    if isinstance(error, OSError) and error.errno in NO_SPACE:
                        log.warning("periodic task %s is waiting for free disk space: %s", name, error)
                    elif isinstance(error, StorageDamaged):
                        log.warning("periodic task %s is waiting for a repair of the storage: %s", name, error.message)
                    else:
                        log.exception("periodic task %s failed; retrying at its next interval", name)
                self._failures[number] = repr(error)
            else:
                self._failures.pop(number, None)
