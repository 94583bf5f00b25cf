"""Sizing of readers: how many fit on the machine, and how much memory and disk space each may use.

The server and its readers share the resources that the server would have had alone. If the shares would be too small,
there are fewer readers.
"""

import logging
import os
import stat
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from rewinddb.conf.settings import Settings
from rewinddb.operating_system.control_groups import core_count
from rewinddb.proxy.query_guard import MemoryUsage
from rewinddb.server.host.memory import ProcessMemory, available_bytes, cache_size
from rewinddb.server.readers.shared_page import MEMORY, MEMORY_LIMIT, SharedPage

MAX_AUTO_READERS: Final = 7  # maximum for "auto", since each reader also applies all writes
MIN_CACHE_BYTES: Final = 100 << 20
READER_OVERHEAD_BYTES: Final = 256 << 20  # a reader's memory besides its cache, with a few queries running
UNSHARED_FILES_BYTES: Final = 256 << 20  # a reader keeps its checkpoint while its unshared files are smaller than this,
UNSHARED_FILES_DIVISOR: Final = 4  # or than 1/N of its files; but at most 1/N of the free space
MIN_UNSHARED_FILES_BYTES: Final = 16 << 20  # the minimum allowance, on a full disk

log = logging.getLogger("rewinddb.readers")


def unshared_and_total_bytes(entries: Iterable[os.DirEntry[str]]) -> tuple[int, int]:
    """Returns (bytes in files without other hard links, total bytes). Tolerates concurrent deletions."""
    unshared = total = 0
    for entry in entries:
        with suppress(FileNotFoundError):  # deleted since it was listed
            found = entry.stat()
            if stat.S_ISREG(found.st_mode):
                total += found.st_size
                unshared += found.st_size if found.st_nlink == 1 else 0
    return unshared, total


def max_unshared_bytes(total_bytes: int, free_bytes: int) -> int:
    """The limit on a reader's unshared file bytes. It is low on a full disk, so that deletions free space."""
    requested = max(UNSHARED_FILES_BYTES, total_bytes // UNSHARED_FILES_DIVISOR)
    return min(requested, max(MIN_UNSHARED_FILES_BYTES, free_bytes // UNSHARED_FILES_DIVISOR))


def reader_count(requested: int | str, cache_bytes: int, available_bytes: int, cores: int) -> int:
    """`requested`, or for "auto" one reader per additional core, limited by `MAX_AUTO_READERS` and by memory."""
    if isinstance(requested, int):
        return requested
    by_cache = cache_bytes // MIN_CACHE_BYTES - 1
    by_memory = (available_bytes - cache_bytes) // READER_OVERHEAD_BYTES - 1
    return max(0, min(cores - 1, MAX_AUTO_READERS, by_cache, by_memory))


def count_that_fits(planned: int, available_bytes: int) -> int:
    """How many of the planned readers fit in memory, once the running server has shrunk its cache."""
    return min(planned, available_bytes // READER_OVERHEAD_BYTES)


def has_hard_links(directory: Path) -> bool:
    """Whether `directory` supports hard links. Without them, a reader's checkpoint would copy all rows."""
    try:
        with tempfile.TemporaryDirectory(prefix="made-", dir=directory) as inside:
            first = Path(inside) / "first"
            first.touch()
            os.link(first, first.with_name("second"))
    except OSError:
        return False
    return True


class SharedMemoryBudget:
    """One process's view of the memory limit that a server and its readers share (`limits.memory_bytes`).

    Each process is guaranteed an equal share. It may use what the others leave free until they need it.

    Args:
        own: Measures this process's memory.
        slot: This process's slot number; the server has 0.
        total_bytes: The limit for all `count` processes together.
    """

    def __init__(self, own: MemoryUsage, page: SharedPage, slot: int, count: int, total_bytes: int) -> None:
        self._measure = own.used_bytes
        self.container_spare_bytes = own.container_spare_bytes
        self._slots = page.slots
        self._slot = MEMORY + slot
        self._end = MEMORY + count
        self._total_bytes = total_bytes
        self._count = count

    def used_bytes(self) -> int:
        """Measures this process's memory use and publishes it to the others."""
        used = self._slots[self._slot] = self._measure()
        return used

    @property
    def max_bytes(self) -> int:
        """This process's current limit."""
        return max((self._slots[MEMORY_LIMIT] or self._total_bytes) // self._count, self.uncontested_bytes)

    @property
    def uncontested_bytes(self) -> int:
        """What the other processes leave."""
        slots = self._slots
        others = sum(slots[MEMORY : self._end]) - slots[self._slot]
        return (slots[MEMORY_LIMIT] or self._total_bytes) - others


class MemoryPlan:
    """Plans the number of readers and divides the memory budget between them and the server."""

    def __init__(self, settings: Settings) -> None:
        self.cache_bytes = cache_size(settings.storage.cache_bytes)  # total for all processes
        self.process = ProcessMemory(settings.limits.memory_bytes)
        self.readers = 0
        setting = settings.server.readers
        if settings.driver.upstream.servers:
            if setting != "auto" and setting:
                log.warning(
                    "ignoring server.readers: %s, because this server relays connections to the servers in "
                    "driver.upstream",
                    setting,
                )
        elif setting:
            self.readers = reader_count(setting, self.cache_bytes, available_bytes(), core_count())
        self.starts_on_demand = setting == "auto"  # readers start only when needed
        self.own_cache_bytes = (
            self.cache_bytes if self.starts_on_demand else self.cache_share_bytes
        )  # the server's cache at startup

    @property
    def cache_share_bytes(self) -> int:
        """Each process's share of the cache."""
        return self.cache_bytes // (self.readers + 1)

    def fit_to_available_memory(self) -> int:
        """How many readers can start now. Other programs may have taken memory since the server started."""
        count = count_that_fits(self.readers, available_bytes())
        if count:
            self.readers = count
        return count

    def shared(self, page: SharedPage) -> SharedMemoryBudget:
        """The memory accounting of the server process, when it has readers."""
        return SharedMemoryBudget(self.process, page, 0, self.readers + 1, self.process.max_bytes)
