"""Plans the number of readers and divides the memory budget between them and the server."""

from __future__ import annotations

import logging

from rewinddb.conf.settings import Settings
from rewinddb.control_groups import core_count
from rewinddb.server.host.memory import ProcessMemory, available_bytes, cache_size
from rewinddb.server.readers.page import Page
from rewinddb.server.readers.shared_memory import SharedMemory
from rewinddb.server.readers.shares import count_now, reader_count

log = logging.getLogger("rewinddb.readers")


class MemoryPlan:
    def __init__(self, settings: Settings) -> None:
        self.cache_bytes = cache_size(settings.storage.cache_bytes)  # total for all processes
        self.process = ProcessMemory(settings.limits.memory_bytes)
        self.readers = 0
        wanted = settings.server.readers
        if settings.driver.upstream.servers:
            if wanted != "auto" and wanted:
                log.warning(
                    "no readers are started (server.readers: %s): this server passes drivers on to the servers of "
                    "driver.upstream, which answer their reads",
                    wanted,
                )
        elif wanted:
            self.readers = reader_count(wanted, self.cache_bytes, available_bytes(), core_count())
        self.waits = wanted == "auto"  # readers start only when needed
        self.own_cache_bytes = self.cache_bytes if self.waits else self.part_bytes  # the server's cache at startup

    @property
    def part_bytes(self) -> int:
        """Each process's share of the cache."""
        return self.cache_bytes // (self.readers + 1)

    def find_room(self) -> int:
        """How many readers can start now. Other programs may have taken memory since the server started."""
        count = count_now(self.readers, available_bytes())
        if count:
            self.readers = count
        return count

    def shared(self, page: Page) -> SharedMemory:
        """The memory accounting of the server process, when it has readers."""
        return SharedMemory(self.process, page, 0, self.readers + 1, self.process.most_bytes)
