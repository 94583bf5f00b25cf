"""Plans the number of readers and divides the memory budget between them and the server."""

from __future__ import annotations

import logging

from rewinddb.conf.settings import Settings
from rewinddb.control_groups import core_count
from rewinddb.server.host.memory import ProcessMemory, available_bytes, cache_size
from rewinddb.server.readers.memory_budget import SharedMemoryBudget
from rewinddb.server.readers.shared_page import SharedPage
from rewinddb.server.readers.sizing import count_that_fits, reader_count

log = logging.getLogger("rewinddb.readers")


class MemoryPlan:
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
