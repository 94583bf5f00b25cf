"""Runs RocksDB compactions at low CPU priority, and lets a restore pause them.

Queries, flushes and child processes that a user is waiting for take precedence. RocksDB has one compaction thread for
all engines of a process, so `COMPACTIONS` is a singleton.

Whoever pauses compactions must resume them. An engine that stalls or closes resumes them itself.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from rocksdict import Env

from rewinddb.operating_system.paths import entries

THREAD: Final = "rocksdb:low"
THREADS: Final = 1  # RocksDB uses one of two background jobs for compactions, and the other one for flushes
NICENESS: Final = 10


class Compactions:
    """Pauses and resumes this process's compactions. Call only from the thread that writes to the engine."""

    def __init__(self) -> None:
        self._env = Env()
        self.are_paused = False

    def pause(self) -> None:
        """Stops new compactions from starting; a running one continues. Level 0 files accumulate meanwhile.

        Compaction accounts for a fifth of the CPU time of a restore, and can be postponed.
        """
        self.are_paused = True
        self._env.set_low_priority_background_threads(0)

    def resume(self) -> None:
        if self.are_paused:
            self.are_paused = False
            self._env.set_low_priority_background_threads(THREADS)
            lower_priority()


def lower_priority() -> None:
    """Lowers the priority of the compaction thread. Call after RocksDB has started its threads.

    At this niceness it gets a tenth of a fully contended core, enough for 20,000 rows of 1 KB per second.
    """
    for task in entries(Path("/proc/self/task")):
        with suppress(OSError):  # a thread may have exited, and other systems have no /proc
            if (task / "comm").read_text().strip() == THREAD:
                os.setpriority(os.PRIO_PROCESS, int(task.name), NICENESS)


COMPACTIONS: Final = Compactions()
