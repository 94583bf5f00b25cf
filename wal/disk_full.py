"""Retries WAL writes while the disk is full.

Only a write that failed for lack of space is retried, from the same offset, on the writer thread. None of it has been
synced or acknowledged. Every other disk failure is fatal.

The storage engine has priority: while it cannot write its rows, the log leaves any free space to it, because no log can
be released until the engine has flushed.
"""

import errno
import logging
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rewinddb.wal.files import NO_SPACE

_log = logging.getLogger("rewinddb.wal")

RETRY_S: Final = 0.25


class DiskFullRetry:
    """Blocks the writer thread until a write finds free space. `begin` may be called from any thread.

    Args:
        free_space: Called by the waiting thread before each retry.
    """

    def __init__(self, directory: Path, free_space: Callable[[], None]) -> None:
        self._directory = directory
        self._free_space = free_space
        self._is_enabled = False
        self._should_yield: Callable[[], bool] = lambda: False
        self._ended = threading.Event()
        self.is_waiting = False

    def begin(self, should_yield: Callable[[], bool] = lambda: False) -> None:
        """Enables waiting. Until this is called, a full disk is a fatal error like any other.

        Args:
            should_yield: Returns whether the storage engine currently needs the free space. Called from any thread.
        """
        self._should_yield = should_yield
        self._is_enabled = True

    def end(self) -> None:
        """Ends current and future waits because the log is closing."""
        self._ended.set()

    def may_wait(self, error: Exception) -> bool:
        """Whether a write that failed with `error` may be retried."""
        return self._is_enabled and isinstance(error, OSError) and error.errno in NO_SPACE and not self._ended.is_set()

    def retry[T](self, write: Callable[[], T]) -> T:
        """Calls `write`, retrying while the disk is full. Raises OSError."""
        while True:
            try:
                if self._should_yield() and not self._ended.is_set():
                    raise OSError(errno.ENOSPC, "the storage engine needs the space that is free")
                result = write()
            except OSError as error:
                if not self.may_wait(error):
                    raise
                if not self.is_waiting:
                    self.is_waiting = True
                    _log.error("the log in %s is waiting for free disk space", self._directory)
                self._free_space()
                self._ended.wait(RETRY_S)
            else:
                if self.is_waiting:
                    self.is_waiting = False
                    _log.warning("the log in %s has free space again and has resumed writing", self._directory)
                return result
