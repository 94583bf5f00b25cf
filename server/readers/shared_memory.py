"""Enforces the memory limit that a server and its readers share (`limits.memory_bytes`).

Each process is guaranteed an equal share. It may use what the others leave free, but must release that when they need
it.
"""

from __future__ import annotations

from rewinddb.proxy.query_guard import Memory
from rewinddb.server.readers.page import MEMORY, Page


class SharedMemory:
    """One process's view of the shared memory budget.

    Args:
        own: Measures this process's memory.
        place: This process's slot number; the server has 0.
        all_bytes: The limit for all `count` processes together.
    """

    def __init__(self, own: Memory, page: Page, place: int, count: int, all_bytes: int) -> None:
        self._measure = own.used_bytes
        self._numbers = page.numbers
        self._place = MEMORY + place
        self._end = MEMORY + count
        self._all_bytes = all_bytes
        self._part_bytes = all_bytes // count

    def used_bytes(self) -> int:
        """Measures this process's memory use and publishes it to the others."""
        used = self._numbers[self._place] = self._measure()
        return used

    @property
    def most_bytes(self) -> int:
        """This process's current limit."""
        numbers = self._numbers
        others = sum(numbers[MEMORY : self._end]) - numbers[self._place]
        return max(self._part_bytes, self._all_bytes - others)
