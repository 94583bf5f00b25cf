"""Enforces the memory limit that a server and its readers share (`limits.memory_bytes`).

Each process is guaranteed an equal share. It may use what the others leave free, but must release that when they need
it.
"""

from __future__ import annotations

from rewinddb.proxy.query_guard import MemoryUsage
from rewinddb.server.readers.shared_page import MEMORY, SharedPage


class SharedMemoryBudget:
    """One process's view of the shared memory budget.

    Args:
        own: Measures this process's memory.
        slot: This process's slot number; the server has 0.
        total_bytes: The limit for all `count` processes together.
    """

    def __init__(self, own: MemoryUsage, page: SharedPage, slot: int, count: int, total_bytes: int) -> None:
        self._measure = own.used_bytes
        self._slots = page.slots
        self._slot = MEMORY + slot
        self._end = MEMORY + count
        self._total_bytes = total_bytes
        self._share_bytes = total_bytes // count

    def used_bytes(self) -> int:
        """Measures this process's memory use and publishes it to the others."""
        used = self._slots[self._slot] = self._measure()
        return used

    @property
    def max_bytes(self) -> int:
        """This process's current limit."""
        slots = self._slots
        others = sum(slots[MEMORY : self._end]) - slots[self._slot]
        return max(self._share_bytes, self._total_bytes - others)
