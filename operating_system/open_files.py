"""Raises the file descriptor limit and divides it between connections, the storage engine and other uses.

Invariant: connections never take the last descriptors. The log, the storage engine and backups need them, and the
server has to stop if they get none.
"""

import errno
import logging
import os
import resource
import sys
from collections.abc import Callable
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.os_calls import monotonic_seconds

log = logging.getLogger("rewinddb.server")

TARGET_LIMIT: Final = 65_536  # the limit set by deploy/rewinddb.service
MIN_LIMIT: Final = 128
KEEP_OPEN_LIMIT: Final = 16_384  # from this limit on, the engine keeps all its files open, saving a lookup per read
ENGINE_SHARE: Final = 4  # 1/N of the limit is reserved for the storage engine
RESERVED: Final = 32  # reserved for the log, backups, child processes and cluster connections,
RESERVED_SHARE: Final = 16  # plus 1/N of the limit
WARN_EVERY_S: Final = 60.0


def raise_open_file_limit() -> None:
    """Raises the soft limit towards TARGET_LIMIT. Raises RewindError if the hard limit is too low.

    Shells and many service managers start programs with a soft limit of 1,024.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    target = TARGET_LIMIT if hard == resource.RLIM_INFINITY else min(TARGET_LIMIT, hard)
    if target < MIN_LIMIT:
        raise RewindError(
            f"The open file limit of this process is {target}, but at least {MIN_LIMIT} is required.",
            "Raise the limit: `ulimit -n` in a shell, `LimitNOFILE` of a service, `--ulimit nofile` of a container.",
        )
    if soft != resource.RLIM_INFINITY and soft < target:
        resource.setrlimit(resource.RLIMIT_NOFILE, (target, hard))


def limit() -> int:
    """The current soft limit on open files."""
    total = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return TARGET_LIMIT if total == resource.RLIM_INFINITY else total


def max_engine_files(is_main: bool) -> int:
    """How many files a storage engine may keep open, or -1 for all. `is_main` marks the server's main engine."""
    total = limit()
    return -1 if total >= KEEP_OPEN_LIMIT else total // (ENGINE_SHARE if is_main else RESERVED_SHARE)


def _next_descriptor() -> int:
    try:
        handle = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            return sys.maxsize  # no descriptor is free
        raise
    os.close(handle)
    return handle


class DescriptorBudget:
    """Admission control for connections. Relies on each new file getting the lowest free descriptor number."""

    def __init__(self, max_files: Callable[[], int] = limit, seconds: MonotonicClock = monotonic_seconds) -> None:
        self._max_files = max_files
        self._seconds = seconds
        self._warned_s: float | None = None

    def free(self) -> int:
        """The approximate number of further connections that can be accepted."""
        total = self._max_files()
        return total - total // ENGINE_SHARE - RESERVED - total // RESERVED_SHARE - _next_descriptor()

    def refusal(self, number: int | None = None, may_use_reserve: bool = False) -> str | None:
        """The reason for refusing a new connection, or None.

        Args:
            number: The connection's descriptor, or None if it has none yet.
            may_use_reserve: The connection may be from another cluster member, or is already logged in, and can
                use half of the reserve.
        """
        total = self._max_files()
        others = RESERVED + total // RESERVED_SHARE
        kept = total // ENGINE_SHARE + (others // 2 if may_use_reserve else others)
        if (_next_descriptor() if number is None else number) < total - kept:
            return None
        now_s = self._seconds()
        if self._warned_s is None or now_s - self._warned_s >= WARN_EVERY_S:
            self._warned_s = now_s
            log.warning(
                "new connections are refused: this process may have %d open files, and keeps %d for its own "
                "work. Raise the limit (`ulimit -n`, `LimitNOFILE` of a service), or close idle connections",
                total,
                kept,
            )
        return f"Too many connections: the server may have only {total} open files."


DESCRIPTORS: Final = DescriptorBudget()
"""The instance for this process."""
