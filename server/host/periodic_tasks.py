"""Runs a server's periodic tasks.

A task that raises is logged and retried on the next run, and does not affect the others.
"""

import logging
from collections.abc import Callable
from typing import Final

from rewinddb.model.errors import StorageDamaged
from rewinddb.server.host.loop_timers import LoopTimers, RepeatedCall
from rewinddb.wal.files import NO_SPACE

log = logging.getLogger("rewinddb.server")

INTERVAL_S: Final = 1.0


class PeriodicTasks:
    """A callable that runs each of its tasks once."""

    def __init__(self, *tasks: Callable[[], object]) -> None:
        self._tasks = tasks
        self._failures: dict[int, str] = {}  # the last failure of each task
        self._repeated: RepeatedCall | None = None

    def start(self, timers: LoopTimers) -> None:
        """Runs the tasks once a second, until `stop`."""
        self._repeated = timers.repeat(INTERVAL_S, self)

    def stop(self) -> None:
        if self._repeated is not None:
            self._repeated.cancel()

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
